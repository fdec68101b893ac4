"""The values of secrets as text that people read and type, and their comparison. Pure.

A secret is a JSON object, and an edit must not alter the values that the person has left alone. So numbers keep their digits
(`Number`), and a value that an HTML form would alter is edited as JSON.
"""

import json
import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from conclave.formats.text import clean_value, plain_lines, without_last_commas
from conclave.sdk.body_check import DEPTH_MAX, is_too_deep
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.bodies import canonical_json
from conclave.ui.client import Number, encode_json
from conclave.ui.filters import pretty_json

UNKNOWN: Final = sentinel("UNKNOWN")
"""In place of a value that the token may not read."""

DAMAGED: Final = "this form is damaged; reload the page"

_ALTERED_BY_FORMS: Final = re.compile(r"[\r\0]")  # Browsers normalise line breaks, and replace NUL.
_TOO_DEEP: Final = "this JSON is nested too deeply"
_TYPOGRAPHIC_QUOTES: Final = re.compile(r"[\u2018-\u201f«»]")
_TYPES: Final = {bool: "boolean", int: "number", Number: "number", list: "list", dict: "object", type(None): "null"}


class Changes(NamedTuple):
    """The keys in which two states of a secret differ."""

    added: list[str]
    changed: list[str]
    removed: list[str]


def changes_between(before: Mapping[str, object], after: Mapping[str, object]) -> Changes:
    """Compare two states of a secret. Each has a keyed hash in place of each value: see `fingerprint` in `draft.py`."""
    return Changes(
        added=[key for key in after if key not in before],
        changed=[key for key in after if key in before and before[key] != after[key]],
        removed=[key for key in before if key not in after],
    )


class ComparedKey(NamedTuple):
    """One row in the comparison of two secrets or versions."""

    key: str
    field: str  # the key as `key_field` encodes it
    change: str  # a field of `Changes`, "equal", or "unknown" if one of the values is `UNKNOWN`


def compared_keys(left: Mapping[str, Any], right: Mapping[str, Any]) -> list[ComparedKey]:
    """Return the sorted keys of two secrets or versions."""

    def change(key: str) -> str:
        if key not in left:
            return "added"
        if key not in right:
            return "removed"
        if UNKNOWN in (left[key], right[key]):
            return "unknown"
        return "equal" if canonical(left[key]) == canonical(right[key]) else "changed"

    return [ComparedKey(key, key_field(key), change(key)) for key in sorted({*left, *right})]


def canonical(value: Any) -> bytes:
    """Return a value as it is stored. Python's own comparison would not tell `true` from 1, or 1.0 from 1.00."""
    return b"" if value is UNKNOWN else canonical_json(encode_json(value))


def type_of(value: Any) -> str:
    """Return the name of a value's type in JSON; empty for text."""
    return _TYPES.get(type(value), "")


def plain_text(value: Any) -> str:
    """Return a value to reveal or copy: text as it is, anything else as JSON."""
    return value if isinstance(value, str) else pretty_json(value)


def needs_json(value: Any) -> bool:
    """Whether a value is edited as JSON: it is not text, or has characters that a text field would alter."""
    if value is UNKNOWN:
        return False
    if not isinstance(value, str):
        return True
    return bool(_ALTERED_BY_FORMS.search(value))


def editable_text(value: Any) -> str:
    return pretty_json(value) if needs_json(value) else str(value)


def parse_typed_json(typed: str) -> Any:
    """Return the value of JSON that a person has typed or pasted; numbers keep their digits.

    Raises:
        ValueError: with the line and the cause, but no value.
    """
    text = plain_lines(typed)
    cleaned = clean_value(text)
    leading_lines = text[: text.find(cleaned)].count("\n")
    text = "\n" * leading_lines + cleaned  # An error must have the number of the line as it was typed.
    try:
        value = json.loads(
            without_last_commas(text), parse_float=Number, parse_constant=_no_constant, object_pairs_hook=_unique
        )
        if is_too_deep(text.encode(), DEPTH_MAX):
            raise ValueError(_TOO_DEEP)
        canonical(value)  # Only for its errors: the value must be one that can be stored.
    except json.JSONDecodeError as error:
        raise ValueError(f"line {error.lineno} is not valid JSON: {_cause(error)}") from None
    except UnicodeEncodeError:
        raise ValueError("a \\u escape in this JSON is only half of a character") from None
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    except InvalidRequest:
        raise ValueError("a number in this JSON is too long") from None
    return value


def _cause(error: json.JSONDecodeError) -> str:
    """Describe a syntax error. Pasted text often has typographic quotes or invisible characters, so these are named."""
    found = error.doc[error.pos : error.pos + 1]  # empty at the end of the text
    # A typographic quote at the end of a string does not close it. The parser then fails at another place, with one of these
    # messages, so the whole line is searched.
    may_be_unclosed = error.msg.startswith(("Invalid control", "Unterminated", "Expecting ','", "Expecting ':'"))
    line = error.doc.split("\n", error.lineno)[error.lineno - 1]
    if _TYPOGRAPHIC_QUOTES.search(line if may_be_unclosed else found):
        return 'it has typographic quotes; use straight ones (")'
    if found and not found.isascii() and not clean_value(found):
        return f"column {error.colno} has an invisible character or a special space (U+{ord(found):04X})"
    message = error.msg.removesuffix(" at")  # as in "Invalid control character at"
    return f"{message[0].lower()}{message[1:]} at column {error.colno}"


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"JSON has no {name}; put it in quotes")


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in pairs:
        if key in found:
            raise ValueError(f"the key {json.dumps(key)} occurs twice")
        found[key] = value
    return found


def patch_between(before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, Any]:
    """Return the merge patch (RFC 7396) from one state to another. A null in `after` becomes a removal."""
    patch: dict[str, Any] = {key: None for key in before if key not in after}
    for key, value in after.items():
        old = before.get(key, UNKNOWN)  # `UNKNOWN` differs from every real value, so a new key is in the patch.
        if canonical(value) != canonical(old):
            patch[key] = patch_between(old, value) if isinstance(old, dict) and isinstance(value, dict) else value
    return patch


def key_field(key: str) -> str:
    """Encode a secret's key as JSON, for a hidden field of a form. A browser would alter line breaks in the plain key."""
    return json.dumps(key)


def key_in(field: str) -> str:
    """Undo `key_field`."""
    try:
        return msgspec.json.decode(field, type=str)
    except msgspec.DecodeError:
        raise InvalidRequest(DAMAGED) from None
