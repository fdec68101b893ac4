"""Encryption for the agent's files: the sinks, to which it writes its token (`sinks.py`), and its persistent cache.

Import this module late: the library takes several megabytes.
"""

import os
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from conclave.agent.errors import AgentError

NONCE_BYTES: Final = 12


def agree(their_key: bytes, *, derives: bool) -> tuple[bytes, bytes]:
    """Return a new X25519 public key, and the key that it shares with the owner of `their_key`.

    `their_key` is the public key of the sink's reader, from the file that the setting `dh_path` names.
    With `derives`, the shared key passes through HKDF, with the lower public key as salt and the higher as info.

    Raises:
        AgentError: their key is unusable.
    """
    private = X25519PrivateKey.generate()
    own_key = private.public_key().public_bytes_raw()
    try:
        shared = private.exchange(X25519PublicKey.from_public_bytes(their_key))
    except ValueError:
        raise AgentError("the public key in dh_path is invalid") from None
    if not derives:
        return own_key, shared
    lower_key, higher_key = sorted((own_key, their_key))
    return own_key, derive(shared, salt=lower_key, info=higher_key)


def derive(secret: bytes, salt: bytes, info: bytes) -> bytes:
    """Return a key of 32 bytes (HKDF-SHA256, RFC 5869)."""
    return HKDF(SHA256(), 32, salt, info).derive(secret)


def encrypt(key: bytes, plaintext: bytes, aad: bytes) -> tuple[bytes, bytes]:
    """Return a random nonce, and the ciphertext of AES-GCM."""
    nonce = os.urandom(NONCE_BYTES)
    return nonce, AESGCM(key).encrypt(nonce, plaintext, aad)


def decrypt(key: bytes, sealed: bytes, aad: bytes) -> bytes:
    """Decrypt a nonce followed by its ciphertext.

    Raises:
        AgentError: the key is wrong, or the data are corrupt.
    """
    try:
        return AESGCM(key).decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], aad)
    except InvalidTag, ValueError:
        raise AgentError("it is corrupt, or was encrypted with another key") from None
