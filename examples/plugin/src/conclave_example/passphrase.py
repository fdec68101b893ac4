"""A seal: the unseal key is encrypted with a passphrase. A real seal would call a key service instead.

seal "passphrase" {
  passphrase = "file:///etc/conclave/passphrase"
}
"""

import os
from hashlib import scrypt

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from conclave.sdk.seals import BlockingService, SealBlock, SealFailed, StoredKey, secret_text

SALT_BYTES = 16
NONCE = bytes(12)
"""Each salt gives a new key, which encrypts once, so the nonce may be constant."""


class Passphrase(BlockingService):
    """Derives its key with scrypt. That takes too long for the event loop, so it is a `BlockingService`."""

    keys = ("passphrase",)

    def __init__(self, block: SealBlock) -> None:
        super().__init__(block)
        self._passphrase = secret_text(block.settings.get("passphrase", ""), "passphrase")
        if not self._passphrase:
            raise SealFailed("set passphrase to file://PATH, env://NAME or the passphrase itself")

    def encrypt_blocking(self, plaintext: bytes) -> tuple[str, bytes]:
        """Return the id of the key, and the salt with the ciphertext."""
        salt = os.urandom(SALT_BYTES)
        return "scrypt", salt + self._cipher(salt).encrypt(NONCE, plaintext, None)

    def decrypt_blocking(self, stored: StoredKey) -> bytes:
        """Return the unseal key."""
        salt, ciphertext = stored.ciphertext[:SALT_BYTES], stored.ciphertext[SALT_BYTES:]
        try:
            return self._cipher(salt).decrypt(NONCE, ciphertext, None)
        except InvalidTag:
            raise SealFailed("permission denied: the passphrase is wrong") from None

    def _cipher(self, salt: bytes) -> AESGCM:
        return AESGCM(scrypt(self._passphrase.encode(), salt=salt, n=2**14, r=8, p=1, dklen=32))
