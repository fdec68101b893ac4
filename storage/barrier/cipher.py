"""The barrier: encrypts every record and hashes every name before they reach the log or the disk.

Its keys are in the keyring (`keyring.py`): one *name key* for hashes, and one data key for each *key term*. Each rotation
adds a key term, and the newest one is *active*. After a full rotation, the earlier key terms *end*: they open only backups.

* A record is encrypted with AES-256-GCM under the active key term. The nonce is random (96 bits). The record's storage key
  is the associated data, so a record that was moved does not decrypt. NIST SP 800-38D, section 8.3, allows 2**32 random
  nonces per key; after that many records, a key term encrypts no more.
* A name becomes a keyed BLAKE2b hash (RFC 7693), with a personalisation for each purpose. Without the name key, nobody can
  read a name or confirm a guess.

A *storage key*, or *location*, is the key of a record in LMDB: the id of its directory, and the hash of its name. `tree.py`
explains the directories.

The barrier stores nothing and knows no paths; `tree` and `tables` do. Sealing the node drops the barrier with its caches.
Layout: docs/internals/storage.md.
"""

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from io import BytesIO
from typing import Any, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from conclave.caching import Cache, Memo
from conclave.storage.barrier.keyring import FIRST_TERM, NONCE_BYTES, Keyring
from conclave.storage.barrier.nonces import next_nonce
from conclave.storage.barrier.sorted_names import SortedNamesCache
from conclave.storage.errors import Corrupt, KeyExhausted
from conclave.storage.timings import Timings

RECORD_VERSION: Final = 1
RECORDS_PER_KEY_MAX: Final = 1 << 32
ID_BYTES: Final = 16
"""Length of a directory's id, and of a name's hash: 128 bits, so that no two of 2**50 names ever collide."""
# A record is: version (1 byte) | key term (4) | nonce (12) | ciphertext | tag (16). The first three are its header.
HEADER_BYTES: Final = 1 + 4 + NONCE_BYTES
RECORD_OVERHEAD_BYTES: Final = HEADER_BYTES + 16
COPIED_BYTES_MAX: Final = 16 << 10
"""Up to this size, it is cheaper to copy a ciphertext than to use a view of its record."""
# An *area* is a directory at the top of the tree, such as that of the mounts.
ROOT: Final = bytes(16)
"""The parent of all areas; nothing is stored in it directly."""
CACHED_PATH_CHARACTERS_MAX: Final = 256
"""Longer paths are not cached, because clients choose them, and could evict much with few requests."""
DESCENT_MAX: Final = 32_768
"""The most directories of a path that are hashed one by one, which bounds the work for a client's path.

The rest of a deeper path is hashed as one name, so no record is found there. No release has stored a record that deep.
"""
_PATH_BYTES: Final = 220  # the memory of a cached path or name, without its characters
NO_RECORD_PATH: Final = "a record's path must not be empty nor end in a slash"
_PREFIX: Final = slice(HEADER_BYTES - NONCE_BYTES)  # of a record: its version and key term
_NONCE: Final = slice(_PREFIX.stop, HEADER_BYTES)
_CIPHERTEXT: Final = slice(HEADER_BYTES, None)
# A *bucket* is a group of names whose storage keys start alike, so that they share pages of LMDB.
_BUCKET_END: Final = ID_BYTES + 2  # A bucket replaces the first 2 bytes of a name's hash, which leaves 112 bits.
# The personalisations of BLAKE2b. With them, one name has unrelated hashes for different purposes.
_PERSON_CHILD: Final = b"conclave.child"
_PERSON_CLIENT: Final = b"conclave.client"
_PERSON_DIRECTORY: Final = b"conclave.dir"
_PERSON_ROW: Final = b"conclave.row"


class Barrier:
    """Encrypts and decrypts records, and hashes names, with one keyring.

    Attributes:
        caches: of decrypted data, one for each function that derives it. They are dropped when the node or a namespace is
            sealed.
        area_ids: the id of each directory directly below `ROOT`, by its name without a slash.
    """

    def __init__(self, keyring: Keyring, encryption_count: int = 0) -> None:
        """Hold a keyring.

        Args:
            keyring: may be replaced by `replace_keyring`.
            encryption_count: how many records the active key term is known to have encrypted.
        """
        self._use(keyring, encryption_count)
        # A `Memo` is a cache that calls its first argument for a missing key. Its second argument returns an entry's size.
        # Most operations use a directory of an earlier one; a hit saves one hash per level.
        # The caches must not refer to this object: the cycle would keep the keys in memory until a garbage collection.
        # So they call the functions at the end of this file, whose `place` is a directory's id and a path below it.
        self._directory_ids = Memo(partial(_descend, keyring.name_key), _size_of_path)
        self._marker_keys = Memo(partial(_location, keyring.name_key), _size_of_path)
        self.area_ids: Memo[str, bytes] = Memo(partial(_area_id, keyring.name_key), lambda *_: _PATH_BYTES)
        self._child_hash = blake2b(digest_size=ID_BYTES, key=keyring.name_key, person=_PERSON_CHILD)
        self._row_hash = blake2b(digest_size=ID_BYTES, key=keyring.name_key, person=_PERSON_ROW)
        self._names: Cache[bytes, str] = Cache()
        self.caches: defaultdict[object, Cache[Any, Any]] = defaultdict(Cache)
        self.sorted_names = SortedNamesCache()
        self.timings = Timings()

    def _use(self, keyring: Keyring, encryption_count: int) -> None:
        self.keyring = keyring
        self.encryption_count = encryption_count
        self._name_key = keyring.name_key
        # The ciphers are found by a record's first five bytes. The key terms below `oldest_term` have ended, and get none.
        self._ciphers = {
            _prefix_of(term): AESGCM(it.key) for term, it in keyring.terms.items() if term >= keyring.oldest_term
        }
        prefix = _prefix_of(keyring.active)
        self._encrypt = _encryptor(self._ciphers[prefix], prefix)

    def replace_keyring(self, keyring: Keyring) -> None:
        """Use a rotated keyring; the count of encryptions restarts if the active term is new."""
        assert keyring.name_key == self._name_key, "the name key never rotates"
        count = self.encryption_count if keyring.active == self.keyring.active else 0
        self._use(keyring, count)

    def encrypt_record(self, location: bytes, plaintext: bytes) -> bytes:
        """Encrypt one record so that it decrypts only at `location`.

        Args:
            location: the storage key; bound in as associated data, not stored.
            plaintext: 0 to 1 MiB.

        Returns:
            version (1 byte) + key term (4, big endian) + nonce (12, random) + ciphertext + tag (16): 33 bytes longer
            than `plaintext`.

        Raises:
            KeyExhausted: this key term has encrypted 2**32 records; rotate first.
        """
        if self.encryption_count >= RECORDS_PER_KEY_MAX:
            raise self._exhausted()
        self.encryption_count += 1
        return self._encrypt(location, plaintext)

    def reserve_encryption(self) -> Callable[[bytes, bytes], bytes]:
        """Count one record now, and return a function that does the rest of `encrypt_record` and cannot fail.

        This is for a caller that gets the plaintext only later, when it can no longer handle an error.

        Raises:
            KeyExhausted: as for `encrypt_record`.
        """
        if self.encryption_count >= RECORDS_PER_KEY_MAX:
            raise self._exhausted()
        self.encryption_count += 1
        return self._encrypt

    def _exhausted(self) -> KeyExhausted:
        return KeyExhausted(f"key term {self.keyring.active} has reached its limit of encryptions; rotate the keyring")

    def decrypt_record(self, location: bytes, record: bytes) -> bytes:
        """Return the plaintext that `encrypt_record` encrypted for this location.

        Raises:
            Corrupt: the record was changed, moved, cut short, or encrypted under a key term that is unknown or has ended.
        """
        ciphertext = (record if len(record) <= COPIED_BYTES_MAX else memoryview(record))[_CIPHERTEXT]
        try:
            return self._ciphers[record[_PREFIX]].decrypt(record[_NONCE], ciphertext, location)
        except (KeyError, ValueError, InvalidTag) as error:  # no such key, too short a nonce, or a wrong tag
            raise Corrupt(self._fault_of(record)) from error

    def has_ended(self, record: bytes) -> bool:
        """Tell whether a record names a key term that opens only backups."""
        return FIRST_TERM <= key_term_of(record) < self.keyring.oldest_term

    def _fault_of(self, record: bytes) -> str:
        """Return why a record does not decrypt."""
        if len(record) < RECORD_OVERHEAD_BYTES or record[0] != RECORD_VERSION:
            return "a record is cut short or of an unknown version"
        if self.has_ended(record):
            return "a record is encrypted under a key term that has ended"
        if record[_PREFIX] not in self._ciphers:
            return "a record is encrypted under a key term that the keyring lacks"
        return "a record was changed or moved"

    def client_id(self, token: str) -> str:
        """Return a token's hash, which may be shown.

        The hash is keyed, because an operator can choose a token. A plain hash would let anybody test guesses of such a
        token.
        """
        return blake2b(token.encode(), digest_size=32, key=self._name_key, person=_PERSON_CLIENT).hexdigest()

    def child_key(self, directory_id: bytes, name: bytes) -> bytes:
        """Return the storage key of a directory's child: the directory's id and a keyed hash of the name; 32 bytes."""
        hashed = self._child_hash.copy()  # faster than a new one
        hashed.update(directory_id + name)
        return directory_id + hashed.digest()

    def directory_id(self, parent_id: bytes, name: bytes) -> bytes:
        """Return the 16-byte id of a sub-directory, derived from its parent's id and its name (which ends in "/")."""
        return _hash(self._name_key, parent_id, name, _PERSON_DIRECTORY)

    def name_at(self, child_key: bytes) -> str | None:
        """Return the cached name behind a child's storage key, if there is one."""
        return self._names.get(child_key)

    def note_name(self, child_key: bytes, name: str) -> None:
        """Cache the name of a record, so that listings need not decrypt the record again."""
        if len(name) <= CACHED_PATH_CHARACTERS_MAX:
            self._names.put(child_key, name, _PATH_BYTES + len(name))

    def forget_plaintext(self) -> None:
        """Empty all caches with records, names or paths, because a namespace was sealed."""
        for cache in (self.caches, self._names, self.sorted_names, self._directory_ids, self._marker_keys):
            cache.clear()

    def descend(self, directory_id: bytes, path: str) -> bytes:
        """Return the id of the directory at `path` below another; `path` is "" or ends in a slash."""
        if not path:
            return directory_id
        if len(path) > CACHED_PATH_CHARACTERS_MAX:
            return _descend(self._name_key, (directory_id, path))
        return self._directory_ids[directory_id, path]

    def marker_key(self, directory_id: bytes, path: str) -> bytes:
        """Return the storage key of a directory's marker ("a/b/") or of a bucket, below another directory."""
        # A *marker* is the empty record that stands for a directory in its parent.
        if len(path) > CACHED_PATH_CHARACTERS_MAX:
            return _location(self._name_key, (directory_id, path))
        return self._marker_keys[directory_id, path]

    def row_key(self, table_id: bytes, time_ns: int, ident: bytes) -> bytes:
        """Return the storage key of a table's row: table id (16), time (8, big endian), keyed hash of `ident` (16)."""
        hashed = self._row_hash.copy()
        hashed.update(table_id + ident)
        return table_id + time_ns.to_bytes(8, "big") + hashed.digest()


def in_bucket(key: bytes, bucket_key: bytes) -> bytes:
    """Move a storage key into a bucket: it then starts like the key that the bucket's name has in the same directory."""
    return bucket_key[:_BUCKET_END] + key[_BUCKET_END:]


def key_term_of(record: bytes) -> int:
    """Return the key term that an encrypted record names."""
    return int.from_bytes(record[1 : _PREFIX.stop], "big")


def _prefix_of(key_term: int) -> bytes:
    return bytes([RECORD_VERSION]) + key_term.to_bytes(4, "big")


def _encryptor(cipher: AESGCM, prefix: bytes) -> Callable[[bytes, bytes], bytes]:
    """Return the function that makes the records of one key term."""

    def encrypt(location: bytes, plaintext: bytes) -> bytes:
        nonce = next_nonce()
        if len(plaintext) <= COPIED_BYTES_MAX:
            return prefix + nonce + cipher.encrypt(nonce, plaintext, location)
        # Unlike a bytearray, a BytesIO becomes `bytes` without a copy.
        record = BytesIO((prefix + nonce).ljust(len(plaintext) + RECORD_OVERHEAD_BYTES))
        cipher.encrypt_into(nonce, plaintext, location, record.getbuffer()[_CIPHERTEXT])
        return record.getvalue()

    return encrypt


def _descend(name_key: bytes, place: tuple[bytes, str]) -> bytes:
    directory_id, path = place
    # The path is empty or ends in a slash, so `rest` is empty unless the path is deeper than `DESCENT_MAX`.
    *names, rest = path.encode().split(b"/", DESCENT_MAX)
    for name in names:
        directory_id = _hash(name_key, directory_id, name + b"/", _PERSON_DIRECTORY)
    return _hash(name_key, directory_id, rest, _PERSON_DIRECTORY) if b"/" in rest else directory_id


def _area_id(name_key: bytes, name: str) -> bytes:
    return _descend(name_key, (ROOT, name + "/"))


def _location(name_key: bytes, place: tuple[bytes, str]) -> bytes:
    directory_id, path = place
    cut = path.rfind("/", 0, len(path) - 1) + 1  # the start of the last name: "a/b/" is cut into "a/" and "b/"
    parent_id = _descend(name_key, (directory_id, path[:cut]))
    return parent_id + _hash(name_key, parent_id, path[cut:].encode(), _PERSON_CHILD)


def _size_of_path(place: tuple[bytes, str], _hashed: bytes) -> int:
    return _PATH_BYTES + len(place[1])


def _hash(name_key: bytes, parent_id: bytes, name: bytes, person: bytes) -> bytes:
    return blake2b(parent_id + name, digest_size=ID_BYTES, key=name_key, person=person).digest()
