"""The keys of the barrier: one data key for each key term, and the name key; wrapped by the root key.

The *barrier* encrypts every record, and hashes its name. A *key term* is the number of one of its data keys; it has nothing
to do with a Raft term.

Three layers, as in Vault: Shamir shares restore the unseal key, which unwraps the root key, which unwraps the keyring,
whose newest term encrypts records. Rotation adds a term and keeps the old ones, for earlier records and for backups.
The name key never rotates: it decides where every record lies.

A new key term alone does not lock out somebody who has an old keyring, because the old terms stay valid. So a new root key,
the revocation of a DR secondary, and a promotion that takes over the backup archive also start an *epoch*. It has a random
key of its own, from which the keys for cookies and audit chains are derived.
`operator rotate -all` starts a *full* epoch. All records are then encrypted again, and afterwards the earlier key terms
*end*: they open only backups. See docs/internals/adr/0047-key-epochs.md.

A keyring is an immutable value; `core` stores the newest one. No repr shows a key.
"""

import os
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from conclave.storage.errors import Corrupt, UnsupportedFormat, WrongKey

FIRST_TERM: Final = 1
KEY_BYTES: Final = 32
NONCE_BYTES: Final = 12
VERSION: Final = 1
WRAP_VERSION: Final = 1
WRAP_OVERHEAD_BYTES: Final = 1 + NONCE_BYTES + 16
"""How much longer a wrapped key is: version, nonce and tag."""
KEYRING_PURPOSE: Final = b"conclave keyring under root key"


class DataKey(msgspec.Struct, frozen=True, array_like=True):
    """One key term's key.

    Attributes:
        key: 32 bytes, AES-256.
        install_time_ns: when it was generated, nanoseconds since 1970.
    """

    key: bytes
    install_time_ns: int

    def __repr__(self) -> str:
        return f"DataKey(install_time_ns={self.install_time_ns})"


class Epoch(msgspec.Struct, frozen=True, array_like=True):
    """The period that starts with a rotation which shuts out anybody who has an earlier keyring.

    Attributes:
        key: 32 bytes, from which other keys are derived.
        term: its first key term.
        install_time_ns: as in `DataKey`.
        is_full: whether all older keys are to be replaced.
        date_ns: the date after which no backup has the keys of earlier epochs. It is 0 if there is no such date, because a
            former primary may still be making backups with those keys.
        wall_ns: its start by the wall clock, which also dates audit records.
    """

    key: bytes
    term: int
    install_time_ns: int
    is_full: bool
    date_ns: int = 0
    wall_ns: int = 0

    def __repr__(self) -> str:
        return f"Epoch(term={self.term})"


class Keyring(msgspec.Struct, frozen=True, array_like=True):
    """All keys of the barrier.

    Attributes:
        active: the key term that encrypts new records; the highest of `terms`.
        terms: key terms (1 to 2**32 - 1) and their keys.
        name_key: 32 bytes; hashes names.
        epochs: the oldest first.
        oldest_term: no record of its state has an earlier key term. Those have *ended*: a barrier rejects them.
    """

    active: int
    terms: dict[int, DataKey]
    name_key: bytes
    epochs: tuple[Epoch, ...] = ()
    oldest_term: int = FIRST_TERM

    def __repr__(self) -> str:
        return f"Keyring(active={self.active})"

    @staticmethod
    def generate(now_ns: int) -> Keyring:
        """Return a new keyring with one random key."""
        return Keyring(1, {1: DataKey(os.urandom(KEY_BYTES), now_ns)}, os.urandom(KEY_BYTES))

    def rotate(self, now_ns: int, *, after: int = 0) -> Keyring:
        """Return this keyring with one more random key, which is then the active one.

        Args:
            now_ns: see `DataKey`.
            after: a key term of another keyring, which the new key term must also exceed.
        """
        active = max(self.active, after) + 1
        terms = {**self.terms, active: DataKey(os.urandom(KEY_BYTES), now_ns)}
        return msgspec.structs.replace(self, active=active, terms=terms)

    def with_epoch(self, *, is_full: bool, date_ns: int = 0, wall_ns: int = 0) -> Keyring:
        """Return this keyring with a new epoch, which starts at the active key term."""
        install_time_ns = self.terms[self.active].install_time_ns
        epoch = Epoch(os.urandom(KEY_BYTES), self.active, install_time_ns, is_full, date_ns, wall_ns)
        return msgspec.structs.replace(self, epochs=(*self.epochs, epoch))

    def restored_over(self, live: Keyring, now_ns: int) -> Keyring:
        """Return a backup's keyring for its restore into the same cluster: with a new key term, and the live epochs last.

        `live` is the cluster's keyring before the restore. Restoring an old backup must not make retired keys valid again. So
        the key terms that the live cluster has ended, or is ending, count as ended in the result. The backup's records under
        these terms must be encrypted again.
        """
        epochs = (*(each for each in self.epochs if each not in live.epochs), *live.epochs)
        # A backup with all live epochs may also have later ones. Its own order then keeps the newest epoch last.
        if set(live.epochs) <= set(self.epochs):
            epochs = self.epochs
        rotated = self.rotate(now_ns, after=live.active)
        # If the backup lacks a full epoch of the live cluster, all its key terms end. Their numbers cannot decide that: after
        # a failover, a backup from before a full epoch can have key terms with higher numbers.
        is_earlier = any(each.is_full and each not in self.epochs for each in live.epochs)
        oldest_term = rotated.active if is_earlier else max(self.oldest_term, live.oldest_term, live.full_term)
        return msgspec.structs.replace(rotated, epochs=epochs, oldest_term=oldest_term)

    def with_oldest_term(self, term: int) -> Keyring:
        """Return this keyring for a state whose records have no earlier key term."""
        assert term <= self.active, "the active key term never ends"
        return msgspec.structs.replace(self, oldest_term=term)

    def for_backups(self) -> Keyring:
        """Return this keyring for an earlier state, whose key terms may have ended since."""
        return self.with_oldest_term(FIRST_TERM)

    @property
    def has_terms_to_end(self) -> bool:
        """Whether key terms from before the last full epoch are still valid."""
        return self.oldest_term < self.full_term

    @property
    def full_term(self) -> int:
        """The first key term of the last full epoch, or 0. Every key from before it is due for replacement."""
        return max((each.term for each in self.epochs if each.is_full), default=0)

    def encode(self) -> bytes:
        """Return a version byte and a msgpack array. The keys are in clear: wrap the result at once."""
        in_order = msgspec.structs.replace(self, terms=dict(sorted(self.terms.items())))
        fields = msgspec.structs.astuple(in_order)
        # Without epochs, the array ends after `name_key`. `decode` gives the other fields their defaults.
        return bytes([VERSION]) + msgspec.msgpack.encode(fields if self.epochs else fields[:3])

    @staticmethod
    def decode(encoded: bytes) -> Keyring:
        """Return the keyring that `encode` wrote.

        Raises:
            Corrupt: the bytes are no keyring of a version this program knows.
        """
        if encoded[:1] != bytes([VERSION]):
            raise UnsupportedFormat(
                f"a keyring of version {encoded[:1].hex() or 'none'} is not known; a newer version wrote it"
            )
        try:
            keyring = msgspec.msgpack.decode(memoryview(encoded)[1:], type=Keyring)
        except msgspec.DecodeError as error:
            raise Corrupt("the keyring does not decode") from error
        keys = [keyring.name_key, *(it.key for it in keyring.terms.values()), *(it.key for it in keyring.epochs)]
        if keyring.active not in keyring.terms or any(len(key) != KEY_BYTES for key in keys):
            raise Corrupt("the keyring lacks its active key, or a key has a wrong length")
        return keyring


def wrap_keyring(root_key: bytes, keyring: Keyring) -> bytes:
    """Return the keyring encrypted by the root key (32 bytes)."""
    return wrap(root_key, KEYRING_PURPOSE, keyring.encode())


def unwrap_keyring(root_key: bytes, wrapped: bytes) -> Keyring:
    """Return the keyring that `wrap_keyring` encrypted.

    Raises:
        WrongKey: this root key does not decrypt it.
        Corrupt: it decrypts, but holds no keyring this program knows.
    """
    return Keyring.decode(unwrap(root_key, KEYRING_PURPOSE, wrapped))


def wrap(key: bytes, purpose: bytes, plaintext: bytes) -> bytes:
    """Encrypt a key (or keyring) by another key, with AES-256-GCM.

    Args:
        key: 32 bytes.
        purpose: the associated data; a key wrapped for one purpose does not decrypt for another.
        plaintext: 0 to 1 MiB.

    Returns:
        version (1 byte) + nonce (12, random) + ciphertext + tag (16).
    """
    nonce = os.urandom(NONCE_BYTES)
    return bytes([WRAP_VERSION]) + nonce + AESGCM(key).encrypt(nonce, plaintext, purpose)


def unwrap(key: bytes, purpose: bytes, wrapped: bytes) -> bytes:
    """Return what `wrap` encrypted.

    Raises:
        WrongKey: the key or the purpose is another, or the bytes were changed.
    """
    if len(key) != KEY_BYTES or wrapped[:1] != bytes([WRAP_VERSION]):
        raise WrongKey("the key has a wrong length, or the wrapped key has an unknown version")
    try:
        return AESGCM(key).decrypt(wrapped[1 : 1 + NONCE_BYTES], wrapped[1 + NONCE_BYTES :], purpose)
    except (InvalidTag, ValueError) as error:
        raise WrongKey("the wrapped key does not open with this key") from error
