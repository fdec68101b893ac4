"""Reads a public key in any usual form: binary, Base64 of that, or armored (RFC 9580, section 6). Pure."""

import base64
import re
from typing import Final

from conclave.formats.text import TextError, decode_text, one_word, plain_lines

NOT_A_KEY: Final = "it is not a PGP public key; use the output of `gpg --export NAME`, binary, Base64 or armored"
SECRET_KEY: Final = "it is a private key; use the output of `gpg --export NAME`"  # noqa: S105  (a message)
SEVERAL_KEYS: Final = "it contains several keys; export exactly one"

_BEGIN: Final = "-----BEGIN PGP "
_ARMOR_HEADER: Final = re.compile(r"^[ \t]*\w+:.*$", re.MULTILINE)
_CHECKSUM: Final = re.compile(r"=[A-Za-z0-9+/]{4}\Z")
_PUBLIC_KEY_TAGS: Final = (b"\x98", b"\x99", b"\x9a", b"\xc6")
_SECRET_KEY_TAGS: Final = (b"\x94", b"\x95", b"\x96", b"\xc5")
"""The first byte of a key's first packet, in the legacy formats and the current one (section 4.2)."""


class PgpError(ValueError):
    """A key cannot be used; the message says why, and contains no part of the key."""


def binary_key(content: bytes) -> bytes:
    """Return the packets of a public key; only the type of the first one is checked.

    Raises:
        PgpError: it is something else.
    """
    packets = content
    for _ in range(2):  # armor may be in Base64 again
        if not packets.startswith(_PUBLIC_KEY_TAGS + _SECRET_KEY_TAGS):
            packets = _decoded(packets)
    if packets.startswith(_SECRET_KEY_TAGS):
        raise PgpError(SECRET_KEY)
    if not packets.startswith(_PUBLIC_KEY_TAGS):
        raise PgpError(NOT_A_KEY)
    return packets


def _decoded(content: bytes) -> bytes:
    """Remove one layer of encoding: armor, or plain Base64."""
    try:
        text = plain_lines(decode_text(content, "the key"))
    except TextError:
        raise PgpError(NOT_A_KEY) from None
    if text.count(_BEGIN) > 1:
        raise PgpError(SEVERAL_KEYS)
    if _BEGIN in text:
        text = _base64_in_armor(text)
    try:
        return base64.b64decode(one_word(text), validate=True)
    except ValueError:
        raise PgpError(NOT_A_KEY) from None


def _base64_in_armor(text: str) -> str:
    # Armor has this form, in which the headers and the checksum are optional:
    #
    #     -----BEGIN PGP PUBLIC KEY BLOCK-----
    #     Comment: a header
    #
    #     mDMEZ…
    #     =njUN
    #     -----END PGP PUBLIC KEY BLOCK-----
    _, _, from_label = text.partition(_BEGIN)
    _label, _, from_body = from_label.partition("-----")
    body, _, _ = from_body.partition("-----")
    without_headers = _ARMOR_HEADER.sub("", body)
    return _CHECKSUM.sub("", one_word(without_headers))
