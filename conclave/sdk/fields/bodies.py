"""Converts JSON bodies of requests to fields, as tolerantly as Vault. `sdk/body_check.py` has already validated them.

* `decode_fields` reads a body into the Struct that an operation declares.
* The accepted forms are Vault's: "5" and 5 for an integer, "1h", "3600" and 3600 for a duration, "a,b" for a list, "k=v" for
  a map; a missing body is an empty object.
* `canonical_json` is the stored form of clients' JSON: sorted keys, no white space, unchanged number literals (30 digits,
  1.50), and `<`, `>`, `&` escaped as in Go.

`_describe` chooses a converter (`_to_…`) for each field, once for each Struct, and `_fill` applies them to a request. A
variable `kind` is msgspec's description of a type. A *special kind* is a name in the metadata of a type, such as that of
`Seconds` or `Data`. The converters' errors imitate Vault's, so they name Go's types.

Source: RFC 8259; features measured on a real server.
"""

import sys
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, Final, get_type_hints

import msgspec
from msgspec import Raw, Struct

from conclave.formats.annotations import unaliased
from conclave.formats.duration_fields import SECONDS_KIND, SIGNED_SECONDS_KIND
from conclave.formats.durations import parse_seconds
from conclave.sdk.body_check import VALUES_MAX, decode_json, no_object
from conclave.sdk.engine import Operation, Request
from conclave.sdk.errors import InvalidRequest, TooLarge
from conclave.sdk.fields.marks import NULL_MEANS, marked_fields
from conclave.sdk.formats import DATA_KIND

VALUE_BYTES_MAX: Final = 1 << 20
"""The largest value that a secrets engine stores: 1 MiB, as in Vault."""

FIELDS_BYTES_MAX: Final = 2 << 20
"""The longest body for operations with names, lists and settings; those with secrets or data have no such limit."""

# `_LITERAL` keeps each number with a fraction or an exponent as its text, in a `Raw`.
_LITERAL = msgspec.json.Decoder(float_hook=lambda literal: Raw(literal.encode()))
_PLAIN = msgspec.json.Decoder()
_RAW_OBJECT = msgspec.json.Decoder(dict[str, Raw])
_sorted_encoder = msgspec.json.Encoder(order="sorted")

_LESS, _GREATER, _AMPERSAND = b"<>&"  # As integers: `60 in text` is several times faster than `b"<" in text`.
WITH_BODY: Final = (Operation.CREATE, Operation.UPDATE, Operation.PATCH)


# -- JSON --


def decode_as_sent(text: bytes) -> Any:
    """Return JSON as plain values with fractions in their original form, because a number may exceed a double's range.

    Raises:
        InvalidRequest: it is not JSON, or nested too deeply.
    """
    return decode_json(_LITERAL, text)


def canonical_json(text: bytes) -> bytes:
    """Return JSON text in its stored form: sorted, compact, with unchanged numbers.

    Raises:
        InvalidRequest: it is not JSON, or nested too deeply.
    """
    return escape_html(_sorted_encoder.encode(decode_json(_LITERAL, text)))


def canonical_object(body: bytes) -> bytes:
    """Return a body that must be an object in its stored form; an empty body becomes an empty object.

    Raises:
        InvalidRequest: it is not a JSON object, or nested too deeply.
    """
    text = canonical_json(body)
    if text == b"null":
        return b"{}"
    if not text.startswith(b"{"):
        raise no_object(body)
    return text


def bounded(value: bytes) -> bytes:
    """Return a value after checking its size.

    Raises:
        TooLarge: it exceeds 1 MiB.
    """
    if len(value) > VALUE_BYTES_MAX:
        raise TooLarge(f"put failed due to value being too large; got {len(value)} bytes, max {VALUE_BYTES_MAX} bytes")
    return value


def merge_patch(target: bytes, patch: bytes) -> bytes:
    """Return `target` after a JSON merge patch (RFC 7396), both as JSON text; numbers keep their form."""
    merged = _merge(decode_json(_LITERAL, target), decode_json(_LITERAL, patch))
    return escape_html(_sorted_encoder.encode(merged))


def _merge(target: Any, patch: Any) -> Any:
    if not isinstance(patch, dict):
        return patch
    merged = dict(target) if isinstance(target, dict) else {}
    for key, value in patch.items():
        if value is None:
            merged.pop(key, None)
        else:
            merged[key] = _merge(merged.get(key), value)
    return merged


def escape_html(text: bytes) -> bytes:
    """Escape the characters in JSON text that Go escapes; they only occur in strings."""
    if _LESS in text or _GREATER in text or _AMPERSAND in text:
        text = text.replace(b"<", b"\\u003c").replace(b">", b"\\u003e").replace(b"&", b"\\u0026")
    if not text.isascii() and b"\xe2\x80" in text:  # the start of U+2028 and U+2029 in UTF-8
        text = text.replace(b"\xe2\x80\xa8", b"\\u2028").replace(b"\xe2\x80\xa9", b"\\u2029")
    return text


# -- fields --


_UNCONSTRAINED: Final = msgspec.inspect.multi_type_info([Raw, int, list[str], dict[str, str]])
"""Types whose converters return only valid values."""


class _Field(Struct, frozen=True):
    """One field of a declared Struct."""

    attribute: str  # in Python
    name: str  # in requests
    type: Any
    convert: Callable[[Any], Any]  # from plain JSON values, or the text of a query
    is_raw: bool  # whether the handler gets the field's JSON text, undecoded
    needs_check: bool  # whether a converted value can still violate the type
    is_required: bool
    exact_type: Any  # values of exactly this type need no conversion; None if there is no such type
    characters_max: int  # a longer string is converted anyway, which rejects it; 0: there is no limit


def decode_fields[S: Struct](struct_type: type[S], request: Request) -> tuple[S, list[str]]:
    """Return an operation's fields, and the sorted names of unknown ones.

    Writes take them from the body, all others from the query.

    Raises:
        InvalidRequest: the body is not an object, or a field is invalid; the message names it.
        TooLarge: the body is longer than any valid one for this operation.
    """
    reject_long(request.body, struct_type)
    if request.operation not in WITH_BODY:
        return _fill(struct_type, request.query, is_json=False)
    given = decode_json(_RAW_OBJECT, request.body) or {}
    # Usually, null counts as a field that was left out. In a field with the mark `null_means`, it is an empty list or map.
    for field, empty in marked_fields(struct_type, NULL_MEANS):
        if given.get(field.encode_name) == Raw(b"null"):
            given[field.encode_name] = Raw(msgspec.json.encode(empty))
    return _fill(struct_type, given, is_json=True)


def reject_long(body: bytes, struct_type: type[Struct]) -> None:
    """Reject a body that is longer than any valid one for these fields.

    Raises:
        TooLarge: it is.
    """
    if len(body) > FIELDS_BYTES_MAX and not _takes_data(struct_type):
        raise TooLarge(f"a request to this path has at most {FIELDS_BYTES_MAX >> 20} MiB")


def _takes_data(struct_type: type[Struct]) -> bool:
    """Tell whether a field holds raw JSON or `Data`, so that a body may exceed `FIELDS_BYTES_MAX`."""
    hints = get_type_hints(struct_type, include_extras=True).values()
    kinds = [msgspec.inspect.type_info(unaliased(hint)) for hint in hints]
    return any(isinstance(_bare(kind), msgspec.inspect.RawType) or _special_kind(kind) == DATA_KIND for kind in kinds)


def convert_fields[S: Struct](struct_type: type[S], given: Mapping[str, Any]) -> S:
    """Convert the plain values within another field (a mount's `config`) to fields; unknown ones are ignored.

    Raises:
        InvalidRequest: a field is invalid; the message names it.
    """
    fields, _ = _fill(struct_type, given, is_json=False)
    return fields


def converters_of(struct_type: type[Struct]) -> dict[str, Callable[[Any], Any]]:
    """Return the conversion of plain values for each field; it raises `ValueError` or `TypeError`, and checks no limits."""
    declared, _ = _describe(struct_type)
    return {name: field.convert for name, field in declared.items() if not field.is_raw}


def _fill[S: Struct](struct_type: type[S], given: Mapping[str, Any], *, is_json: bool) -> tuple[S, list[str]]:
    """Return the Struct, and the sorted names of unknown fields. With `is_json`, each value is still JSON text (`Raw`)."""
    declared, required = _describe(struct_type)
    values: dict[str, Any] = {}
    unknown: list[str] = []
    for name, value in given.items():
        field = declared.get(name)
        if field is None:
            unknown.append(name)
            continue
        plain = _plain(field, value) if is_json and not field.is_raw else value
        if plain is not None:
            values[field.attribute] = _convert(field, plain)
    for field in required:
        if field.attribute not in values:
            raise InvalidRequest(f"missing required parameter {field.name!r}")
    return struct_type(**values), sorted(unknown)


def _plain(field: _Field, text: Raw) -> Any:
    try:
        return _PLAIN.decode(text)
    except msgspec.DecodeError as error:  # a number outside a double's range is valid JSON, but not a value
        raise InvalidRequest(f'failed to decode JSON input: field "{field.name}": {error}') from None


def _convert(field: _Field, value: Any) -> Any:
    if type(value) is field.exact_type and not (field.characters_max and len(value) > field.characters_max):
        return value
    try:
        converted = field.convert(value)
        return msgspec.convert(converted, field.type) if field.needs_check else converted
    except (ValueError, TypeError) as error:  # msgspec's ValidationError is a ValueError
        problem = f'error converting input for field "{field.name}": {error}'
        raise InvalidRequest(f"Field validation failed: {problem}") from None


@cache
def _describe(struct_type: type[Struct]) -> tuple[dict[str, _Field], list[_Field]]:
    """Return all fields by their names, and the required ones."""
    hints = get_type_hints(struct_type, include_extras=True)
    described = {}
    for field in msgspec.structs.fields(struct_type):
        hint = unaliased(hints[field.name])
        kind = msgspec.inspect.type_info(hint)
        exact_type, characters_max = _exact_values(kind)
        described[field.encode_name] = _Field(
            attribute=field.name,
            name=field.encode_name,
            type=hint,
            convert=_converter(kind),
            is_raw=isinstance(_bare(kind), msgspec.inspect.RawType),
            needs_check=_bare(kind) not in _UNCONSTRAINED,
            is_required=field.required,
            exact_type=exact_type,
            characters_max=characters_max,
        )
    return described, [field for field in described.values() if field.is_required]


def _bare(kind: msgspec.inspect.Type) -> msgspec.inspect.Type:
    """Return the type without metadata and without the None of an optional."""
    while isinstance(kind, msgspec.inspect.Metadata):
        kind = kind.type
    if isinstance(kind, msgspec.inspect.UnionType):
        rest = [each for each in kind.types if not isinstance(each, msgspec.inspect.NoneType)]
        if len(rest) == 1:
            return _bare(rest[0])
    return kind


def _exact_values(kind: msgspec.inspect.Type) -> tuple[type[object] | None, int]:
    """Return `_Field.exact_type` and `_Field.characters_max`, which let most strings and booleans skip their conversion."""
    if _special_kind(kind):
        return None, 0
    bare = _bare(kind)
    longest = getattr(bare, "max_length", None) or None
    if bare == msgspec.inspect.StrType(max_length=longest):  # without a minimum length or a pattern
        return str, longest or 0
    if bare == msgspec.inspect.BoolType():
        return bool, 0
    return None, 0


def _special_kind(kind: msgspec.inspect.Type) -> str:
    """Return the kind in the type's metadata, at any depth; "" if there is none."""
    while isinstance(kind, msgspec.inspect.Metadata):
        name = (kind.extra or {}).get("kind")
        if isinstance(name, str):
            return name
        kind = kind.type
    if isinstance(kind, msgspec.inspect.UnionType):
        return next(filter(None, map(_special_kind, kind.types)), "")
    return ""


def _converter(kind: msgspec.inspect.Type) -> Callable[[Any], Any]:
    special = _special_kind(kind)
    if special in _SPECIAL_CONVERTERS:
        return _SPECIAL_CONVERTERS[special]
    bare = _bare(kind)
    if isinstance(bare, msgspec.inspect.ListType):
        convert_item = _converter(bare.item_type)
        if convert_item is _to_string:
            return _to_strings
        return lambda value: [convert_item(each) for each in _to_list(value)]
    if isinstance(bare, msgspec.inspect.DictType):
        value_type = _bare(bare.value_type)
        return _to_string_map if isinstance(value_type, msgspec.inspect.StrType) else _to_map
    return _CONVERTERS.get(type(bare), lambda value: value)


def _go_type(value: Any) -> str:
    if isinstance(value, bool):
        return "bool"
    if isinstance(value, (int, float)):
        return "json.Number"
    if isinstance(value, list):
        return "[]interface {}"
    return "map[string]interface {}" if isinstance(value, dict) else "string"


def _mismatch(expected: str, value: Any) -> ValueError:
    return ValueError(f"'' expected type '{expected}', got unconvertible type '{_go_type(value)}'")


def _to_string(value: Any) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, bool):
        return "1" if value else "0"
    if isinstance(value, (int, float)):
        return str(value)
    raise _mismatch("string", value)


INTEGER_MAX: Final = (1 << 63) - 1
"""The largest integer of a field: the stored form has 64 bits, like Go's."""


def _to_int(value: Any) -> int:
    if isinstance(value, str):
        try:
            number = int(value or "0")
        except ValueError:
            raise ValueError("'' cannot parse value as 'int': strconv.ParseInt: invalid syntax") from None
    elif isinstance(value, (bool, int, float)):
        if not abs(value) <= INTEGER_MAX:  # also rejects NaN
            raise ValueError("'' cannot parse value as 'int': strconv.ParseInt: value out of range")
        number = int(value)
    else:
        raise _mismatch("int", value)
    if abs(number) > INTEGER_MAX:
        raise ValueError("'' cannot parse value as 'int': strconv.ParseInt: value out of range")
    return number


_TRUE: Final = frozenset({"1", "t", "T", "true", "TRUE", "True"})
_FALSE: Final = frozenset({"0", "f", "F", "false", "FALSE", "False", ""})


def _to_bool(value: Any) -> bool:
    if isinstance(value, (bool, int, float)):
        return bool(value)
    if not isinstance(value, str):
        raise _mismatch("bool", value)
    if value in _TRUE:
        return True
    if value in _FALSE:
        return False
    raise ValueError("'' cannot parse value as 'bool': strconv.ParseBool: invalid syntax")


def _to_float(value: Any) -> float:
    if isinstance(value, int) and abs(value) > sys.float_info.max:
        raise ValueError("'' cannot parse value as 'float64': value out of range")
    if isinstance(value, (bool, int, float, str)):
        return float(value)
    raise _mismatch("float64", value)


def _to_seconds(value: Any) -> int:
    seconds = _to_signed_seconds(value)
    if seconds < 0:
        raise ValueError(f"cannot provide negative value '{value}'")
    return seconds


def _to_signed_seconds(value: Any) -> int:
    if isinstance(value, (str, int, float)) and not isinstance(value, bool):
        return parse_seconds(value)
    raise _mismatch("time.Duration", value)


def _to_list(value: Any) -> list[Any]:
    if isinstance(value, list):
        return value
    if isinstance(value, str):
        if value.count(",") >= VALUES_MAX:
            raise InvalidRequest(f"a list has at most {VALUES_MAX} entries")
        return list(filter(None, map(str.strip, value.split(","))))
    if isinstance(value, dict):
        raise _mismatch("[]string", value)
    return [value]


def _to_strings(value: Any) -> list[str]:
    items = _to_list(value)
    return list(items) if set(map(type, items)) <= {str} else [_to_string(each) for each in items]


def _to_map(value: Any) -> dict[str, Any]:
    """Accept an object, or a list of objects, which are merged."""
    if isinstance(value, dict):
        return value
    if isinstance(value, list) and all(isinstance(each, dict) for each in value):
        return {key: item for each in value for key, item in each.items()}
    raise _mismatch("map[string]interface {}", value)


def _to_string_map(value: Any) -> dict[str, str]:
    """Accept an object, a list of objects, or "k=v" strings: one, several separated by commas, or a list."""
    if isinstance(value, list) and all(isinstance(each, dict) for each in value):
        value = _to_map(value)
    if isinstance(value, dict):
        return {key: _to_string(each) for key, each in value.items()}
    pairs = [_to_string(each).partition("=") for each in _to_list(value)]
    if any(not equals for _, equals, _ in pairs):
        raise _mismatch("map[string]string", value)
    return {key.strip(): text.strip() for key, _, text in pairs}


_SPECIAL_CONVERTERS: Final[dict[str, Callable[[Any], Any]]] = {
    SECONDS_KIND: _to_seconds,
    SIGNED_SECONDS_KIND: _to_signed_seconds,
}
_CONVERTERS: Final[dict[type[msgspec.inspect.Type], Callable[[Any], Any]]] = {
    msgspec.inspect.StrType: _to_string,
    msgspec.inspect.IntType: _to_int,
    msgspec.inspect.BoolType: _to_bool,
    msgspec.inspect.FloatType: _to_float,
}
