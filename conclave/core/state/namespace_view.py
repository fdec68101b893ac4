"""The directories of a namespace, and the encryption under its own key.

A *sealable* namespace has its own key, and can be sealed while the cluster runs. A value in it is encrypted twice: by the
namespace's key, and then with its name by the barrier. So snapshots and the scrubber, which checks records for damage, can
verify the record without that key, and a sealed namespace can be deleted.

The *keys* of a namespace are all that it has had, concatenated, the oldest first. A key's *number* is its position there,
from 0. The last one encrypts. No key is ever removed, so events, pending leases and the values in snapshots stay readable.
"""

import contextlib
import re
from collections.abc import Callable
from hashlib import blake2b
from typing import Final

from conclave.sdk.engine import Storage
from conclave.sdk.errors import Sealed
from conclave.sdk.records import Records
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import KEY_BYTES, unwrap, wrap
from conclave.storage.barrier.tree import Directory, View
from conclave.storage.errors import UnsupportedFormat, WrongKey

NAMESPACE_SEALED: Final = "namespace is sealed"

_NUMBERED: Final = b"\x02"
"""Starts a value whose next two bytes are the number of its key. Values under key 0 have no such header: they start with
`WRAP_VERSION` of `storage/barrier/keyring.py`."""
_NUMBER_BYTES: Final = 2
_HASH_BYTES: Final = 32


class NamespaceRecords(Records):
    """An area of a namespace below the root. An *area* is a directory of the core's own records, such as tokens (`view.py`).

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


def fingerprint(keys: bytes) -> bytes:
    """Return a hash and the number of the newest key, for the record of an unsealed namespace."""
    return blake2b(keys[-KEY_BYTES:], digest_size=_HASH_BYTES, person=b"conclave.ns.key").digest() + _header(keys)


def keys_for(held: bytes, wanted: bytes | None) -> bytes | None:
    """Return the keys in `held` up to the one whose fingerprint is `wanted`; None if there is no such key.

    A node may already hold the next key, which is left out.
    """
    if not (held and wanted):
        return None
    number, _ = _split(wanted[_HASH_BYTES:])  # After its hash, a fingerprint has the header of a value.
    keys = held[: (number + 1) * KEY_BYTES]
    return keys if fingerprint(keys) == wanted else None


class NamespaceCipher:
    """Encrypts with the newest key of a namespace; without keys, it raises `Sealed`.

    Args:
        held: returns the keys that the node holds at the time of the call; by default none. A reader that outlasts a
            rotation needs them for values under a key that is newer than `keys`.
    """

    __slots__ = ("_held", "_keys")

    # The default of `held` works because `bytes()` is empty.
    def __init__(self, keys: bytes | None, held: Callable[[], bytes | None] = bytes) -> None:
        self._keys = keys
        self._held = held

    def require_key(self) -> bytes:
        if self._keys is None:
            raise Sealed(NAMESPACE_SEALED)
        return self._keys

    def encrypt(self, location: bytes, value: bytes) -> bytes:
        """Encrypt a value so that it opens only at this location; the result is 29 or 32 bytes longer."""
        keys = self.require_key()
        return _header(keys) + wrap(_key_at(keys[-KEY_BYTES:], location), location, value)

    def decrypt(self, location: bytes, encrypted: bytes) -> bytes:
        """Return the value that was encrypted for this location."""
        number, wrapped = _split(encrypted)
        place = slice(number * KEY_BYTES, (number + 1) * KEY_BYTES)
        # For a key that is newer than all of `_keys`, the slice is empty. The keys that the node holds now are then tried.
        key = self.require_key()[place] or (self._held() or b"")[place]
        if not key:
            raise Sealed(NAMESPACE_SEALED)
        try:
            return unwrap(_key_at(key, location), location, wrapped)
        except WrongKey as error:  # The barrier has authenticated it, so the disk is not at fault.
            raise UnsupportedFormat("a record does not open with the key of its namespace") from error

    def is_old(self, encrypted: bytes) -> bool:
        """Whether an earlier key has encrypted a value."""
        number, _ = _split(encrypted)
        return (number + 1) * KEY_BYTES < len(self.require_key())


def _header(keys: bytes) -> bytes:
    """Return the start of a value that the newest key encrypts."""
    number = len(keys) // KEY_BYTES - 1
    return _NUMBERED + number.to_bytes(_NUMBER_BYTES) if number > 0 else b""


def _split(encrypted: bytes) -> tuple[int, bytes]:
    """Return the number of a value's key, and the value without its header."""
    if not encrypted.startswith(_NUMBERED):
        return 0, encrypted
    return int.from_bytes(encrypted[1 : 1 + _NUMBER_BYTES]), encrypted[1 + _NUMBER_BYTES :]


def _key_at(key: bytes, location: bytes) -> bytes:
    # With a key per location, GCM's limit of 2**32 random nonces applies to each record, not to the namespace.
    return blake2b(location, digest_size=KEY_BYTES, key=key, person=b"conclave.ns").digest()


class SealableDirectory(Directory):
    """A directory whose values need the key of a namespace. Listing and deleting work without it."""

    # In this class, `key` is a record's storage key, not an encryption key. It is the `location` for the cipher.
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

    def derived[T](self, path: str, derive: Callable[[bytes], T]) -> T | None:
        """Return a cached result only while the namespace is unsealed."""
        self._cipher.require_key()
        return super().derived(path, derive)

    def record_under(self, key: bytes) -> tuple[str, bytes] | None:
        """Return a record with its value decrypted by the namespace's key, too."""
        found = super().record_under(key)
        return None if found is None else (found[0], self._cipher.decrypt(key, found[1]))

    def encrypt_again(self, key: bytes) -> tuple[str, int]:
        """Put the value under a listed storage key under the newest key; return its name and its size in bytes."""
        found = super().record_under(key)
        assert found is not None, "it was listed in the same step"
        name, encrypted = found
        if not name.endswith("/") and self._cipher.is_old(encrypted):  # A subdirectory's record has no value.
            with contextlib.suppress(UnsupportedFormat):  # No key opens it, so it must not hold up the others.
                self._view.put(key, self._encrypt(key, name.encode(), self._cipher.decrypt(key, encrypted)))
        return name, len(encrypted)

    # `Directory` calls these two for each value. The namespace's encryption is the inner one, and the barrier's the outer
    # one. `sealed` is the stored record with both.
    def _encrypt(self, key: bytes, name: bytes, value: bytes) -> bytes:
        return super()._encrypt(key, name, self._cipher.encrypt(key, value))

    def _decrypt(self, key: bytes, sealed: bytes, name: bytes) -> bytes:
        return self._cipher.decrypt(key, super()._decrypt(key, sealed, name))
