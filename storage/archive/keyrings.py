"""The keyring in a segment's header, encrypted for each paired secondary.

* Only a secondary's private key opens its copy. Older keyrings do not help, so a revoked secondary learns no later key term.
* Making a copy takes the pairing's secret. So the public key and access to the archive are not enough to forge one.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec import Struct

from conclave.storage.archive.segment import Header
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.seal import unwrap_with, wrap_for

_PURPOSE: Final = b"conclave keyring for a secondary"


class Pairing(Struct, frozen=True, array_like=True):
    """A secondary's X25519 public key, and a random secret of both clusters. New fields go last, with defaults."""

    public_key: bytes
    secret: bytes

    def __repr__(self) -> str:
        return "Pairing()"


def encrypt_keyrings(keyring: Keyring, pairings: Iterable[Pairing]) -> dict[bytes, bytes]:
    """Return `Header.keyrings`."""
    return {_label(it.secret): wrap_for(it.public_key, _PURPOSE, keyring.encode(), it.secret) for it in pairings}


def keyring_in(header: Header, private_key: bytes, secret: bytes) -> Keyring | None:
    """Return a header's keyring for one pairing, if it has one. The caller must check the segment's tag with it.

    Raises:
        WrongKey, Corrupt: it is forged, or a newer version wrote it.
    """
    wrapped = (header.keyrings or {}).get(_label(secret))
    if wrapped is None:
        return None
    return Keyring.decode(unwrap_with(X25519PrivateKey.from_private_bytes(private_key), _PURPOSE, wrapped, secret))


def _label(secret: bytes) -> bytes:
    return blake2b(key=secret, digest_size=16, person=b"conclave.pairing").digest()
