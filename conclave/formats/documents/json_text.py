"""Values as text: JSON documents, and the short form in table cells.

Pure. The output matches Go's, because scripts compare it: JSON is indented by two spaces, keys of maps are sorted, "<", ">"
and "&" are escaped; numbers keep the server's literal.
"""

import json
from typing import Any, Self


class Literal(float):
    """A number with a fraction or exponent that keeps its original form, so that 1.50 stays 1.50."""

    text: str

    def __new__(cls, text: str) -> Self:
        """Store `text` with its value."""
        number = super().__new__(cls, text)
        number.text = text
        return number


def parse_json(text: str | bytes) -> Any:
    """Parse one JSON document; whole numbers keep all digits, others their original form.

    Raises:
        ValueError: it is not JSON, or a number in it has more digits than Python converts.
    """
    return json.loads(text, parse_float=Literal)


class Fields(dict[str, Any]):
    """An object that is written in the order of its keys, like the fields of a record; other objects are sorted."""


# --- JSON ---


def compact_json(value: Any) -> str:
    """Write one line, as sent to a server."""
    return _json(value, "", colon=":", step="")


def pretty_json(value: Any) -> str:
    """Write an indented document."""
    return _json(value, "\n", colon=": ", step="  ")


def _json(value: Any, newline: str, *, colon: str, step: str) -> str:
    # `newline` is a line break with the indentation of this value, and `step` is the further indentation of each level. Both
    # are empty for compact JSON.
    inner = newline + step
    if isinstance(value, dict):
        names = list(value) if isinstance(value, Fields) else sorted(value)
        items = [_json_text(str(name)) + colon + _json(value[name], inner, colon=colon, step=step) for name in names]
        return "{" + inner + ("," + inner).join(items) + newline + "}" if items else "{}"
    if isinstance(value, list | tuple):
        parts = [_json(item, inner, colon=colon, step=step) for item in value]
        return "[" + inner + ("," + inner).join(parts) + newline + "]" if parts else "[]"
    return _json_text(value) if isinstance(value, str) else scalar(value, none="null")


def _json_text(text: str) -> str:
    escaped = json.dumps(text, ensure_ascii=False)
    for character in "<>&\u2028\u2029":
        if character in escaped:
            escaped = escaped.replace(character, f"\\u{ord(character):04x}")
    return escaped


def scalar(value: Any, *, none: str) -> str:
    """Write a leaf: true, false, a number in its original form, a string as it is, `none` for null."""
    if value is None:
        return none
    if isinstance(value, bool):
        return "true" if value else "false"
    return value.text if isinstance(value, Literal) else str(value)


# --- table cells ---


def cell(value: Any) -> str:
    """Write a value as Go's `%v` does: map[a:1 b:<nil>], [x y], true, <nil>."""
    if isinstance(value, dict):
        return "map[" + " ".join(f"{key}:{cell(value[key])}" for key in sorted(value)) + "]"
    if isinstance(value, list | tuple):
        return "[" + " ".join(cell(item) for item in value) + "]"
    return scalar(value, none="<nil>")


def quoted_list(values: Any) -> str:
    """Write names as Go's `%q` does: ["a" "b"]; [] for none."""
    return "[" + " ".join(json.dumps(str(value), ensure_ascii=False) for value in values or []) + "]"
