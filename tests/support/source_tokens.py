"""Tokens as the source of an import writes them."""

import base64
import json

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from conclave.core.tokens.imported import BatchKeys
from tests.support.bare_views import SECOND, at
from tests.support.vault_snapshots import varint

KEY = b"k" * 32
KEYS = BatchKeys([(1, b"1" * 32), (2, b"2" * 32), (2, KEY)], imported_ns=at(0), expires_ns=at(1000))


def text_of(content):
    return base64.urlsafe_b64encode(content).rstrip(b"=").decode()


def message(fields):
    """Return a protobuf message. A value is an integer, bytes, or a list of those."""
    return b"".join(
        varint(number << 3) + varint(value)
        if isinstance(value, int)
        else varint(number << 3 | 2) + varint(len(value)) + value
        for number, values in fields.items()
        for value in (values if isinstance(values, list) else [values])
    )


def long_form(token, signature=bytes(32), rest=b""):
    return "hvs." + text_of(message({1: 1, 2: signature, 3: message({1: token.encode(), 2: 7})}) + rest)


def jwt_form(token, kind="wrapping"):
    claims = json.dumps({"type": kind, "jti": token}).encode()
    return f"eyJhbGciOiJFUzUxMiJ9.{text_of(claims)}.{text_of(bytes(132))}"


def batch_form(changes=(), header=b"\0\0\0\x02\x02", key=KEY):
    """Return a batch token that is 60 seconds old and lasts for 100. The header has its key term and version."""
    fields = {4: b"a", 5: b"auth/token/create", 9: at(-60) // SECOND, 10: 100 * SECOND, 16: b"root", 18: 2}
    nonce = bytes(range(12))
    return "hvb." + text_of(header + nonce + AESGCM(key).encrypt(nonce, message(fields | dict(changes)), None))
