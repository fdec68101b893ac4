"""Reads the tokens that clients still hold from an imported Vault or OpenBao, which is called the *source*.

An imported service token is stored under the hash of its *id*. Often the client's text is that id, but the source also
issues these forms:

    long     `hvs.` and a protobuf message that contains the token's id
    JWT      a wrapping token, with the id as `jti`
    batch    `hvb.` or `b.`, and a protobuf message that is encrypted with a key of the source's barrier

The first two show the id to their holder, and the source accepts that id alone. So their signatures protect nothing, and are
not checked. Only tokens of the root namespace have these two forms. A batch token has neither an id nor a record, so the
import keeps the source's keys to decrypt it.

The messages are read by hand, so that no request waits for the protobuf library to load.

Source: tokens of real servers.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Struct

from conclave.core.seal.batch_keys import IMPORTED_KEYS
from conclave.formats.base64_text import decode_url
from conclave.formats.durations import NANOSECONDS
from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.cidrs import check_cidrs
from conclave.sdk.names import ROOT

BATCH_KEYS: Final = IMPORTED_KEYS
"""The name of the record with the `BatchKeys`, in the root namespace."""
BATCH_PREFIXES: Final = ("hvb.", "b.")
SHORT_CHARACTERS_MAX: Final = 64
"""Every text of the three forms above is longer than this, and every random id is shorter."""
LONG_CHARACTERS_MAX: Final = 256
JWT_CHARACTERS_MAX: Final = 2048

_LONG_PREFIX: Final = "hvs.CAES"  # with the message's version, 1
_JWT_PREFIX: Final = "eyJ"
_BARRIER_VERSION: Final = b"\x02"
_BATCH_TYPE: Final = 2
_VARINT = 0  # This and `_BYTES` are protobuf's wire types.
_BYTES = 2
_VARINT_BITS_MAX: Final = 70


class BatchKeys(Struct, array_like=True, frozen=True):
    """The keys of the source's barrier, which only open its batch tokens. New fields go last, with defaults."""

    keys: list[tuple[int, bytes]]  # (key term, key); after imports from several sources, a term can occur twice
    imported_ns: int  # tokens that were created after this time are rejected
    expires_ns: int
    ahead_ns: int = 0  # the cluster's time minus the source's, at the import


class BatchToken(Struct, frozen=True):
    """The content of a batch token, in Conclave's terms."""

    policies: list[str]
    path: str
    created_ns: int
    expires_ns: int
    namespace_id: str
    meta: dict[str, str]
    parent_id: str = ""
    display_name: str = ""
    role: str = ""
    entity_id: str = ""
    bound_cidrs: list[str] = []


class _WrappingClaims(Struct):
    type: str
    jti: str


def token_id_in(text: str) -> str:
    """Return the id in a token's text; for most tokens, that is the text without surrounding white space."""
    text = clean_value(text)
    if len(text) <= SHORT_CHARACTERS_MAX:
        return text
    try:
        if text.startswith(_LONG_PREFIX) and len(text) <= LONG_CHARACTERS_MAX:
            # Field 3 of the outer message is an inner message, whose field 1 is the id.
            signed = _Message(_decoded(text.partition(".")[2]))
            return _Message(signed.data(3)).text(1) or text
        if text.startswith(_JWT_PREFIX) and len(text) <= JWT_CHARACTERS_MAX:
            _, payload, _ = text.split(".")
            claims = msgspec.json.decode(_decoded(payload), type=_WrappingClaims)
            return claims.jti if claims.type == "wrapping" else text
    except ValueError, RecursionError:
        return text
    return text


def open_batch(text: str, keys: BatchKeys) -> BatchToken | None:
    """Return the content of a batch token; None unless Conclave accepts it.

    The caller has removed the suffix with the namespace's id from `text`.
    """
    try:
        plaintext = _decrypted(_decoded(text.partition(".")[2]), keys)
        token = None if plaintext is None else _batch_token(_Message(plaintext), keys.ahead_ns)
    except ValueError, InvalidRequest:
        return None
    # A source that still runs must not issue tokens for this cluster, and no real batch token is a root token.
    return None if token is None or token.created_ns > keys.imported_ns or ROOT in token.policies else token


def _decrypted(value: bytes, keys: BatchKeys) -> bytes | None:
    # Several keys may have the token's term, so each of those is tried. None means that no key fits.
    term = int.from_bytes(value[:4])
    version = value[4:5]
    nonce = value[5:17]
    ciphertext = value[17:]
    for each, key in keys.keys:
        if each == term and version == _BARRIER_VERSION:
            try:
                return AESGCM(key).decrypt(nonce, ciphertext, None)
            except InvalidTag:
                continue
    return None


def _batch_token(message: _Message, ahead_ns: int) -> BatchToken | None:
    """Convert the source's message, whose fields are read by their protobuf numbers; None for an unsupported token.

    Field 18 is the token's type, 9 its creation in seconds since 1970, and 10 its lifetime in nanoseconds.
    """
    if message.number(18) != _BATCH_TYPE or not message.number(10):
        return None
    path = message.text(5)
    meta = message.text_map(6)
    created_ns = message.number(9) * NANOSECONDS + ahead_ns
    namespace_id = "" if message.text(16) == ROOT else message.text(16)
    expires_ns = created_ns + message.number(10)
    entity_id = message.text(14)
    internal_meta = message.text_map(19)
    if path.startswith("oidc/provider/") and "client_id" in internal_meta:  # an access token of an OIDC provider
        scope = f"openid {internal_meta.get('scopes', '')}".rstrip()
        meta |= {"client_id": internal_meta["client_id"], "sub": entity_id, "scope": scope}
        return BatchToken([], f"identity/{path}", created_ns, expires_ns, namespace_id, meta)
    # Field 20 is an inline policy, and field 21 turns off the policies of the token's entity. Conclave supports neither.
    if message.data(20) or message.number(21):
        return None
    return BatchToken(
        message.texts(4),
        path,
        created_ns,
        expires_ns,
        namespace_id,
        meta,
        parent_id=token_id_in(message.text(3)),
        display_name=message.text(7),
        role=message.text(12),
        entity_id=entity_id,
        bound_cidrs=check_cidrs(message.texts(15)),
    )


def _decoded(text: str) -> bytes:
    return decode_url(text, is_strict=True)


class _Message:
    """A protobuf message of integers and bytes; an absent field has its zero value. Anything else raises ValueError."""

    __slots__ = ("_data", "_numbers")

    def __init__(self, encoded: bytes) -> None:
        self._numbers: dict[int, int] = {}
        self._data: defaultdict[int, list[bytes]] = defaultdict(list)
        for field, value in _fields(encoded):
            if isinstance(value, int):
                self._numbers[field] = value
            else:
                self._data[field].append(value)

    def number(self, field: int) -> int:
        return self._numbers.get(field, 0)

    def data(self, field: int) -> bytes:
        return (self._data[field] or [b""])[-1]  # If a field occurs more than once, its last value counts.

    def text(self, field: int) -> str:
        return self.data(field).decode()

    def texts(self, field: int) -> list[str]:
        return [each.decode() for each in self._data[field]]

    def text_map(self, field: int) -> dict[str, str]:
        # A map is a repeated message, with the key in field 1 and the value in field 2.
        return {entry.text(1): entry.text(2) for entry in map(_Message, self._data[field])}


def _fields(encoded: bytes) -> Iterator[tuple[int, int | bytes]]:
    # Each field starts with two integers. The first is its tag: the lowest three bits are the wire type, and the others are
    # the field's number. The second is the value of a `_VARINT` field, or the length of the `_BYTES` that follow.
    position = 0
    while position < len(encoded):
        tag, position = _varint(encoded, position)
        number, position = _varint(encoded, position)
        if tag & 7 == _VARINT:
            yield tag >> 3, number
        elif tag & 7 == _BYTES and position + number <= len(encoded):
            yield tag >> 3, encoded[position : position + number]
            position += number
        else:
            raise ValueError("a field is truncated, or of another type")


def _varint(encoded: bytes, position: int) -> tuple[int, int]:
    """Return an integer, and the position after it."""
    # Each byte has seven bits of the integer, lowest first. Its highest bit is set if another byte follows.
    number = 0
    for shift, byte in zip(range(0, _VARINT_BITS_MAX, 7), encoded[position : position + 10], strict=False):
        number |= (byte & 0x7F) << shift
        position += 1
        if not byte & 0x80:
            return number, position
    raise ValueError("an integer is truncated, or too long")
