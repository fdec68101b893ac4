"""The records about the external keys of a namespace, in the storage of its `sys/`.

An *external key* stays in an HSM or in another server. A *configuration* says how to reach that system, and a *key* names one
of its keys. A *grant* lets one mount use one key.

A grant has its mount's id, so it follows a move within the namespace, and a later mount at the same path does not inherit it.
A grant for a path without a mount is *waiting*: it goes to the first mount there.
"""

import re
from collections.abc import Collection
from typing import Final, NamedTuple

from msgspec import Struct

from conclave.core.routing.mounts import SYSTEM_PATH, Mount, MountTable, check_path
from conclave.core.state.view import AREA_MOUNTS, StateView
from conclave.sdk.errors import InvalidRequest
from conclave.system.lifecycle.external_keys.calls import KeySettings
from conclave.system.lifecycle.external_keys.settings import Settings, check_key_settings, check_settings

CONFIGS_MAX: Final = 32
"""Limit of a namespace's configurations. Each may have a child process, which loads its HSM's library."""
KEYS_MAX: Final = 256
"""Limit of a configuration's keys, because its deletion removes them all in one step."""
GRANTS_MAX: Final = 256
"""Limit of a key's grants, and also of a namespace's waiting grants."""
NAME_CHARACTERS_MAX: Final = 128
_NAME: Final = re.compile(rf"\w[\w.-]{{0,{NAME_CHARACTERS_MAX - 1}}}", re.ASCII)
_CONFIGS: Final = "external-keys/configs"
_KEYS: Final = "external-keys/keys"
_WAITING: Final = "external-keys/waiting"


class Config(Struct, array_like=True, frozen=True):
    """A stored configuration. New fields go last, with defaults."""

    settings: Settings
    # Both are set when the HSM rejects the PIN, which is then no longer sent (`service.py`). Release 0.4.0 set only the
    # first, and also for other failures of a login. So with only the first, the PIN is merely suspect.
    is_pin_rejected: bool = False
    is_rejection_certain: bool = False


class Key(Struct, array_like=True, frozen=True):
    """A stored key. New fields go last, with defaults."""

    settings: KeySettings
    mount_uuids: tuple[str, ...] = ()  # the mounts that have a grant for it


class Waiting(Struct, array_like=True, frozen=True):
    """The stored grants without a mount: configuration, key and path. New fields go last, with defaults."""

    grants: tuple[tuple[str, str, str], ...] = ()


class _WaitingGrant(NamedTuple):
    """One of `Waiting.grants`."""

    config: str
    key: str
    path: str

    def is_of(self, config: str, key: str) -> bool:
        return self.config == config and self.key == key


class KeyTable:
    """The records of one namespace. Its methods raise `InvalidRequest`, in OpenBao's words where it has some."""

    def __init__(self, view: StateView) -> None:
        self._view = view
        self._mounts = MountTable(view.area(AREA_MOUNTS))
        system = self._mounts.at(SYSTEM_PATH)
        if system is None:
            raise InvalidRequest("the namespace is being deleted")
        self.system = system
        self._storage = view.mount_storage(system.uuid)

    def configs(self) -> list[str]:
        return self._storage.list(_CONFIGS)

    def find_config(self, config: str) -> Config | None:
        return self._storage.recall(f"{_CONFIGS}/{config}", Config)

    def config(self, config: str) -> Config:
        if (found := self.find_config(config)) is None:
            raise InvalidRequest(f'config "{config}" not found')
        return found

    def put_config(self, config: str, record: Config) -> None:
        check_settings(record.settings)
        old = self.find_config(config)
        if old is None:
            _check_new(config, self.configs(), CONFIGS_MAX, "configurations in a namespace")
        elif old.settings.plugin != record.settings.plugin and self.keys(config):
            raise InvalidRequest("the plugin of a configuration with keys cannot change")
        self._storage.put(f"{_CONFIGS}/{config}", record)

    def delete_config(self, config: str) -> None:
        for key in self.keys(config):
            self.delete_key(config, key)
        self._storage.delete(f"{_CONFIGS}/{config}")

    def keys(self, config: str) -> list[str]:
        return self._storage.list(f"{_KEYS}/{config}")

    def find_key(self, config: str, key: str) -> Key | None:
        return self._storage.recall(f"{_KEYS}/{config}/{key}", Key)

    def key(self, config: str, key: str) -> Key:
        if (found := self.find_key(config, key)) is None:
            raise InvalidRequest(f'key "{key}" not found')
        return found

    def put_key(self, config: str, key: str, settings: KeySettings) -> None:
        """Create a key, or change it and keep its grants."""
        check_key_settings(settings, self.config(config).settings.plugin)
        if (old := self.find_key(config, key)) is None:
            _check_new(key, self.keys(config), KEYS_MAX, "keys in a configuration")
        self._storage.put(f"{_KEYS}/{config}/{key}", Key(settings, old.mount_uuids if old else ()))

    def delete_key(self, config: str, key: str) -> None:
        self._storage.delete(f"{_KEYS}/{config}/{key}")
        self._put_waiting({each for each in self._waiting() if not each.is_of(config, key)})

    def granted(self, reference: str, mount_uuid: str, mount_path: str) -> KeySettings:
        """Return the key of a reference, "CONFIGURATION:KEY"; raise unless the mount has a grant for it."""
        config, _, key = reference.partition(":")
        if not (_NAME.fullmatch(config) and _NAME.fullmatch(key)):
            raise InvalidRequest('invalid key reference: must be "<config name>:<key name>"')
        if (found := self.find_key(config, key)) is None:
            raise InvalidRequest(f'key "{reference}" does not exist')
        if mount_uuid not in found.mount_uuids:
            raise InvalidRequest(f'mount "{mount_path}" is missing grant for key "{reference}"')
        return found.settings

    def granted_mounts(self, config: str, key: str) -> list[Mount]:
        found = self.find_key(config, key)
        mounts = self._view.router.by_uuid
        if found is None:
            return []
        return [mounts[uuid] for uuid in found.mount_uuids if uuid in mounts]

    def grants(self, config: str, key: str) -> set[str]:
        """Return the current paths of a key's grants."""
        waiting = {each.path for each in self._waiting() if each.is_of(config, key)}
        return waiting | {mount.path for mount in self.granted_mounts(config, key)}

    def put_grants(self, config: str, key: str, paths: Collection[str]) -> None:
        """Replace the grants of a key."""
        settings = self.key(config, key).settings
        uuids = []
        waiting = {each for each in self._waiting() if not each.is_of(config, key)}
        for path in sorted(paths):
            check_path(path)
            if mount := self._mounts.at(path):
                uuids.append(mount.uuid)
            else:
                waiting.add(_WaitingGrant(config, key, path))
        if max(len(paths), len(waiting)) > GRANTS_MAX:
            raise InvalidRequest(f"there are at most {GRANTS_MAX} grants of a key, and as many without a mount")
        self._storage.put(f"{_KEYS}/{config}/{key}", Key(settings, tuple(uuids)))
        self._put_waiting(waiting)

    def bind_grants(self, path: str, mount_uuid: str) -> None:
        """Give a mount the grants that have waited at its new path."""
        bound = {each for each in self._waiting() if each.path == path}
        for config, key, _ in sorted(bound):
            old = self.key(config, key)
            self._storage.put(f"{_KEYS}/{config}/{key}", Key(old.settings, (*old.mount_uuids, mount_uuid)))
        self._put_waiting(self._waiting() - bound)

    def end_grants(self, mount_uuid: str) -> None:
        """Remove the grants of a mount."""
        for config in self.configs():
            for key in self.keys(config):
                old = self.key(config, key)
                if mount_uuid in old.mount_uuids:
                    others = tuple(each for each in old.mount_uuids if each != mount_uuid)
                    self._storage.put(f"{_KEYS}/{config}/{key}", Key(old.settings, others))

    def _waiting(self) -> set[_WaitingGrant]:
        stored = self._storage.recall(_WAITING, Waiting) or Waiting()
        return {_WaitingGrant(*each) for each in stored.grants}

    def _put_waiting(self, grants: set[_WaitingGrant]) -> None:
        if grants != self._waiting():
            self._storage.put(_WAITING, Waiting(tuple(sorted(grants))))


def _check_new(name: str, others: Collection[str], count_max: int, what: str) -> None:
    if not _NAME.fullmatch(name):
        raise InvalidRequest(f"a name has at most {NAME_CHARACTERS_MAX} letters, digits, dots, dashes and underscores")
    if len(others) >= count_max:
        raise InvalidRequest(f"there are at most {count_max} {what}")
