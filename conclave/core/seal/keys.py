"""The keys of an unsealed node in memory: the barrier, and the root keys for its keyring."""

import hashlib
import logging
from collections.abc import Callable
from typing import Final, Protocol

from conclave.core.seal.unseal_public_key import UnsealPublicKey
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring, unwrap_keyring
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.errors import StorageError, WrongKey
from conclave.storage.state.overlay import Overlay

log = logging.getLogger(__name__)

ROOT_KEYS_MAX: Final = 16
"""Limit of root keys in memory: the current one, and offered or replaced ones while entries are in transit. Changes of the
root key are rare, so a few are sufficient."""
_OUTCOME_PERSON: Final = b"conclave-outcome"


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

    __slots__ = ("_others", "barrier", "on_changed", "public_key", "root_key")

    def __init__(self, root_key: bytes, barrier: Barrier, public_key: UnsealPublicKey | None = None) -> None:
        self.root_key = root_key
        self.barrier = barrier
        self.public_key = public_key
        self.on_changed: Callable[[], None] = lambda: None  # the barrier has another keyring
        self._others: list[bytes] = []

    def offer(self, root_key: bytes) -> None:
        """Store another root key, for a future keyring."""
        if root_key not in (self.root_key, *self._others):
            self._others = [*self._others, root_key][-ROOT_KEYS_MAX:]

    @property
    def root_keys(self) -> tuple[bytes, ...]:
        """All root keys that this node has, the current one first."""
        return (self.root_key, *self._others)

    def open_keyring(self, wrapped: bytes) -> tuple[bytes, Keyring]:
        """Return the root key of a wrapped keyring, and the keyring.

        Raises:
            WrongKey: this node does not have its root key.
            Corrupt: it opens, but does not contain a keyring that this program supports.
        """
        for root_key in self.root_keys:
            try:
                return root_key, unwrap_keyring(root_key, wrapped)
            except WrongKey:
                continue
        raise WrongKey("no root key of this node opens the keyring")

    def use(self, root_key: bytes, keyring: Keyring) -> None:
        """Use this keyring, wrapped by this root key, for encryption from now on."""
        if root_key != self.root_key:
            self.offer(root_key)
            before, self.root_key = self.root_key, root_key
            self._others = [before if each == root_key else each for each in self._others]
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
        if keyring.active != self.barrier.keyring.active:
            log.info("keyring rotated", extra={"key_term": keyring.active})
        self.use(root_key, keyring)
        return True

    def encrypt_outcome(self, request_id: bytes, outcome: bytes) -> bytes:
        """Encrypt the outcome of a forwarded request for the log."""
        return self.barrier.encrypt_record(_outcome_location(request_id), outcome)

    def decrypt_outcome(self, request_id: bytes, sealed: bytes) -> bytes | None:
        """Decrypt an outcome from the log; None if that fails (an unknown key term)."""
        try:
            return self.barrier.decrypt_record(_outcome_location(request_id), sealed)
        except StorageError:
            log.exception("cannot open a recorded outcome")
            return None


def _outcome_location(request_id: bytes) -> bytes:
    return hashlib.blake2b(request_id, digest_size=32, person=_OUTCOME_PERSON).digest()
