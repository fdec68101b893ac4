"""Nonces: each signed request needs one, and none is accepted twice (RFC 8555, section 6.5).

A nonce is a number with a MAC. The leader keeps one bit for each of the latest numbers, in memory. So nonces cost no write,
and their memory is constant. A new leader has a new key: it rejects older nonces with `badNonce`, and clients then retry.
"""

from typing import Final

from msgspec import Struct

from conclave.engines.pki.acme import jws
from conclave.engines.pki.acme.problems import Problem
from conclave.sdk import MountContext
from conclave.sdk.crypto import equal, hmac_sha256

WINDOW: Final = 1 << 20
"""A nonce is valid until this many newer ones exist; their bits take 128 KiB per mount. The bits form a ring: number N has
bit `N % WINDOW`, which is set when the nonce is issued, and cleared when it is used."""
_NUMBER_BYTES: Final = 8
_MAC_BYTES: Final = 16


class _Window(Struct, frozen=True):
    """The settings of the resource; `ctx.resource` takes them as a Struct."""

    size: int


class Nonces:
    """The nonces of one mount, during one term of a leader. `window` is a multiple of eight."""

    def __init__(self, key: bytes, window: int) -> None:
        self._key = key
        self._window = window
        self._unused = bytearray(window // 8)
        self._latest = 0

    @classmethod
    def of(cls, ctx: MountContext) -> Nonces:
        """Return the nonces of a mount; only on the leader. They are a resource, which stays in memory between requests."""
        return ctx.resource("acme-nonces", _Window(WINDOW), lambda window: cls(ctx.random(32), window.size))

    def issue(self) -> str:
        self._latest += 1
        byte, bit = divmod(self._latest % self._window, 8)
        self._unused[byte] |= 1 << bit
        return jws.encode(self._with_mac(self._latest))

    def redeem(self, nonce: str) -> None:
        """Use up a nonce.

        Raises:
            Problem: it is unknown, too old or already used.
        """
        given = jws.decode(nonce, "nonce")
        number = int.from_bytes(given[:_NUMBER_BYTES])
        byte, bit = divmod(number % self._window, 8)
        is_current = equal(given, self._with_mac(number)) and self._latest - number < self._window
        if not (is_current and self._unused[byte] & 1 << bit):
            raise Problem("badNonce", "invalid or reused nonce")
        self._unused[byte] ^= 1 << bit

    def _with_mac(self, number: int) -> bytes:
        packed = number.to_bytes(_NUMBER_BYTES)
        return packed + hmac_sha256(self._key, packed)[:_MAC_BYTES]

    async def aclose(self) -> None:
        """Invalidate all nonces. This is called when the mount is disabled, or this node loses leadership."""
        self._latest += self._window  # Every issued number is now too old.
