"""Validates the JSON text of a request once, on arrival: a single complete object, UTF-8, within limits.

Policies, the audit log and the handler then all interpret an accepted body in the same way. So anything but white space after
the object is rejected, as are bytes that are not UTF-8, and half surrogate pairs. A real server accepts these, and silently
changes or drops a part of a secret.

A body is handled in three stages:

1. `ValueCount` counts its values, because their number determines the time and memory for decoding. A large body is counted
   while it arrives.
2. `check_body` detects malformed text by one pass of msgspec's parser, at gigabytes per second, without decoding.
3. `decode_object` decodes the body later, with the same errors.

The messages are those of Go's JSON parser where clients may match them. Source: RFC 8259; messages measured on a real server.
"""

import json
from array import array
from itertools import accumulate
from typing import Any, Final

import msgspec

from conclave.sdk.errors import InvalidRequest

VALUES_MAX: Final = 110_000
"""Limit of values in a body, at any depth: a group has up to 100,000 members. Decoding this many
takes up to 40 ms, during which all other requests wait."""
DEPTH_MAX: Final = 128
"""Limit of nested lists and objects, because decoders are recursive; real bodies stay far below it."""
FOREIGN_DEPTH_MAX: Final = 1000
"""The same for JSON that is no request's body. Vault's own limit is lower."""
DIGITS_MAX: Final = 3_000_000
"""Limit of digits outside strings, because the time to decode a number grows with the square of its length."""
COUNTED_BYTES_MIN: Final = 64 * 1024
"""Smaller bodies cannot contain too many values."""

_QUOTES_MAX: Final = 4 * (VALUES_MAX + 1)
"""Limit of quotation marks. Valid text has at most four for each value: two for its key, and two for a string. Malformed text
can have any number, without the commas or brackets by which values are counted."""
_SYNTAX: Final = msgspec.json.Decoder(msgspec.Raw)
"""Checks the syntax, and builds no values."""
_PLAIN: Final = msgspec.json.Decoder()
_SPACE: Final = b" \t\r\n"
_BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
"""Brackets as signed bytes: +1 or -1 level."""
_NO_BRACKETS: Final = bytes(set(range(256)) - set(b"[{]}"))
_GO_TYPES: Final = {"[": "array", '"': "string", "t": "bool", "f": "bool", "n": "null"}


class ValueCount:
    """Counts the values of a JSON text that arrives in pieces, and its depth.

    It does not parse. It removes the strings, which leaves the *structure*: `{"a":[1,"b,c"]}` becomes `{:[1,]}`. There, each
    opening bracket and each comma counts as one value.
    """

    __slots__ = ("_depth", "_digits", "_escape", "_is_in_string", "_quotes", "_values")

    def __init__(self) -> None:
        self._values = 0
        self._digits = 0
        self._quotes = 0
        self._depth = 0
        self._is_in_string = False
        self._escape = b""  # the backslash at the end of the last piece, if it escapes the next piece's first byte

    def take(self, piece: bytes) -> None:
        """Examine the next piece.

        Raises:
            InvalidRequest: the text has too many values or digits, or is nested too deeply.
        """
        structure = self._without_strings(self._escape + piece)
        opened = structure.count(b"[") + structure.count(b"{")
        self._values += opened + structure.count(b",")
        closed = structure.count(b"]") + structure.count(b"}")
        # Closing brackets without an opening one count as no values. They need a limit, too, because `_deepest` visits each.
        unmatched = closed - opened - self._depth
        if self._values > VALUES_MAX or unmatched > VALUES_MAX:
            raise _too_many()
        self._digits += len(structure) - len(structure.translate(None, b"0123456789"))
        if self._digits > DIGITS_MAX:
            raise InvalidRequest(
                f"the numbers in a request may have {DIGITS_MAX} digits together; send them as strings"
            )
        if opened or closed:
            if _deepest(structure) + self._depth > DEPTH_MAX:
                raise _too_deep()
            self._depth += opened - closed

    def _without_strings(self, text: bytes) -> bytes:
        """Return the structure of a piece, and remember whether the piece ends within a string or an escape.

        Once escaped backslashes and quotes are removed, each quote starts or ends a string. So the parts between the quotes
        are outside and inside a string in turn. An odd number of backslashes at the end escapes the next piece's first byte.
        """
        self._escape = b""
        if b"\\" in text:
            if (len(text) - len(text.rstrip(b"\\"))) % 2:
                self._escape = b"\\"
                text = text[:-1]
            text = text.replace(rb"\\", b"").replace(rb"\"", b"")
        parts = text.split(b'"', _QUOTES_MAX + 1)
        self._quotes += len(parts) - 1
        if self._quotes > _QUOTES_MAX:
            raise _too_many()
        structure = b"".join(parts[1::2] if self._is_in_string else parts[::2])
        if len(parts) % 2 == 0:  # The piece has an odd number of quotes.
            self._is_in_string = not self._is_in_string
        return structure


def is_too_deep(text: bytes, depth_max: int = FOREIGN_DEPTH_MAX) -> bool:
    """Tell whether JSON text that is no request's body has more than `depth_max` levels.

    Decoders accept 20,000 levels and more. Even `str` of such a value can take a second.
    """
    if not _may_be_too_deep(text, depth_max):
        return False
    # As in `ValueCount`: without escaped backslashes and quotes, the parts between quotes are outside and inside a string
    # in turn.
    outside_strings = text.replace(rb"\\", b"").replace(rb"\"", b"").split(b'"')[::2]
    return _deepest(b"".join(outside_strings)) > depth_max


def _deepest(structure: bytes) -> int:
    # The running sum of the brackets is the depth: `{:[1,]}` gives the steps +1, +1, -1, -1, and so the maximum 2.
    return max(accumulate(array("b", structure.translate(_STEPS, _NO_BRACKETS)), initial=0))


def check_body(body: bytes, *, is_counted: bool = False) -> bytes:
    """Return the JSON object in a request's body as text; empty if there is none.

    Args:
        body: as received; a leading byte-order mark is ignored, `null` means no body.
        is_counted: whether its values were counted on arrival.

    Raises:
        InvalidRequest: it is not a single JSON object, or exceeds a limit.
    """
    text = body.removeprefix(_BYTE_ORDER_MARK)
    if not text:
        return b""
    if not is_counted and (len(text) > COUNTED_BYTES_MIN or _may_be_too_deep(text)):
        ValueCount().take(text)
    try:
        value = _SYNTAX.decode(text)
        if not text.isascii():
            text.decode()  # The check of the syntax does not notice bytes that are not UTF-8.
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        if not text.strip(_SPACE):
            return b""
        raise _no_json(text, error) from None
    if text[:1] == b"{" and text[-1:] == b"}":
        return text
    text = bytes(value)  # without surrounding white space
    if text == b"null":
        return b""
    if text[:1] != b"{":
        raise no_object(text)
    return text


def decode_object(body: bytes) -> dict[str, Any]:
    """Return a body's fields as plain values; empty for an empty body.

    Raises:
        InvalidRequest: it is not a JSON object, or nested too deeply.
    """
    value = decode_json(_PLAIN, body)
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise no_object(body)
    return value


def decode_json(decoder: msgspec.json.Decoder[Any], text: bytes) -> Any:
    """Decode JSON within the depth limit; None for white space or `null`, which some clients send instead of no body."""
    if text.strip(_SPACE) in (b"", b"null"):
        return None
    if len(text) <= COUNTED_BYTES_MIN and _may_be_too_deep(text):
        ValueCount().take(text)  # larger ones were counted on arrival
    try:
        return decoder.decode(text)
    except msgspec.ValidationError:
        raise no_object(text) from None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise _no_json(text, error) from None


def _may_be_too_deep(text: bytes, depth_max: int = DEPTH_MAX) -> bool:
    """Whether JSON text has more opening brackets than `depth_max`."""
    return len(text) > depth_max and len(text) - len(text.replace(b"[", b"").replace(b"{", b"")) > depth_max


def _too_many() -> InvalidRequest:
    return InvalidRequest(
        f"refused JSON input due to high complexity: a request may have {VALUES_MAX} values; send several"
    )


def _too_deep() -> InvalidRequest:
    """Return the rejection of JSON that is nested too deeply."""
    return InvalidRequest(f"failed to decode JSON input: exceeded max depth of {DEPTH_MAX}")


def no_object(text: bytes) -> InvalidRequest:
    """Return the rejection of JSON that is not an object."""
    kind = _GO_TYPES.get(text.lstrip(_SPACE)[:1].decode("ascii", "replace"), "number")
    return InvalidRequest(
        f"failed to decode JSON input: json: cannot unmarshal {kind} into Go value of type map[string]interface {{}}"
    )


def _no_json(text: bytes, error: Exception) -> InvalidRequest:
    """Return the rejection of invalid JSON, with the position; in Go's words if the text is small enough to parse again."""
    if isinstance(error, RecursionError):
        return _too_deep()
    try:
        as_text = text.decode()
    except UnicodeDecodeError as wrong:
        if text[:2] in (b"\xff\xfe", b"\xfe\xff"):
            return InvalidRequest("failed to decode JSON input: it is UTF-16, not UTF-8")
        return InvalidRequest(f"failed to decode JSON input: byte {wrong.start + 1} is not UTF-8")
    problem = str(error)
    if len(text) <= COUNTED_BYTES_MIN:
        problem = _go_error(as_text) or problem
    return InvalidRequest(f"failed to decode JSON input: {problem}")


def _go_error(text: str) -> str:
    """Translate an error of Python's JSON parser into Go's words, as far as possible."""
    try:
        json.loads(text, parse_constant=_reject_constant)
    except json.JSONDecodeError as error:
        return _in_go_words(text, error)
    except ValueError as error:
        return str(error)
    return "half a surrogate pair in a string"  # the only other invalid input that Python accepts


def _reject_constant(literal: str) -> None:
    raise ValueError(f"invalid character {literal[0]!r} looking for beginning of value")


def _in_go_words(text: str, error: json.JSONDecodeError) -> str:
    position = error.pos
    while position < len(text) and text[position] in " \t\r\n":
        position += 1
    if position >= len(text) or error.msg.startswith("Unterminated string"):
        return "unexpected EOF"
    found = f"invalid character {_quoted(text[position])}"
    if error.msg == "Extra data":
        return f"{found} after top-level value"
    if error.msg == "Expecting ':' delimiter":
        return f"{found} after object key"
    if error.msg == "Expecting ',' delimiter":
        return f"{found} after {'array element' if _is_in_array(text, position) else 'object key:value pair'}"
    if error.msg.startswith("Expecting property name") and position > 1:
        return f"{found} looking for beginning of object key string"
    if error.msg.startswith("Invalid control character"):
        return f"{found} in string literal"
    return f"{found} looking for beginning of value"


def _quoted(character: str) -> str:
    if character == "'":
        return "'\\''"
    return f"'{character}'" if character.isprintable() else repr(character)


def _is_in_array(text: str, position: int) -> bool:
    open_brackets: list[int] = []
    structure = ValueCount()._without_strings(text[:position].encode())  # noqa: SLF001  (of this file)
    for bracket in structure.translate(None, _NO_BRACKETS):
        if bracket in b"[{":
            open_brackets.append(bracket)
        elif open_brackets:
            open_brackets.pop()
    return bool(open_brackets) and open_brackets[-1] == ord("[")
