"""The cookies of one request to the web interface, and of its response.

A cookie holds either plain text, or a *record*: an encrypted Struct, such as the session. All are `HttpOnly`, `SameSite=Lax`
and limited to /ui, so neither scripts nor the API see them.

The keys come from the barrier's keyring, so a sealed node has none. Some rotations of the keyring start a new *epoch*
(`storage/barrier/keyring.py`), and each epoch has its own cookie key. The newest one encrypts. Older ones still decrypt,
until a full rotation drops them.

A record is encrypted together with its expiry, by AES-256-GCM, with the record's name as associated data. The cookie's
value is

    EPOCH.BASE64(nonce of 12 bytes, ciphertext, tag)

If the keyring has no epoch yet, the epoch's id and the dot are left out.

Browsers send a host's cookies to all its ports. The names of records end in a fingerprint of the cluster, so that two
clusters behind two ports of `localhost` do not replace each other's sessions.
"""

import base64
import os
import re
import time
from collections.abc import Callable, Mapping
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Raw, Struct
from starlette.responses import Response

from conclave.formats.base64_text import decode_url
from conclave.sdk.errors import TooLarge
from conclave.storage.barrier.derived_keys import CookieKeys

VALUE_CHARACTERS_MAX: Final = 4000
"""Browsers silently drop a cookie above 4,096 bytes."""

_NONCE_BYTES: Final = 12
_PREFIX: Final = "conclave-"


class Cookies:
    """Reads the cookies of a request, and collects changes for the response.

    Args:
        received: the request's cookies.
        keys: returns `HttpRules.cookie_keys`, which may change during a request; without them, there are no records.
        is_secure: whether the browser uses HTTPS.
    """

    def __init__(self, received: Mapping[str, str], keys: Callable[[], CookieKeys | None], *, is_secure: bool) -> None:
        self._received = received
        self._present_keys = keys
        self._first_keys = keys()  # as they were when the request began; None on a sealed node
        self._suffix = "-" + (self._first_keys.fingerprint if self._first_keys else "")
        self.is_secure = is_secure
        self._changes: dict[str, str | None] = {}  # None deletes a cookie.
        self._lifetimes_seconds: dict[str, int] = {}

    @property
    def keys(self) -> CookieKeys | None:
        """The node's present keys; None if it was sealed when the request began.

        If it was sealed only during the request, these are the keys from the request's beginning.
        """
        if self._first_keys is None:
            return None
        return self._present_keys() or self._first_keys

    @property
    def has_unknown_epoch(self) -> bool:
        """Whether a cookie names an epoch that this node lacks. The node that set it may have applied a newer keyring."""
        keys = self.keys
        if keys is None:
            return False
        for name, text in self._received.items():
            if name.endswith(self._suffix):  # It is a record of this cluster.
                epoch, _, _ = text.rpartition(".")
                if epoch not in keys.by_epoch:
                    return True
        return False

    def get_text(self, name: str) -> str:
        """Return a cookie that is not encrypted; empty if there is none."""
        return self._changes.get(_PREFIX + name, self._received.get(_PREFIX + name)) or ""

    def set_text(self, name: str, value: str, *, kept_seconds: int = 0) -> None:
        """Store text for `kept_seconds`; with 0, until the browser closes."""
        self._changes[_PREFIX + name] = value
        if kept_seconds:
            self._lifetimes_seconds[_PREFIX + name] = kept_seconds

    def get[S: Struct](self, name: str, as_type: type[S]) -> S | None:
        """Return a record; None if it is missing, expired, changed, from another cluster, or its key was dropped."""
        return self.decrypt(name, self.get_text(name + self._suffix), as_type)

    def decrypt[S: Struct](self, name: str, encrypted: str, as_type: type[S]) -> S | None:
        """Return a record from `encrypt`, or None like `get`."""
        epoch, _, text = encrypted.rpartition(".")
        if not text:
            return None
        keys = self.keys
        if keys is None:
            return None
        key = keys.by_epoch.get(epoch)
        if key is None:
            return None
        try:
            data = decode_url(text)
            plaintext = AESGCM(key).decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], name.encode())
            expires_seconds, record = msgspec.msgpack.decode(plaintext, type=tuple[float, Raw])
            return msgspec.msgpack.decode(record, type=as_type) if time.time() < expires_seconds else None
        except ValueError, InvalidTag:  # msgspec's and Base64's errors are ValueErrors
            return None

    def set(self, name: str, record: Struct, seconds_max: float) -> None:
        """Store a record until the browser closes, but at most for this time. A sealed node stores nothing.

        Raises:
            TooLarge: it does not fit into a cookie.
        """
        text = self.encrypt(name, record, seconds_max)
        if len(text) > VALUE_CHARACTERS_MAX:
            raise TooLarge(f"the {name} is too large for a cookie of {VALUE_CHARACTERS_MAX} characters")
        if text:
            self.set_text(name + self._suffix, text)

    def encrypt(self, name: str, record: Struct, seconds_max: float) -> str:
        """Return a record as text for a cookie or a hidden field; empty on a sealed node."""
        if (keys := self.keys) is None:
            return ""
        nonce = os.urandom(_NONCE_BYTES)
        plaintext = msgspec.msgpack.encode((time.time() + seconds_max, record))
        data = nonce + AESGCM(keys.newest).encrypt(nonce, plaintext, name.encode())
        text = base64.urlsafe_b64encode(data, padded=False).decode()
        return f"{keys.epoch}.{text}" if keys.epoch else text

    def delete(self, name: str) -> None:
        """Remove a record. A sealed node does not know its fingerprint, and removes the records of all clusters."""
        if self._first_keys is None:
            names = re.compile(rf"{_PREFIX}{re.escape(name)}-[0-9a-f]{{8}}")
            for received_name in filter(names.fullmatch, self._received):
                self._changes[received_name] = None
        elif self.get_text(name + self._suffix):
            self._changes[_PREFIX + name + self._suffix] = None

    def add_to(self, response: Response) -> None:
        """Add the changes to a response."""
        for name, value in self._changes.items():
            max_age = 0 if value is None else self._lifetimes_seconds.get(name)
            response.set_cookie(name, value or "", max_age, path="/ui", secure=self.is_secure, httponly=True)
