"""The keyring in a segment's header, encrypted for each paired secondary.

A DR secondary follows its primary by reading the *segments* of an archive (`segment.py`), and needs the primary's keyring to
decrypt them. A *pairing* links the two clusters: the secondary has a private key, the primary its public key, and both share
a secret.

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
    """Return a header's keyring for one pairing, if it has one.

    This does not authenticate the segment. The caller must check the segment's *tag*, its MAC, with the returned keyring.

    Raises:
        WrongKey, Corrupt: the keyring is forged, or a newer version wrote it.
    """
    wrapped = (header.keyrings or {}).get(_label(secret))
    if wrapped is None:
        return None
    return Keyring.decode(unwrap_with(X25519PrivateKey.from_private_bytes(private_key), _PURPOSE, wrapped, secret))


def has_keyring(header: Header, secret: bytes) -> bool:
    """Tell whether a header has a keyring for one pairing."""
    return _label(secret) in (header.keyrings or {})


def _label(secret: bytes) -> bytes:
    # Names a pairing's copy in `Header.keyrings`. The header is not encrypted, so the name must not reveal the secret.
    return blake2b(key=secret, digest_size=16, person=b"conclave.pairing").digest()
