"""Recovery keys: with an automatic seal, a quorum of their shares authorises ceremonies. They decrypt nothing.

A *ceremony*, such as rekeying, collects shares from several people. The key that they combine to is checked against a hash in
the seal configuration. That hash is wrapped, so that write access to a disk is not enough to replace it:

    unseal key  →  join key (`core/seal/join_proofs.py`)  →  wrapping key

Each key is derived from the one before. The join key is in the state, so an unsealed node needs no unseal key to read the
hash.
"""

import hmac
from hashlib import blake2b
from typing import Final

from msgspec import Struct

from conclave.core.seal.join_proofs import join_key
from conclave.sdk.errors import InvalidRequest
from conclave.storage.barrier.keyring import unwrap, wrap
from conclave.storage.barrier.seal import SealConfig, StoredKey
from conclave.storage.errors import WrongKey

PURPOSE: Final = b"conclave recovery key hash"
NO_KEY: Final = b""
"""Stands for the recovery key of a cluster that was initialised without one. No share is this short."""
WRONG_RECOVERY_KEY: Final = "invalid key: failed to verify recovery key: recovery key does not match submitted values"
NO_RECOVERY_KEYS: Final = (
    "this cluster has no recovery keys; create them with `operator rotate-keys -target=recovery -init`"
)


class Recovery(Struct, frozen=True):
    """What is known of a recovery key: its number of shares, how many of them are needed, and its hash."""

    shares: int
    threshold: int
    digest: bytes

    @staticmethod
    def of(key: bytes, numbers: SealConfig) -> Recovery:
        """Describe a recovery key; `numbers` has its number of shares and their threshold."""
        return Recovery(numbers.secret_shares, numbers.secret_threshold, _digest(key))

    @staticmethod
    def read(config: SealConfig, current_join_key: bytes) -> Recovery:
        """Return the recovery key's data from the configuration of an automatic seal.

        Raises:
            InvalidRequest: the configuration belongs to another unseal key.
        """
        try:
            digest = unwrap(_wrapping_key(current_join_key), PURPOSE, config.recovery_hash)
        except WrongKey as error:
            raise InvalidRequest("the stored hash of the recovery key does not belong to this cluster") from error
        return Recovery(config.secret_shares, config.secret_threshold, digest)

    def verify(self, key: bytes) -> None:
        """Check a key that was combined from shares.

        Raises:
            InvalidRequest: it is not the recovery key.
        """
        if not hmac.compare_digest(self.digest, _digest(key)):
            raise InvalidRequest(WRONG_RECOVERY_KEY)

    def seal_config(self, seal_type: str, unseal_key: bytes, stored: StoredKey) -> SealConfig:
        """Return the configuration of an automatic seal with this recovery key. `stored` is the encrypted unseal key."""
        wrapped = wrap(_wrapping_key(join_key(unseal_key)), PURPOSE, self.digest)
        return SealConfig(self.shares, self.threshold, seal_type, stored_key=stored, recovery_hash=wrapped)


def _digest(key: bytes) -> bytes:
    return blake2b(key, digest_size=32, person=b"conclave.recover").digest()


def _wrapping_key(current_join_key: bytes) -> bytes:
    return hmac.digest(current_join_key, PURPOSE, "sha256")
