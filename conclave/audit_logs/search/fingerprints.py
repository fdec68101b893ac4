"""Fingerprints: short digests of the keys and values in the data of an audit record. Pure.

`system/access/exposure/` asks whether a secret still has the values that somebody has read, and whether a write had a field
that sets a credential. The audit log has the keys of that data, and hashes of its values. A search's result (a `Row` of
`query.py`) keeps only their fingerprints. The caller compares these with the fingerprints of today's data, in the form that
the log would give it.
"""

import hashlib
import re
from collections.abc import Iterator
from typing import Final

from msgspec import json

KEY: Final = "key "
"""Starts the fingerprint of a key, so that it differs from that of a value with the same text."""
FINGERPRINTS_MAX: Final = 256
"""The limit for one row. A row that would have more gets none, which means that its data is unknown."""
SETTINGS: Final = re.compile(r"/(?:config|users|certs|mfa/method)(?:/|$)")
"""Occurs in the path of each write that can set a credential. The keys of the write's data tell whether it has set one."""


def logged_in(line: bytes) -> tuple[str, ...]:
    """Return the fingerprints of the data logged in a line of an audit file; none if the record lacks that data.

    For a read, that is the data of the response. For any other operation, it is the data of the request.
    """
    try:
        record = json.decode(line[line.find(b"{") :])
        request = record["request"]
        response = record.get("response", {}).get("data")
        data = response if request["operation"] == "read" else request.get("data")
        # kv version 2 nests the secret in a further "data". Its responses have a `created_time`: that of a read within
        # "metadata", and that of a write at the top.
        is_kv_v2 = response and "created_time" in response.get("metadata", response) and "/data/" in request["path"]
        if is_kv_v2:
            data = data["data"]
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        return ()
    found = set(fingerprints(data))
    return tuple(found) if len(found) <= FINGERPRINTS_MAX else ()


def fingerprints(data: object) -> Iterator[str]:
    """Yield a fingerprint for each key, string, number and boolean in a JSON value, at any depth."""
    waiting = [data]
    while waiting:
        value = waiting.pop()
        if isinstance(value, dict):
            yield from (KEY + _digest(key) for key in value)
            waiting += value.values()
        elif isinstance(value, list):
            waiting += value
        elif value is not None:
            yield _digest(str(value))


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:16]
