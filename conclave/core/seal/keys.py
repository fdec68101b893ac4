"""The keys of an unsealed node in memory: the barrier, and the root keys for its keyring.

The *barrier* encrypts records with the data keys of the *keyring*. A *key term* is the number of one such key. The keyring is
a record in the state, encrypted (*wrapped*) by the root key. When the root key changes, a node gets the new key and the new
keyring at different moments. So it holds several root keys: `offer` adds one, and `refresh` tries them all.

A full rotation (`operator rotate -all`) starts a *full epoch*, after which the earlier root keys are no longer trusted. Once
that keyring is committed, those keys have *ended*: `open_keyring` still tries them, for the keyring of an earlier state, but
`refresh` adopts no keyring that they wrap. See docs/internals/adr/0047-key-epochs.md.

The *outcome* of a forwarded request is its response. It goes into the log, encrypted, so that the standby can get it from the
next leader.
"""

import hashlib
import logging
from collections.abc import Callable
from typing import Final, Protocol

from msgspec import Struct

from conclave.formats.durations import NANOSECONDS
from conclave.storage.barrier.cipher import Barrier, key_term_of
from conclave.storage.barrier.keyring import Keyring, unwrap_keyring
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.errors import StorageError, WrongKey
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.transaction import Transaction

log = logging.getLogger(__name__)

ROOT_KEYS_MAX: Final = 16
"""Limit of root keys in memory: the current one, and offered or replaced ones while entries are in transit. Changes of the
root key are rare, so a few are sufficient."""
ENDED_OUTCOME_SECONDS_MAX: Final = 300
"""How long after a full rotation the outcome of a forwarded request may still be encrypted with an ended key term.

A key term ends once all records are encrypted again. With a small state, that can happen while a request from before the
rotation is still being repeated. After this time, such an outcome can only be a forgery in an external store's log."""
_OUTCOME_PERSON: Final = b"conclave-outcome"


class UnsealPublicKey(Struct, array_like=True, frozen=True):
    """A public key, and the identifier of its unseal key. New fields go last, with defaults."""

    public_key: bytes
    join_key_hash: bytes


class HasOverlay(Protocol):
    """An object with the replicated state."""

    @property
    def overlay(self) -> Overlay:
        """The overlay with the state."""


class Keys:
    """The keys of an unsealed node.

    Args:
        root_key: 32 bytes; wraps the keyring.
        barrier: created from the keyring.
        public_key: that of the unseal key which unsealed this node; None if unknown.
    """

    __slots__ = ("_ended", "_full_term", "_known", "barrier", "on_changed", "public_key", "root_key")

    def __init__(self, root_key: bytes, barrier: Barrier, public_key: UnsealPublicKey | None = None) -> None:
        self.root_key = root_key
        self.barrier = barrier
        self.public_key = public_key
        self.on_changed: Callable[[], None] = lambda: None  # the barrier has another keyring
        self._known = [root_key]  # in the order of their arrival
        self._ended: list[bytes] = []  # by a full epoch; they only open the keyrings of earlier states
        # The first key term of the last full epoch that this node has handled.
        self._full_term = barrier.keyring.full_term

    def offer(self, root_key: bytes) -> None:
        """Store another root key, for a future keyring."""
        if root_key not in (*self._known, *self._ended):
            self._known.append(root_key)
            # With too many keys, drop the oldest one other than the current key, which is first in `root_keys`.
            if len(others := self.root_keys[1:]) > ROOT_KEYS_MAX:
                self._known.remove(others[0])

    @property
    def root_keys(self) -> tuple[bytes, ...]:
        """The root keys that this node trusts, the current one first."""
        return (self.root_key, *(each for each in self._known if each != self.root_key))

    def open_keyring(self, wrapped: bytes) -> tuple[bytes, Keyring]:
        """Return the root key of a wrapped keyring, and the keyring.

        Raises:
            WrongKey: this node does not have its root key.
            Corrupt: it opens, but does not contain a keyring that this program supports.
        """
        for root_key in (*self.root_keys, *self._ended):
            try:
                return root_key, unwrap_keyring(root_key, wrapped)
            except WrongKey:
                continue
        raise WrongKey("no root key of this node opens the keyring")

    def stored_in(self, transaction: Transaction) -> tuple[bytes, Keyring]:
        """Return the root key and the keyring that a transaction's state has.

        The keyring in `barrier` can differ: it can be one that is only proposed, or it can lag until a commit.
        """
        return self.open_keyring(transaction.get(KEYRING_KEY) or b"")

    def use(self, root_key: bytes, keyring: Keyring) -> None:
        """Use this keyring, wrapped by this root key, for encryption from now on."""
        self.offer(root_key)
        self.root_key = root_key
        self.barrier.replace_keyring(keyring)
        self.on_changed()

    def refresh(self, store: HasOverlay) -> bool:
        """Adopt the newest keyring, even one that this leader has only proposed; return False if no key opens it.

        Rotation reaches the other nodes only through the log: each node calls this after the record of a rotation, before it
        applies anything encrypted with the new key term.
        """
        wrapped = store.overlay.get(KEYRING_KEY, uncommitted=True)
        if wrapped is None:
            return False
        try:
            root_key, keyring = self.open_keyring(wrapped)
        except WrongKey:
            return False
        except StorageError:
            log.exception("cannot open the keyring in the state")
            return False
        if keyring.name_key != self.barrier.keyring.name_key:
            log.error("the keyring in the state belongs to another cluster")
            return False
        if root_key in self._ended:
            log.error("the keyring in the state is wrapped by a root key that was replaced")
            return False
        # If this keyring starts a full epoch and is committed, all root keys that arrived before its own have ended.
        if keyring.full_term > self._full_term and wrapped == store.overlay.get(KEYRING_KEY, uncommitted=False):
            at = self._known.index(root_key)
            self._ended = [*self._ended, *self._known[:at]][-ROOT_KEYS_MAX:]
            self._known = self._known[at:]
            self._full_term = keyring.full_term
        if keyring.active != self.barrier.keyring.active:
            log.info("keyring rotated", extra={"key_term": keyring.active})
        self.use(root_key, keyring)
        return True

    def encrypt_outcome(self, request_id: bytes, outcome: bytes) -> bytes:
        """Encrypt the outcome of a forwarded request for the log."""
        return self.barrier.encrypt_record(_outcome_location(request_id), outcome)

    def decrypt_outcome(self, request_id: bytes, sealed: bytes, now_ns: int) -> bytes | None:
        """Decrypt an outcome from the log; None if that fails (an unknown or long ended key term)."""
        barrier = self.barrier
        keyring = self.barrier.keyring
        if barrier.has_ended(sealed):
            # The outcome's key term was ended by the first full epoch after it. For a short time from that epoch's start, a
            # barrier that still accepts ended key terms may decrypt the outcome.
            ends_ns = (it.install_time_ns for it in keyring.epochs if it.is_full and it.term > key_term_of(sealed))
            if now_ns < min(ends_ns, default=0) + ENDED_OUTCOME_SECONDS_MAX * NANOSECONDS:
                barrier = Barrier(keyring.for_backups())
        try:
            return barrier.decrypt_record(_outcome_location(request_id), sealed)
        except StorageError as error:  # A restore drops the key terms after its snapshot.
            log.warning("cannot open a recorded outcome", extra={"reason": str(error)})
            return None


def _outcome_location(request_id: bytes) -> bytes:
    return hashlib.blake2b(request_id, digest_size=32, person=_OUTCOME_PERSON).digest()
