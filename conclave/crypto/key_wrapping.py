"""Wraps a key for its way to an external system, as transit's import expects it; for the server and the command line. Pure.

Source: the mechanism CKM_RSA_AES_KEY_WRAP of PKCS #11, which combines RSAES-OAEP (RFC 8017) and AES key wrap (RFC 5649).
"""

from collections.abc import Callable
from typing import Final

from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.hashes import HashAlgorithm
from cryptography.hazmat.primitives.keywrap import aes_key_wrap_with_padding

EPHEMERAL_BYTES: Final = 32


def wrap_key(key: bytes, receiver: rsa.RSAPublicKey, algorithm: HashAlgorithm, random: Callable[[int], bytes]) -> bytes:
    """Return a new AES key encrypted for the receiver, followed by `key` wrapped with that AES key."""
    ephemeral = random(EPHEMERAL_BYTES)
    encrypted = receiver.encrypt(ephemeral, padding.OAEP(padding.MGF1(algorithm), algorithm, None))
    return encrypted + aes_key_wrap_with_padding(ephemeral, key)
