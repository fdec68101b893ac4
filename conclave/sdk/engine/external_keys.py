"""A key that stays in an HSM or in another server, its *holder*. `sys/external-keys` links it, and grants it to mounts."""

from typing import Protocol

from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.hazmat.primitives.hashes import HashAlgorithm

from conclave.sdk.errors import Unavailable


class HolderFailed(Unavailable):
    """The holder of an external key is unreachable, slow or busy, has rejected the call, or has used another key."""


class ExternalKey(Protocol):
    """The result of `MountContext.external_key`, for one request or task.

    Each call has a time limit, and takes no thread. It raises `HolderFailed`, or `InvalidRequest` if the key cannot be used
    with these arguments.
    """

    def may_grant(self) -> bool:
        """Tell whether the client's policies let it grant this key to the mount."""

    async def public_key(self) -> PublicKeyTypes | None:
        """Ask the holder for the public key; None for a symmetric key. Store it, and pass it to `sign`."""

    async def sign(
        self,
        message: bytes,
        public_key: PublicKeyTypes,
        algorithm: HashAlgorithm | None,
        *,
        is_prehashed: bool = False,
        pss_salt_bytes: int | None = None,
    ) -> bytes:
        """Return a signature that `public_key` verifies, in the form of `cryptography`: DER for ECDSA.

        Args:
            message: what to sign.
            public_key: the stored one, of ECDSA, RSA, Ed25519 or ML-DSA.
            algorithm: the hash; None for Ed25519 and ML-DSA, and for RSA PKCS #1 over a message that is not hashed.
            is_prehashed: whether `message` is already the digest. Not every holder accepts that.
            pss_salt_bytes: for RSA, the length of PSS's salt; None for PKCS #1 v1.5.
        """

    async def encrypt(self, plaintext: bytes, associated_data: bytes = b"", *, owner: bytes = b"") -> bytes:
        """Return the ciphertext, with its nonce if it has one. A key's first ciphertext is also decrypted, as a check.

        A seal may use the same key at the holder, and `decrypt` must not reveal its unseal key. So a plaintext with the form
        of an unseal key is bound to `owner`, and decrypts only with the same `owner`. Pass a random value that the engine
        stores. `system/lifecycle/external_keys/seal_keys.py` has the details.
        """

    async def decrypt(self, ciphertext: bytes, associated_data: bytes = b"", *, owner: bytes = b"") -> bytes:
        """Return the plaintext of a result of `encrypt`."""
