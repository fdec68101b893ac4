"""Values of templates: truth, equality, names of types, and output.

Go's rules, for Python's types. `MISSING` is the value of a key that a map lacks, and of anything below it.
"""

import math
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from conclave.formats.gotemplate.budget import reserve, spend


class Record(dict[str, Any]):
    """A map with fixed fields, like a Go struct: accessing an unknown field is an error, not a missing value."""


class Number(str):
    """A number of a JSON document, like Go's json.Number: it is printed and compared as its text."""

    __slots__ = ()


class Receiver:
    """A value with methods, which templates call by name: `scratch.Set "a" 1`."""

    def methods(self) -> Mapping[str, Callable[..., Any]]:
        """Return the methods by name; they are declared like functions."""
        raise NotImplementedError


class Missing:
    def __repr__(self) -> str:
        return "<no value>"


MISSING: Final = Missing()
_TYPES: Final[dict[type, str]] = {
    bool: "bool",
    int: "int",
    float: "float64",
    str: "string",
    Number: "json.Number",
    bytes: "[]uint8",
    list: "[]interface {}",
    tuple: "[]interface {}",
    dict: "map[string]interface {}",
    type(None): "<nil>",
    Missing: "<nil>",
}
# As in Go, a float is printed without an exponent from 1e-04 up to, but not including, 1e+06.
_EXPONENT_MIN: Final = -4
_EXPONENT_MAX: Final = 6


def bytes_of(text: str) -> bytes:
    """Return the bytes of a string. Go's strings may hold any bytes; those outside UTF-8 are surrogates here."""
    return text.encode(errors="surrogateescape")


def text_of(data: bytes) -> str:
    """Return any bytes as a string; the reverse of `bytes_of`."""
    return data.decode(errors="surrogateescape")


def type_name(value: object) -> str:
    """Return Go's name for the type of a value."""
    if type(value) in _TYPES:
        return _TYPES[type(value)]
    for kind, name in _TYPES.items():
        if isinstance(value, kind):
            return name
    return type(value).__name__


def is_nothing(value: object) -> bool:
    """Tell whether a value is nil or missing."""
    return value is None or value is MISSING


def is_true(value: object) -> bool:
    """Tell whether `if` treats a value as true: everything but nil, false, 0 and empty values."""
    if isinstance(value, Record):
        return True
    return value is not MISSING and bool(value)


def printed(value: object) -> str:
    """Return the output of `%v`."""
    if value is None or value is MISSING:
        return "<nil>"
    if isinstance(value, str):
        return str(value)
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float):
        return float_text(value)
    if isinstance(value, Record):
        return "{" + joined(" ", map(printed, value.values())) + "}"
    if isinstance(value, dict):
        return "map[" + joined(" ", (f"{printed(key)}:{printed(value[key])}" for key in sorted(value))) + "]"
    if isinstance(value, (list, tuple, bytes)):
        return "[" + joined(" ", map(printed, value)) + "]"
    return str(value)


def joined(separator: str, strings: Iterable[str]) -> str:
    """Join strings, but end the rendering as soon as they exceed its limits on work or length (`budget.py`)."""
    parts = []
    length = -len(separator)  # The first string has no separator before it.
    for text in strings:
        length += len(separator) + len(text)
        spend(1)
        reserve(length)
        parts.append(text)
    return separator.join(parts)


def float_text(value: float) -> str:
    """Return the shortest decimal text of a number, with an exponent only for very large and small ones."""
    if math.isnan(value):
        return "NaN"
    if math.isinf(value):
        return "+Inf" if value > 0 else "-Inf"
    mantissa, _, exponent = f"{value!r}".partition("e")
    sign = "-" if mantissa.startswith("-") else ""
    whole, _, fraction = mantissa.removeprefix("-").partition(".")
    digits = (whole + fraction).lstrip("0")
    if not digits.strip("0"):
        return sign + "0"
    # The position of the decimal point, from the start of `digits`: 2 for 12.5, and -1 for 0.05.
    point = int(exponent or 0) + len(digits) - len(fraction)
    digits = digits.rstrip("0")
    power = point - 1  # The form with an exponent has one digit before the point.
    if not _EXPONENT_MIN <= power < _EXPONENT_MAX:
        decimals = f".{digits[1:]}" if len(digits) > 1 else ""
        return f"{sign}{digits[0]}{decimals}e{power:+03d}"
    if point <= 0:
        return f"{sign}0.{'0' * -point}{digits}"
    if point >= len(digits):
        return sign + digits + "0" * (point - len(digits))
    return f"{sign}{digits[:point]}.{digits[point:]}"


def _kind(value: object) -> str:
    """Return the name of a value's comparable type; empty if it has none."""
    for kind in (bool, int, float, str):  # `bool` is first, because it is a subclass of `int`.
        if isinstance(value, kind):
            return kind.__name__
    return ""


def is_equal(first: object, second: object) -> bool:
    """Tell whether two values are equal.

    Raises:
        ValueError: they cannot be compared.
    """
    if is_nothing(first) or is_nothing(second):
        return is_nothing(first) and is_nothing(second)
    kind = _kind(first)
    other = _kind(second)
    if kind != other:
        raise ValueError("incompatible types for comparison")
    if not kind:
        raise ValueError(f"non-comparable type {printed(first)}: {type_name(first)}")
    return first == second


def is_less(first: Any, second: Any) -> bool:
    """Tell whether a number or string comes before another.

    Raises:
        ValueError: they cannot be compared.
    """
    kind = _kind(first)
    other = _kind(second)
    if not kind or not other or kind == other == "bool":
        raise ValueError("invalid type for comparison")
    if kind != other:
        raise ValueError("incompatible types for comparison")
    return bool(first < second)
