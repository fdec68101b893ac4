"""Base64 as decoded by Go (RFC 4648, strict, except for line ends), with Go's error message.

A call of `binascii` holds the GIL, so it blocks the event loop even from another thread. So large values are converted in
pieces.
"""

import base64
import binascii
from typing import Final

_ALPHANUMERIC: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"
_ALPHABET: Final = "+/"  # the last two characters of the standard alphabet; only these differ between alphabets
PIECE_BYTES: Final = 3 << 18
"""Bytes per piece. It is a multiple of 3, so that only the last piece has padding."""
_PIECE_CHARACTERS: Final = PIECE_BYTES // 3 * 4


def decode(text: str, alphabet: str = _ALPHABET) -> bytes:
    """Decode base64 with these two last characters of its alphabet. Line ends are ignored.

    Raises:
        ValueError: the text is invalid; the message is Go's.
    """
    standard = text
    if alphabet != _ALPHABET:
        # The alphabet's own two characters become "+" and "/". A "+" or "/" in the text is invalid, so it becomes "*".
        standard = text.translate(str.maketrans(alphabet + _ALPHABET, _ALPHABET + "**"))
    try:
        return _decoded(standard)
    except ValueError:
        pass
    if "\n" in standard or "\r" in standard:
        try:
            return _decoded(standard.replace("\n", "").replace("\r", ""))
        except ValueError:
            pass
    raise ValueError(f"illegal base64 data at input byte {_error_position(text, alphabet)}")


def _error_position(text: str, alphabet: str) -> int:
    # For example: 2 in "YW*j", 4 in "YQ==YQ==", and 4 in "YWJjY", where the incomplete group of four begins.
    unpadded = text.rstrip("=\r\n")
    rest = unpadded.lstrip(_ALPHANUMERIC + alphabet + "\r\n")
    wrong = len(unpadded) - len(rest.lstrip("=\r\n"))  # the characters after the padding are wrong, not the padding
    if wrong == len(unpadded):  # no single character is wrong, but their number
        wrong = len(text) // 4 * 4
    return wrong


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
