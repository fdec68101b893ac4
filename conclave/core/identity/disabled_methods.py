"""What a namespace remembers of its disabled auth methods, so that a recovery lets nobody escape their entity.

An *alias* links a user of an auth method to an *entity*, which may restrict that user. Disabling a method deletes its
aliases. A *recovery* brings the method and its aliases back from a snapshot (`system/backup/recovery/auth_methods.py`). If
the snapshot lacked an alias, its user would get a new entity without restrictions at the next login. So a checksum of the
deleted aliases stays, and tells whether a snapshot has exactly those aliases.

A recovered mount keeps its accessor. The recovery removes the method's entry, so that a second recovery cannot give the same
accessor to another mount. All entries are one record, stored with the namespace's identities.
"""

import hashlib
from collections.abc import Iterable
from typing import Final

from msgspec import Struct, msgpack, structs

from conclave.core.identity.attributes import Alias
from conclave.sdk.records import Records

REMEMBERED_MAX: Final = 1000
"""About 60 KB; a further entry replaces the oldest."""
NO_ALIASES: Final = bytes(16)
"""The checksum of no aliases."""
_PATH: Final = "disabled_methods"


class DisabledMethod(Struct, array_like=True, frozen=True):
    """An auth method when it was disabled. New fields go last, with defaults."""

    disabled_ns: int  # by the wall clock
    needs_mfa: bool  # a login enforcement has required a second factor for all its logins
    checksum: bytes = NO_ALIASES
    is_cleared: bool = False  # all its aliases are deleted, so the checksum is final


class DisabledMethods:
    """The disabled auth methods of a namespace, by their accessors."""

    def __init__(self, storage: Records) -> None:
        self._storage = storage

    def get(self, accessor: str) -> DisabledMethod | None:
        return self._all().get(accessor)

    def put(self, accessor: str, method: DisabledMethod | None) -> None:
        """Store an entry; None removes it."""
        entries = {**self._all(), accessor: method}  # the oldest first
        kept = [(key, entry) for key, entry in entries.items() if entry is not None]
        self._storage.put(_PATH, msgpack.encode(dict(kept[-REMEMBERED_MAX:])))

    def note_deleted(self, accessor: str, aliases: Iterable[Alias], *, is_cleared: bool = False) -> None:
        """Add deleted aliases to a method's checksum. A job deletes them in steps; its last step sets `is_cleared`."""
        method = self.get(accessor)
        if method is not None and not method.is_cleared:
            checksum = checksum_with(method.checksum, aliases)
            self.put(accessor, structs.replace(method, checksum=checksum, is_cleared=is_cleared))

    def _all(self) -> dict[str, DisabledMethod]:
        return self._storage.recall(_PATH, dict[str, DisabledMethod]) or {}


def checksum_with(checksum: bytes, aliases: Iterable[Alias]) -> bytes:
    """Return a checksum with further aliases. It is the XOR of their hashes, so their order does not matter.

    An alias's hash leaves out the metadata that each login replaces.
    """
    total = int.from_bytes(checksum)
    for each in aliases:
        content = msgpack.encode((each.id, each.name, each.entity_id, each.custom_metadata or {}), order="sorted")
        total ^= int.from_bytes(hashlib.sha256(content).digest()[: len(checksum)])
    return total.to_bytes(len(checksum))
