"""What operators carry between two clusters: a secondary's public key, and the token that is encrypted for it.

A DR secondary follows its primary by reading the primary's *archive*, a continuous backup whose numbered *segments* hold the
log entries. *Pairing* gives the secondary access: it generates a key pair, and the primary encrypts a `PairingToken` for the
public key. Later keyrings reach the secondary in the headers of segments (`storage/archive/keyrings.py`).
"""

import base64
from typing import Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec import DecodeError, Struct, msgpack

from conclave.formats.text import one_word
from conclave.sdk.errors import InvalidRequest
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.seal import unwrap_with, wrap_for
from conclave.storage.errors import StorageError
from conclave.system.backup.archive_settings import ArchiveSettings

BAD_PUBLIC_KEY: Final = (
    "secondary_public_key must be the result of sys/replication/dr/secondary/generate-public-key on the secondary"
)
NOT_FOR_THIS_KEY: Final = (
    "the token is damaged, or was not made for this cluster's newest public key; "
    "get another one from sys/replication/dr/primary/secondary-token"
)
_PURPOSE: Final = b"conclave pairing token"


class PairingToken(Struct, frozen=True, array_like=True):
    """All that a secondary needs to follow an archive. New fields go last, with defaults.

    Attributes:
        id: the secondary's name on the primary.
        secret: shared with the primary, which stores it in its `Pairing`. It authenticates the keyrings in segments.
        keyring: the primary's. It applies until a segment has a keyring for this pairing.
        archive, settings: the archive's name and configuration; their `owner` is the primary.
        segment: the number of a segment that the archive already has. If a later segment has keyrings, but none for this
            pairing, the secondary is revoked.
        claim: the number of the segment by which the primary became the archive's only writer.
        version: the primary's cluster version.
        cluster_id: shared by a primary and its secondaries.
    """

    id: str
    secret: bytes
    keyring: Keyring
    archive: str
    settings: ArchiveSettings
    segment: int
    claim: int
    version: int
    cluster_id: str

    def __repr__(self) -> str:
        return f"PairingToken(id={self.id!r})"

    def encrypt(self, public_key: bytes) -> str:
        return base64.b64encode(wrap_for(public_key, _PURPOSE, msgpack.encode(self))).decode()

    @staticmethod
    def decrypt(text: str, private_key: bytes) -> PairingToken:
        """Open a pasted token, or raise `InvalidRequest`."""
        try:
            encoded = unwrap_with(X25519PrivateKey.from_private_bytes(private_key), _PURPOSE, _decode(text))
            token = msgpack.decode(encoded, type=PairingToken)
            Keyring.decode(token.keyring.encode())  # `Keyring.decode` checks the keys, which msgpack has not done.
        except ValueError, DecodeError, StorageError:
            raise InvalidRequest(NOT_FOR_THIS_KEY) from None
        return token


def public_key_text(private_key: bytes) -> str:
    """Return the `secondary_public_key` that belongs to a private key, which is any 32 random bytes."""
    return base64.b64encode(X25519PrivateKey.from_private_bytes(private_key).public_key().public_bytes_raw()).decode()


def parse_public_key(text: str) -> bytes:
    """Decode a pasted `secondary_public_key`, or raise `InvalidRequest`."""
    try:
        public_key = _decode(text)
        # Encrypt for the key as a test. Some keys (points of low order) load without an error, and fail only in a
        # key exchange.
        wrap_for(public_key, _PURPOSE, b"")
    except ValueError:
        raise InvalidRequest(BAD_PUBLIC_KEY) from None
    return public_key


def _decode(text: str) -> bytes:
    return base64.b64decode(one_word(text), validate=True)
