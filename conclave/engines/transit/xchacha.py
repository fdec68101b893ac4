"""XChaCha20-Poly1305 from libsodium, with the interface of the ciphers of `cryptography`, which lacks it."""

from cryptography.exceptions import InvalidTag
from nacl.exceptions import CryptoError
from nacl.secret import Aead


class XChaCha20Poly1305:
    """A cipher with nonces of 24 bytes, long enough to be generated at random without a limit on their number."""

    def __init__(self, key: bytes) -> None:
        self._cipher = Aead(key)

    def encrypt(self, nonce: bytes, data: bytes, associated_data: bytes | None) -> bytes:
        """Return ciphertext and tag."""
        return self._cipher.encrypt(data, associated_data or b"", nonce).ciphertext

    def decrypt(self, nonce: bytes, data: bytes, associated_data: bytes | None) -> bytes:
        """Return the plaintext.

        Raises:
            InvalidTag: the data is not authentic.
        """
        try:
            return self._cipher.decrypt(data, associated_data or b"", nonce)
        except CryptoError:
            raise InvalidTag from None
