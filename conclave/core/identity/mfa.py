"""The records of login MFA: methods, enforcements, and the authenticators of entities.

A *method* has the settings of one kind of TOTP code. An *enforcement* says which logins need a code, and of which methods. An
*authenticator* is the key that one entity shares with its app, for one method.

    mfa/methods              all methods
    mfa/enforcements         all enforcements, so that a login reads one record; absent if there are none
    mfa/secrets/<entity>     the entity's authenticators, by method

They are stored in the same directory as the entities and groups. `core/login/mfa.py` applies them to logins.
Source: Vault's page "Login MFA".
"""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import Struct

from conclave.core.identity.groups import GENERATION
from conclave.core.routing.mounts import Mount
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.records import Records
from conclave.sdk.totp import CodeKey

RECORDS_MAX: Final = 256
"""Limit of methods, and of enforcements."""
RECORDS_BYTES_MAX: Final = 256 * 1024
"""Limit of all enforcements together: about 6,000 ids."""
_ENFORCEMENTS: Final = "mfa/enforcements"
TOTP: Final = "totp"


class Method(Struct, frozen=True, array_like=True):
    """The settings of a TOTP method. New fields go last, with defaults."""

    id: str
    name: str = ""
    issuer: str = ""
    period_seconds: int = 30
    key_size: int = 20
    qr_size: int = 200
    algorithm: str = "SHA1"
    digits: int = 6
    skew: int = 1
    max_validation_attempts: int = 5


class Enforcement(Struct, frozen=True, array_like=True):
    """A login that matches any of the four conditions needs a code of any of the methods. New fields go last."""

    id: str
    mfa_method_ids: list[str] = []
    auth_method_accessors: list[str] = []
    auth_method_types: list[str] = []
    identity_entity_ids: list[str] = []
    identity_group_ids: list[str] = []

    @property
    def is_personal(self) -> bool:
        """Whether it has a condition on entities or groups."""
        return bool(self.identity_entity_ids or self.identity_group_ids)

    def covers(self, mount: Mount) -> bool:
        """Whether it applies to every login at this mount."""
        return mount.accessor in self.auth_method_accessors or mount.type in self.auth_method_types


class Authenticator(Struct, frozen=True, array_like=True):
    """An entity's key for one method. New fields go last, with defaults.

    Attributes:
        used_steps: the TOTP time steps of its latest accepted codes, so that no code is accepted twice.
    """

    key: CodeKey
    used_steps: list[int] = []


# Each evaluation of `dict[…]` creates an object. Every login reads the enforcements, so their type is built only once.
_Enforcements = dict[str, Enforcement]


class MfaRecords:
    """The records of login MFA, in the identities' directory."""

    __slots__ = ("_storage",)

    def __init__(self, storage: Records) -> None:
        self._storage = storage

    def methods(self) -> Mapping[str, Method]:
        return self._storage.recall("mfa/methods", dict[str, Method]) or {}

    def set_method(self, method_id: str, method: Method | None) -> None:
        """Store a method; None removes it."""
        self._put("mfa/methods", {**self.methods(), method_id: method})

    def enforcements(self) -> Mapping[str, Enforcement]:
        return self._storage.recall(_ENFORCEMENTS, _Enforcements) or {}

    def set_enforcement(self, name: str, enforcement: Enforcement | None) -> None:
        """Store an enforcement; None removes it."""
        self._put(_ENFORCEMENTS, {**self.enforcements(), name: enforcement})
        # What logins cache about an entity depends on the enforcements. Any write of this record, which marks a change of
        # the identities, outdates that cache.
        self._storage.put(GENERATION, b"")

    def covers(self, mount: Mount) -> bool:
        """Whether some enforcement applies to every login at a mount."""
        return any(each.covers(mount) for each in self.enforcements().values())

    def naming(self, ids: set[str]) -> set[str]:
        """Return the names of the enforcements that select one of these entities or groups."""
        return {
            name
            for name, each in self.enforcements().items()
            if not ids.isdisjoint(each.identity_entity_ids + each.identity_group_ids)
        }

    def authenticators(self, entity_id: str) -> dict[str, Authenticator]:
        """Return an entity's authenticators by method id, except those of removed methods."""
        stored = self._storage.get(f"mfa/secrets/{entity_id}", dict[str, Authenticator]) or {}
        return {method_id: each for method_id, each in stored.items() if method_id in self.methods()}

    def set_authenticator(self, entity_id: str, method_id: str, authenticator: Authenticator | None) -> None:
        """Store an entity's authenticator for a method; None removes it."""
        self.set_authenticators(entity_id, {**self.authenticators(entity_id), method_id: authenticator})

    def set_authenticators(self, entity_id: str, authenticators: Mapping[str, Authenticator | None]) -> None:
        """Replace all authenticators of an entity."""
        self._put(f"mfa/secrets/{entity_id}", authenticators)

    def forget_entity(self, entity_id: str) -> None:
        """Remove all authenticators of an entity."""
        self._storage.delete(f"mfa/secrets/{entity_id}")

    def merge(self, source_id: str, target_id: str, *, is_forced: bool) -> None:
        """Copy the authenticators of one entity to another. With `is_forced`, the target keeps its own in a conflict.

        Raises:
            InvalidRequest: both have one for the same method.
        """
        moving = self.authenticators(source_id)
        kept = self.authenticators(target_id)
        conflicts = moving.keys() & kept.keys()
        if conflicts and not is_forced:
            raise InvalidRequest(
                f'conflicting MFA config ID "{min(conflicts)}" in entity ID "{source_id}"; '
                "set 'force' to keep the secret of the remaining entity"
            )
        if moving:
            self._put(f"mfa/secrets/{target_id}", moving | kept)

    def _put(self, path: str, records: Mapping[str, Struct | None]) -> None:
        kept = {name: record for name, record in sorted(records.items()) if record is not None}
        encoded = msgspec.msgpack.encode(kept)
        if len(kept) > RECORDS_MAX or len(encoded) > RECORDS_BYTES_MAX:
            raise InvalidRequest(
                f"MFA methods and enforcements are limited to {RECORDS_MAX} each, and to {RECORDS_BYTES_MAX >> 10} KiB"
            )
        if kept:
            self._storage.put(path, encoded)
        else:
            self._storage.delete(path)
