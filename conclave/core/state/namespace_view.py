"""The directories of a namespace, and the encryption under its own key.

In a sealable namespace, a value is encrypted twice: by the namespace's key, and then with its name by the barrier. So
snapshots and the scrubber can verify the record, and a sealed namespace can be deleted, without that key.
"""

import re
from collections.abc import Callable
from hashlib import blake2b
from typing import Final, TypeVar

from conclave.sdk.engine import Storage
from conclave.sdk.errors import Sealed
from conclave.sdk.records import Records
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import KEY_BYTES, unwrap, wrap
from conclave.storage.barrier.tree import Directory, View
from conclave.storage.errors import UnsupportedFormat, WrongKey

T = TypeVar("T")

NAMESPACE_SEALED: Final = "namespace is sealed"


class NamespaceRecords(Records):
    """An area of a namespace below the root.

    Attributes:
        namespace_id: of that namespace.
        above: returns the same area of an ancestor, by its id.
    """

    __slots__ = ("above", "namespace_id")

    def __init__(self, directory: Directory, namespace_id: str, above: Callable[[str], Records]) -> None:
        super().__init__(directory)
        self.namespace_id = namespace_id
        self.above = above


def namespace_id_of(area: Storage) -> str:
    """Return the id of an area's namespace; empty for the root namespace."""
    return area.namespace_id if isinstance(area, NamespaceRecords) else ""


class NamespaceCipher:
    """Encrypts with the key of a namespace; without a key, it raises `Sealed`."""

    __slots__ = ("_key",)

    def __init__(self, key: bytes | None) -> None:
        self._key = key

    def require_key(self) -> bytes:
        if self._key is None:
            raise Sealed(NAMESPACE_SEALED)
        return self._key

    def encrypt(self, location: bytes, value: bytes) -> bytes:
        """Encrypt a value so that it opens only at this location; the result is 29 bytes longer."""
        return wrap(self._key_at(location), location, value)

    def decrypt(self, location: bytes, encrypted: bytes) -> bytes:
        """Return the value that was encrypted for this location."""
        try:
            return unwrap(self._key_at(location), location, encrypted)
        except WrongKey as error:  # The barrier has authenticated it, so the disk is not at fault.
            raise UnsupportedFormat("a record does not open with the key of its namespace") from error

    def _key_at(self, location: bytes) -> bytes:
        # With a key per location, GCM's limit of 2**32 random nonces applies to each record, not to the namespace.
        return blake2b(location, digest_size=KEY_BYTES, key=self.require_key(), person=b"conclave.ns").digest()


class SealableDirectory(Directory):
    """A directory whose values need the key of a namespace. Listing and deleting work without it."""

    __slots__ = ("_cipher",)

    def __init__(
        self,
        view: View,
        barrier: Barrier,
        directory_id: bytes,
        cipher: NamespaceCipher,
        bucketing: re.Pattern[str] | None = None,
    ) -> None:
        super().__init__(view, barrier, directory_id, bucketing)
        self._cipher = cipher

    def directory(self, path: str) -> Directory:
        """Return a directory below this one, with the same key."""
        return SealableDirectory(self._view, self._barrier, super().directory(path).id, self._cipher, self._bucketing)

    def derived(self, path: str, derive: Callable[[bytes], T]) -> T | None:
        """Return a cached result only while the namespace is unsealed."""
        self._cipher.require_key()
        return super().derived(path, derive)

    def record_under(self, key: bytes) -> tuple[str, bytes] | None:
        """Return a record with its value decrypted by the namespace's key, too."""
        found = super().record_under(key)
        return None if found is None else (found[0], self._cipher.decrypt(key, found[1]))

    def _encrypt(self, key: bytes, name: bytes, value: bytes) -> bytes:
        return super()._encrypt(key, name, self._cipher.encrypt(key, value))

    def _decrypt(self, key: bytes, sealed: bytes, name: bytes) -> bytes:
        return self._cipher.decrypt(key, super()._decrypt(key, sealed, name))
