"""Template functions for Base64, base32 and hashes: `OWN` has those of consul-template, and `SPRIG` those of Sprig.

Decoded bytes need not be text, so a template can write a keystore. `text_of` carries any bytes in a string, and `bytes_of`
gets them back.
"""

import base64
import hashlib
import hmac
from collections.abc import Callable
from typing import Final

lazy import bcrypt

from conclave.agent.templates.functions.tables import Function, Table, of_text, of_two_strings
from conclave.formats.gotemplate.values import bytes_of, text_of

_FROM_URL: Final = bytes.maketrans(b"-_", b"+/")


def _encoder(encode: Callable[[bytes], bytes]) -> Function:
    return of_text(lambda text: encode(bytes_of(text)).decode())


def _decoder(decode: Callable[[bytes], bytes]) -> Function:
    return of_text(lambda text: text_of(decode(bytes_of(text).translate(None, delete=b"\r\n"))))


def _hash(name: str) -> Function:
    return of_text(lambda text: hashlib.new(name, bytes_of(text)).hexdigest())


def _bcrypt(password: str) -> str:
    return bcrypt.hashpw(bytes_of(password), bcrypt.gensalt(rounds=10, prefix=b"2a")).decode()


def _htpasswd(user: str, password: str) -> str:
    if ":" in user:
        raise ValueError("a user name cannot contain a colon")
    return f"{user}:{_bcrypt(password)}"


OWN: Final[Table] = {
    "base64Decode": _decoder(lambda data: base64.b64decode(data, validate=True)),
    "base64Encode": _encoder(base64.b64encode),
    "base64URLDecode": _decoder(lambda data: base64.b64decode(data.translate(_FROM_URL), validate=True)),
    "base64URLEncode": _encoder(base64.urlsafe_b64encode),
    # The key is the piped value: `{{ KEY | hmacSHA256Hex MESSAGE }}`.
    "hmacSHA256Hex": of_two_strings(lambda key, message: hmac.digest(bytes_of(key), bytes_of(message), "sha256").hex()),
    "md5sum": _hash("md5"),
    "sha256Hex": _hash("sha256"),
}
SPRIG: Final[Table] = {
    "b32dec": _decoder(base64.b32decode),
    "b32enc": _encoder(base64.b32encode),
    "b64dec": OWN["base64Decode"],
    "b64enc": OWN["base64Encode"],
    "bcrypt": _bcrypt,
    "htpasswd": _htpasswd,
    "sha1sum": _hash("sha1"),
    "sha256sum": _hash("sha256"),
    "sha512sum": _hash("sha512"),
}
