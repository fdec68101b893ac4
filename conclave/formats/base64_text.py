"""Base64 as decoded by Go (RFC 4648, strict, except for line ends), in steps short enough for a thread."""

import base64
import binascii
from typing import Final

_ALPHANUMERIC: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"
_ALPHABET: Final = "+/"
PIECE_BYTES: Final = 3 << 18
"""Bytes per step: in a thread, each call blocks the event loop for its whole duration."""
_PIECE_CHARACTERS: Final = PIECE_BYTES // 3 * 4


def decode(text: str, alphabet: str = _ALPHABET) -> bytes:
    """Decode base64 with these two last characters of its alphabet. Line ends are ignored.

    Raises:
        ValueError: the text is invalid; the message is Go's.
    """
    standard = text if alphabet == _ALPHABET else text.translate(str.maketrans(alphabet + _ALPHABET, _ALPHABET + "**"))
    try:
        return _decoded(standard)
    except ValueError:
        pass
    if "\n" in standard or "\r" in standard:
        try:
            return _decoded(standard.replace("\n", "").replace("\r", ""))
        except ValueError:
            pass
    unpadded = text.rstrip("=\r\n")
    rest = unpadded.lstrip(_ALPHANUMERIC + alphabet + "\r\n")
    wrong = len(unpadded) - len(rest.lstrip("=\r\n"))  # the characters after the padding are wrong, not the padding
    if wrong == len(unpadded):  # no single character is wrong, but their number
        wrong = len(text) // 4 * 4
    raise ValueError(f"illegal base64 data at input byte {wrong}")


def decode_url(text: str, *, is_strict: bool = False) -> bytes:
    """Decode URL-safe base64 whose padding may be missing. Unlike Go, this also accepts "+" and "/".

    Raises:
        ValueError: the text is invalid. Other characters are ignored, unless it `is_strict`.
    """
    standard = text.replace("-", "+").replace("_", "/")
    return binascii.a2b_base64(standard + "=" * (-len(text) % 4), strict_mode=is_strict)


def _decoded(text: str) -> bytes:
    if len(text) <= _PIECE_CHARACTERS:
        return binascii.a2b_base64(text, strict_mode=True)
    pieces: list[bytes] = []
    for start in range(0, len(text), _PIECE_CHARACTERS):
        if pieces and len(pieces[-1]) != PIECE_BYTES:
            raise ValueError("padding in the middle")
        pieces.append(binascii.a2b_base64(text[start : start + _PIECE_CHARACTERS], strict_mode=True))
    return b"".join(pieces)


def encode(data: bytes) -> str:
    """Return bytes as base64."""
    if len(data) <= PIECE_BYTES:
        return binascii.b2a_base64(data, newline=False).decode()
    starts = range(0, len(data), PIECE_BYTES)
    return b"".join([base64.b64encode(data[start : start + PIECE_BYTES]) for start in starts]).decode()
