"""HMAC_DRBG with SHA-256 (NIST SP 800-90A, section 10.1.2), for clients that request random bytes from it. Pure."""

import hmac
from typing import Final

SEED_BYTES: Final = 48
"""Entropy input and nonce for a security strength of 256 bits."""
GENERATE_BYTES_MAX: Final = 1 << 16
"""The standard's limit of one generate call; longer outputs take several."""
_BLOCK_BYTES: Final = 32


def hmac_drbg(seed: bytes, length: int) -> bytes:
    """Return `length` bytes from a generator that is instantiated with `seed`."""
    # The state is the standard's `Key` and `V`. Their initial values are those of section 10.1.2.3.
    key, value = _update(key=bytes(_BLOCK_BYTES), value=b"\x01" * _BLOCK_BYTES, data=seed)
    output = bytearray()
    while len(output) < length:
        value = _mac(key, value)
        output += value
        if len(output) % GENERATE_BYTES_MAX == 0:  # A generate call ends with an update (section 10.1.2.5).
            key, value = _update(key, value, data=b"")
    return bytes(output[:length])


def _update(key: bytes, value: bytes, data: bytes) -> tuple[bytes, bytes]:
    # HMAC_DRBG_Update (section 10.1.2.2), which has a second round only if there is data.
    separators = (b"\x00", b"\x01") if data else (b"\x00",)
    for separator in separators:
        key = _mac(key, value + separator + data)
        value = _mac(key, value)
    return key, value


def _mac(key: bytes, message: bytes) -> bytes:
    return hmac.digest(key, message, "sha256")
