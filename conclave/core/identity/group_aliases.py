"""Group aliases: the names of external groups at auth mounts, one per group of type `external`.

They are for auth methods that report a user's groups (`Login.groups`). Each login and renewal adds the user to the reported
groups, and removes them from that mount's others (`Identities.follow_groups`).

    group_alias/<alias id>     → the alias
    group_alias_of/<group id>  → the id of the group's alias
    group_alias_key/…          → the ids of the aliases with one name at one mount; see `alias_names.py`

They are stored in the area of the identities. Source: Vault's API page "Group alias".
"""

from collections.abc import Iterator

import msgspec

from conclave.core.identity.alias_names import AliasIndex, IgnoresCase
from conclave.core.identity.attributes import Alias, check_name
from conclave.core.identity.disabled_methods import DisabledMethods
from conclave.core.identity.groups import EXTERNAL, GENERATION, Group, is_id
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.listing import all_paths
from conclave.sdk.records import Records


class GroupAliases:
    """The group aliases of a namespace; the `entity_id` of each is the id of its group.

    Args:
        storage: the identities' directory.
    """

    __slots__ = ("_ignores_case", "_now_ns", "_storage")

    def __init__(self, storage: Records, now_ns: int, ignores_case: IgnoresCase = lambda _: False) -> None:
        self._storage = storage
        self._now_ns = now_ns
        self._ignores_case = ignores_case

    @property
    def names(self) -> AliasIndex:
        """The index that finds an alias by its mount and name."""
        return AliasIndex(self._storage, "group_alias_key", self.find, self._ignores_case)

    def find(self, alias_id: str) -> Alias | None:
        return self._storage.get(f"group_alias/{alias_id}", Alias) if is_id(alias_id) else None

    def named(self, mount_accessor: str, name: str) -> Alias | None:
        """Return the alias that a name stands for at the auth mount with this accessor."""
        return self.names.named(mount_accessor, name)

    def of(self, group_id: str) -> Alias | None:
        alias_id = self._storage.get(f"group_alias_of/{group_id}")
        return None if alias_id is None else self.find(alias_id.decode())

    def all(self) -> Iterator[Alias]:
        """Yield all aliases, unordered, reading each on demand."""
        return filter(None, map(self.find, all_paths(self._storage, "group_alias")))

    def check(self, alias: Alias, group: Group) -> None:
        """Raise `InvalidRequest` if the name belongs to another group, or the group cannot have an alias."""
        check_name(alias.name)
        if group.type != EXTERNAL:
            raise InvalidRequest("alias can't be set on an internal group")
        same_name = self.named(alias.mount_accessor, alias.name)
        if same_name is not None and same_name.id != alias.id:
            raise InvalidRequest("combination of mount and group alias name is already in use")

    def save(self, alias: Alias, group: Group) -> Alias:
        """Store a new or changed alias as the only one of a group, and return its stored form.

        Raises:
            InvalidRequest: as for `check`, or too many aliases at the mount differ from this one only in case.
        """
        self.check(alias, group)
        if alias == self.of(group.id):
            # Nothing changes, so `updated_ns` must stay. If a token lacks the group names of its login, its renewal keeps
            # only the groups whose aliases have not changed since that login (`core/login/renewal.py`).
            return alias
        # The alias may have had another name or group, and the group another alias.
        for former in (self.find(alias.id), self.of(group.id)):
            if former is not None:
                self.delete(former)
        alias = msgspec.structs.replace(alias, entity_id=group.id, updated_ns=self._now_ns)
        self._storage.put(f"group_alias/{alias.id}", alias)
        self.names.move(before=None, alias=alias)
        self._storage.put(f"group_alias_of/{group.id}", alias.id.encode())
        self._changed()
        return alias

    def delete(self, alias: Alias) -> None:
        """Remove an alias, but not its group."""
        self._storage.delete(f"group_alias/{alias.id}")
        self.names.remove(alias)
        self._storage.delete(f"group_alias_of/{alias.entity_id}")
        self._changed()

    def _changed(self) -> None:
        # This record tells caches that an identity has changed. It needs no value: they compare its encrypted form, which
        # differs after each write.
        self._storage.put(GENERATION, b"")

    def mount_removed(self, mount_accessor: str, limit: int) -> int:
        """Remove the aliases of at most `limit` names at a removed auth mount; return the number of names.

        `Identities.mount_removed` calls this once the aliases of entities are gone. So if no name is left here, the mount
        has no aliases at all, and its checksum in `DisabledMethods` is final.
        """
        keys = self.names.some_keys(mount_accessor, limit)
        deleted = []
        for key in keys:
            for alias in self.names.at(key, mount_accessor):
                self.delete(alias)
                deleted.append(alias)
            self._storage.delete(key)
        DisabledMethods(self._storage).note_deleted(mount_accessor, deleted, is_cleared=not keys)
        return len(keys)
