"""Time-based one-time codes, and the URL and QR code that set up an authenticator app. Pure.

Callers remember the time steps that `CodeKey.matching_step` returns, so that a code works only once.

Source: RFC 6238 (TOTP), RFC 4226 (HOTP), Google Authenticator's "Key Uri Format".
"""

import base64
import io
from typing import Final
from urllib.parse import quote, urlencode

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.twofactor.hotp import HOTP
from msgspec import Struct
lazy import segno.writers

from conclave.crypto.primitives import equal
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.errors import InvalidRequest

ALGORITHMS: Final[dict[str, type[hashes.SHA1 | hashes.SHA256 | hashes.SHA512]]] = {
    "SHA1": hashes.SHA1,
    "SHA256": hashes.SHA256,
    "SHA512": hashes.SHA512,
}
DIGITS: Final = (6, 8)
QR_PIXELS_MAX: Final = 2000
"""The largest side of a QR code."""
_MARGIN_MODULES: Final = 4
"""Scanners want a blank margin of this many of the code's squares on each side."""


STORED_ALGORITHMS: Final = ("SHA1", "SHA256", "SHA512")
"""For importers: Vault's records store an algorithm as a number, which is its index here."""


def secret_of(text: str) -> bytes:
    """Decode a secret from Base32, in which Vault stores it, with or without padding; raises ValueError."""
    return base64.b32decode(text.strip().rstrip("=").upper(), padded=False)


class CodeKey(Struct, frozen=True, array_like=True):
    """The secret and settings shared with an authenticator. It is stored, so new fields go last, with defaults."""

    secret: bytes
    algorithm: str = "SHA1"  # a key of ALGORITHMS
    digits: int = 6  # one of DIGITS
    period_seconds: int = 30

    def step_at(self, now_ns: int) -> int:
        """Return the time step: the number of whole periods since 1970."""
        return now_ns // (self.period_seconds * NANOSECONDS)

    def code(self, step: int) -> str:
        # Many services hand out secrets of 80 bits, fewer than RFC 4226 requires.
        generator = HOTP(self.secret, self.digits, ALGORITHMS[self.algorithm](), enforce_key_length=False)
        return generator.generate(step).decode()

    def matching_step(self, code: str, now_ns: int, skew: int) -> int | None:
        """Return the latest time step with this code, at most `skew` steps from now; None if the code is wrong."""
        given = code.encode("utf-8", "replace")
        now = self.step_at(now_ns)
        steps = range(max(0, now - skew), now + skew + 1)
        return max((step for step in steps if equal(self.code(step).encode(), given)), default=None)

    def url(self, issuer: str, account: str) -> str:
        """Return the `otpauth://` URL for an authenticator app; it contains the secret."""
        query = {
            "algorithm": self.algorithm,
            "digits": self.digits,
            "issuer": issuer,
            "period": self.period_seconds,
            "secret": base64.b32encode(self.secret, padded=False).decode(),
        }
        return (
            f"otpauth://totp/{quote(issuer, safe='@')}:{quote(account, safe='@')}?{urlencode(query, quote_via=quote)}"
        )


def qr_png(text: str, pixels: int) -> bytes:
    """Return a QR code as a square PNG image with a side of `pixels`. It takes tens of milliseconds: use a thread.

    Raises:
        InvalidRequest: the text is too long for a QR code, or the size is too small for it or above `QR_PIXELS_MAX`.
    """
    try:
        modules = segno.make_qr(text, error="M").matrix
    except segno.DataOverflowError:
        raise InvalidRequest("the URL is too long for a QR code") from None
    if not len(modules) <= pixels <= QR_PIXELS_MAX:
        raise InvalidRequest(f"qr_size must be between {len(modules)} and {QR_PIXELS_MAX} for this key")
    # A *module* is one square of the code. The library scales by whole factors only, so it cannot reach an exact size. The
    # image is therefore built here, with one byte for each pixel (1 is dark), and the remaining pixels become its margin.
    scale = max(1, pixels // (len(modules) + 2 * _MARGIN_MODULES))
    code_rows = []
    for module_row in modules:
        scaled = b"".join(bytes([dark]) * scale for dark in module_row)
        code_rows += [scaled.center(pixels, b"\0")] * scale
    margin_rows = pixels - len(code_rows)
    rows_above = margin_rows // 2
    blank = bytes(pixels)
    image = [blank] * rows_above + code_rows + [blank] * (margin_rows - rows_above)
    png = io.BytesIO()
    segno.writers.write_png(image, (pixels, pixels), png, border=0)  # type: ignore[attr-defined]  # not in its stubs
    return png.getvalue()
