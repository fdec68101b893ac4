"""The template functions that parse JSON and YAML, and write JSON, YAML and TOML.

Their output has the layout of the Go libraries that Vault Agent uses. The table `OWN` has the functions of consul-template,
and `SPRIG` those of the library Sprig. `Record`, `Number` and `Receiver` stand for Go's structs, `json.Number` and values
with methods (`formats/gotemplate/values.py`).
"""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

from conclave.agent.templates.functions.tables import Function, Table
from conclave.formats.documents.json_text import Fields, Literal, compact_json, pretty_json
from conclave.formats.gotemplate.values import Number, Receiver, Record, printed
lazy from conclave.agent.templates.functions.yaml_text import parsed, written

_HTML_ESCAPES: Final = {r"\u003c": "<", r"\u003e": ">", r"\u0026": "&"}
"""The encoder always writes these escapes, as Go's does. The "unescaped" functions turn them back."""


def _json_writer(*, is_pretty: bool = False, escapes_html: bool = True) -> Function:
    def write(value: Any) -> str:
        encode = pretty_json if is_pretty else compact_json
        # These surrogates stand for bytes that are not UTF-8. Each becomes the replacement character.
        text = re.sub("[\udc80-\udcff]", r"\\ufffd", encode(_for_json(value)))
        if escapes_html:
            return text
        # Every escape is matched, so that the second half of an escaped backslash cannot start one.
        return re.sub(r"\\(?:u00..|.)", lambda escape: _HTML_ESCAPES.get(escape[0], escape[0]), text)

    return write


def _for_json(value: Any) -> Any:
    """Convert a template's value for the encoder, which keeps the order of `Fields`, and the exact text of a `Literal`."""
    if isinstance(value, dict):
        members = {key: _for_json(each) for key, each in value.items()}
        return Fields(members) if isinstance(value, Record) else members
    if isinstance(value, list):
        return [_for_json(each) for each in value]
    if isinstance(value, float):
        # Go writes an exponent only outside this range, and without a leading zero: 1e-7. It writes 2.0 as 2.
        has_exponent = value and not 1e-6 <= abs(value) < 1e21
        if has_exponent:
            return Literal(repr(value).replace("e-0", "e-"))
        return Literal(f"{Decimal(repr(value)).normalize():f}")
    if isinstance(value, Receiver):
        return str(value)
    return Literal(value) if isinstance(value, Number) else value


def _parse_json(text: str) -> Any:
    return json.loads(text or "{}", parse_int=float)  # Go decodes every JSON number as a float.


def _json_or_nothing(text: str) -> Any:
    with suppress(ValueError):
        return json.loads(text, parse_int=float)
    return None


# The tables name these two wrappers, because naming `written` or `parsed` there would trigger their lazy import.
def _to_yaml(value: Any) -> str:
    return written(value)


def _parse_yaml(text: str) -> Any:
    return parsed(text or "{}")


def _to_toml(table: dict[str, Any]) -> str:
    return "\n".join(_toml_lines(table, ())).strip()


def _toml_lines(table: dict[str, Any], path: tuple[str, ...]) -> Iterator[str]:
    """Yield the plain keys of a table, then its tables, indented by depth."""
    margin = "  " * len(path)
    for key in sorted(table, key=lambda key: (bool(_toml_tables(table[key])), key)):
        value = table[key]
        inner = (*path, _toml_key(key))
        name = ".".join(inner)
        is_array = isinstance(value, list)
        subtables = _toml_tables(value)
        for subtable in subtables:
            if is_array or not path:  # An empty line precedes each element of an array, and each top-level table.
                yield ""
            yield f"{margin}[[{name}]]" if is_array else f"{margin}[{name}]"
            yield from _toml_lines(subtable, inner)
        if value is not None and not subtables:
            yield f"{margin}{inner[-1]} = {_toml_value(value)}"


def _toml_tables(value: Any) -> list[Any]:
    """Return the tables that a value is written as: one for a map, several for a list of maps, and none for other values."""
    items = value if isinstance(value, list) else [value]
    return items if all(isinstance(each, dict) for each in items) else []


def _toml_key(key: str) -> str:
    return key if re.fullmatch("[A-Za-z0-9_-]+", key) else _toml_value(key)


def _toml_value(value: Any) -> str:
    match value:
        case None:
            raise ValueError("TOML has no null")
        case list():
            return "[" + ", ".join(map(_toml_value, value)) + "]"
        case dict():
            return "{" + ", ".join(f"{_toml_key(key)} = {_toml_value(value[key])}" for key in sorted(value)) + "}"
        case Number() if not value.lstrip("-").isdecimal():
            return repr(float(value))
        case float():
            return repr(value)
        case Number() | int():
            return printed(value)
    return json.dumps(str(value), ensure_ascii=False).replace("\x7f", r"\u007f")


OWN: Final[Table] = {
    "parseJSON": _parse_json,
    "parseYAML": _parse_yaml,
    "toJSON": _json_writer(),
    "toJSONPretty": _json_writer(is_pretty=True),
    "toTOML": _to_toml,
    "toUnescapedJSON": _json_writer(escapes_html=False),
    "toUnescapedJSONPretty": _json_writer(is_pretty=True, escapes_html=False),
    "toYAML": _to_yaml,
}
SPRIG: Final[Table] = {
    "fromJson": _json_or_nothing,
    "mustFromJson": _parse_json,
    "toJson": OWN["toJSON"],
    "toPrettyJson": OWN["toJSONPretty"],
    "toRawJson": OWN["toUnescapedJSON"],
}
