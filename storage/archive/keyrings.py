"""The keyring in a segment's header, encrypted for each paired secondary.

* Only a secondary's private key opens its copy. Older keyrings do not help, so a revoked secondary learns no later key term.
* Making a copy takes the pairing's secret. So the public key and access to the archive are not enough to forge one.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from conclave.storage.archive.segment import Header
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.seal import unwrap_with, wrap_for

_PURPOSE: Final = b"conclave keyring for a secondary"


def encrypt_keyrings(keyring: Keyring, pairings: Iterable[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
    """Return `Header.keyrings`, for the public key and the secret of each pairing."""
    return {_label(secret): wrap_for(public_key, _PURPOSE, keyring.encode(), secret) for public_key, secret in pairings}


def keyring_in(header: Header, private_key: bytes, secret: bytes) -> Keyring | None:
    """Return a header's keyring for one pairing, if it has one. The caller must check the segment's tag with it.

    Raises:
        WrongKey, Corrupt: it is forged, or a newer version wrote it.
    """
    wrapped = (header.keyrings or {}).get(_label(secret))
    if wrapped is None:
        return None
    return Keyring.decode(unwrap_with(X25519PrivateKey.from_private_bytes(private_key), _PURPOSE, wrapped, secret))


def has_keyring(header: Header, secret: bytes) -> bool:
    """Tell whether a header has a keyring for one pairing."""
    return _label(secret) in (header.keyrings or {})


def _label(secret: bytes) -> bytes:
    return blake2b(key=secret, digest_size=16, person=b"conclave.pairing").digest()
