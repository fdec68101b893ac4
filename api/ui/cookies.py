"""The cookies of one request and its response.

All are `HttpOnly`, `SameSite=Lax` and limited to /ui, so neither scripts nor the API see them. Records are encrypted with
AES-256-GCM under the cluster's cookie key: nonce (12 bytes), then ciphertext and tag of the expiry and the record. The
cookie's name is the associated data.

Browsers send a host's cookies to all its ports. The names of records end in a fingerprint of the key, so that two clusters
behind two ports of `localhost` do not replace each other's sessions.
"""

import base64
import hashlib
import os
import re
import time
from collections.abc import Mapping
from typing import Final, TypeVar

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Raw, Struct
from starlette.responses import Response

from conclave.sdk.errors import TooLarge

VALUE_CHARACTERS_MAX: Final = 4000
"""Browsers silently drop a cookie above 4,096 bytes."""

_NONCE_BYTES: Final = 12
_PREFIX: Final = "conclave-"

S = TypeVar("S", bound=Struct)


class Cookies:
    """Reads the cookies of a request, and collects changes for the response.

    Args:
        received: the request's cookies.
        key: `HttpRules.cookie_key`; without one, there are no records.
        is_secure: whether the browser uses HTTPS.
    """

    def __init__(self, received: Mapping[str, str], key: bytes, *, is_secure: bool) -> None:
        self._received = received
        self._cipher = AESGCM(key) if key else None
        self._suffix = "-" + hashlib.sha256(key).hexdigest()[:8]
        self.is_secure = is_secure
        self._changes: dict[str, str | None] = {}
        self._lifetimes_seconds: dict[str, int] = {}

    def get_text(self, name: str) -> str:
        """Return a cookie that is not encrypted; empty if there is none."""
        return self._changes.get(_PREFIX + name, self._received.get(_PREFIX + name)) or ""

    def set_text(self, name: str, value: str, *, kept_seconds: int = 0) -> None:
        """Store text until the browser closes, or else for a time."""
        self._changes[_PREFIX + name] = value
        if kept_seconds:
            self._lifetimes_seconds[_PREFIX + name] = kept_seconds

    def get(self, name: str, as_type: type[S]) -> S | None:
        """Return a record; None if it is missing, expired, changed, or from another cluster."""
        text = self.get_text(name + self._suffix)
        if not text or self._cipher is None:
            return None
        try:
            data = base64.urlsafe_b64decode(text + "==")
            plaintext = self._cipher.decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], name.encode())
            expires_seconds, record = msgspec.msgpack.decode(plaintext, type=tuple[float, Raw])
            return msgspec.msgpack.decode(record, type=as_type) if time.time() < expires_seconds else None
        except (ValueError, InvalidTag):  # msgspec's and Base64's errors are ValueErrors
            return None

    def set(self, name: str, record: Struct, seconds_max: float) -> None:
        """Store a record until the browser closes, but at most for this time. A sealed node stores nothing.

        Raises:
            TooLarge: it does not fit into a cookie.
        """
        if self._cipher is None:
            return
        nonce, plaintext = os.urandom(_NONCE_BYTES), msgspec.msgpack.encode((time.time() + seconds_max, record))
        text = base64.urlsafe_b64encode(nonce + self._cipher.encrypt(nonce, plaintext, name.encode())).rstrip(b"=")
        if len(text) > VALUE_CHARACTERS_MAX:
            raise TooLarge(f"the {name} is too large for a cookie of {VALUE_CHARACTERS_MAX} characters")
        self.set_text(name + self._suffix, text.decode())

    def delete(self, name: str) -> None:
        """Remove a record. A sealed node does not know its fingerprint, and removes the records of all clusters."""
        if self._cipher is None:
            names = re.compile(rf"{_PREFIX}{re.escape(name)}-[0-9a-f]{{8}}")
            self._changes.update(dict.fromkeys(filter(names.fullmatch, self._received)))
        elif self.get_text(name + self._suffix):
            self._changes[_PREFIX + name + self._suffix] = None

    def add_to(self, response: Response) -> None:
        """Add the changes to a response."""
        for name, value in self._changes.items():
            max_age = 0 if value is None else self._lifetimes_seconds.get(name)
            response.set_cookie(name, value or "", max_age, path="/ui", secure=self.is_secure, httponly=True)
