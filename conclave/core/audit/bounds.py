"""Limits the size of the audit record of a *stranger*: a client without a token that it may use. Pure.

Anybody can send such a request, and a full audit disk stops the node. A record has a hash in place of each string of the
body. So without a limit, every four bytes `"a",` in a list would become 80 bytes on the disk.

The limit applies after hashing, when a long string takes no more room than a short one. So a long credential of a login keeps
its hash, and can be verified. `records.py` calls these functions.
"""

from typing import Any, Final

from msgspec.json import encode

from conclave.formats.text import shortened
from conclave.sdk.fields.bodies import FIELDS_BYTES_MAX

DATA_BYTES_MAX: Final = 8 << 10
"""The limit for the hashed fields of a request or response, as JSON: about a hundred values."""
VALUES_MAX: Final = 512
"""A body that may have more values is not even decoded."""
TEXT_CHARACTERS_MAX: Final = 512
"""The limit for one text, such as a path, an error, a warning or a header's value."""
TEXTS_MAX: Final = 4
"""The most warnings in a record, and the most values of one header."""
OMITTED: Final = "omitted_bytes"
"""The field of a record's data that says how many bytes were left out."""


def is_too_large(body: bytes) -> bool:
    """Tell whether only the size of a body is recorded."""
    # In JSON, each member of a list or object follows a comma or an opening bracket. Counting those bytes gives an upper
    # bound for the number of values, without decoding the body.
    return len(body) > FIELDS_BYTES_MAX or sum(map(body.count, b",[{")) > VALUES_MAX


def cut(text: str | None) -> str | None:
    return text and shortened(text, TEXT_CHARACTERS_MAX)


def first_texts(texts: list[str]) -> list[str]:
    return [shortened(each, TEXT_CHARACTERS_MAX) for each in texts[:TEXTS_MAX]]


def fitting(data: Any) -> Any:
    """Return hashed data within `DATA_BYTES_MAX`: the smallest fields that fit, and the size of the others as `OMITTED`."""
    if (size := len(encode(data))) <= DATA_BYTES_MAX:
        return data
    if not isinstance(data, dict):
        return {OMITTED: size}
    kept = {}
    used = 0
    smallest_first = sorted((len(encode((key, value))), key) for key, value in data.items())
    for length, key in smallest_first:
        if used + length <= DATA_BYTES_MAX:
            kept[key] = data[key]
            used = used + length
    return kept | {OMITTED: size - used}
