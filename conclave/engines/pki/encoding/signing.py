"""Signs with the key of an issuer, which is internal or external.

The mount stores an internal key, and signs with it in a thread. An external key stays in an HSM or in another server, its
*holder*, which makes the signature. A mount may use such a key only while it has a *grant* for it (ADR 0050).
"""

from typing import NamedTuple

from conclave.engines.pki.encoding.algorithms import PrivateKey, PublicKey, Scheme
from conclave.sdk import MountContext


class LinkedKey(NamedTuple):
    """An external key, with the public key that it had when the mount linked it."""

    reference: str  # "CONFIGURATION:KEY"
    public: PublicKey

    def public_key(self) -> PublicKey:
        """Return its public key, as a private key does."""
        return self.public


type SigningKey = PrivateKey | LinkedKey


async def signature(ctx: MountContext, key: SigningKey, scheme: Scheme, message: bytes) -> bytes:
    """Return the signature of a message, without blocking the event loop.

    Raises:
        InvalidRequest: the mount has no grant for the external key, or that key lacks the scheme.
        HolderFailed: its holder gave no valid signature.
    """
    if isinstance(key, LinkedKey):
        salt_bytes = scheme.hash_bits // 8 if scheme.is_pss else None
        signed = await ctx.external_key(key.reference).sign(message, key.public, scheme.hash, pss_salt_bytes=salt_bytes)
        ctx.external_key(key.reference)  # This raises if the mount has lost its grant during the wait.
        return signed
    return await ctx.in_thread(lambda: scheme.sign(key, message))
