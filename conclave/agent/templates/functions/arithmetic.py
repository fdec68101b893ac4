"""Template functions on numbers: `OWN` has those of consul-template, and `SPRIG` those of the Go library Sprig.

consul-template's operations accept only numbers. Their first operand is the piped value, which is the last argument:
`{{ 5 | subtract 2 }}` and `{{ subtract 2 5 }}` both give 3. Sprig's operations convert any value, and go from left to right.
"""

import math
import operator
import re
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from functools import reduce
from typing import Any, Final

from conclave.agent.templates.functions.tables import Function, Table, bounded, of_text
from conclave.formats.gotemplate.values import type_name

_INTEGER: Final = re.compile(r"[-+]?[0-9]{1,20}")


def _quotient(first: Any, second: Any) -> Any:
    """Divide; whole numbers are rounded towards zero."""
    if not second:
        raise ValueError("division by zero")
    if isinstance(first, int) and isinstance(second, int):
        magnitude = abs(first) // abs(second)
        have_same_sign = (first < 0) == (second < 0)
        return magnitude if have_same_sign else -magnitude
    return first / second


def _remainder(first: Any, second: Any) -> Any:
    if float in (type(first), type(second)):
        raise ValueError("expected whole numbers")
    return first - second * _quotient(first, second)


def _of_numbers(operation: Callable[[Any, Any], Any]) -> Function:
    """Turn an operation into a function of consul-template."""

    def call(argument: Any, piped: Any) -> Any:
        for value in (argument, piped):
            if type(value) not in (int, float):
                raise ValueError(f"expected a number, got {type_name(value)}; convert it with parseInt")
        return operation(piped, argument)

    return call


def _as_integer(value: Any) -> int:
    """Convert any value; one that is not a number becomes 0."""
    with suppress(ValueError, TypeError, OverflowError):
        if not isinstance(value, str):
            return int(value)
        digits = re.sub(r"\.0+$", "", value)
        if re.fullmatch("0[0-7]+", digits):  # In Go, a leading zero means octal.
            return int(digits, 8)
        return int(digits, 0)  # Base 0 accepts the prefixes 0x, 0o and 0b.
    return 0


def _as_float(value: Any) -> float:
    with suppress(ValueError, TypeError):
        return float(value)
    return 0.0


def _of_integers(operation: Callable[[Any, Any], Any]) -> Function:
    """Turn an operation into a function of Sprig on whole numbers."""

    def call(first: Any, *rest: Any) -> Any:
        return reduce(operation, map(_as_integer, (first, *rest)))

    return call


def _of_decimals(operation: Callable[[Any, Any], Any]) -> Function:
    """Turn an operation into a function of Sprig on floats. It calculates in decimal, so that 0.1 + 0.2 is 0.3."""

    def call(first: Any, *rest: Any) -> float:
        decimals = (Decimal(repr(_as_float(each))) for each in (first, *rest))
        return float(reduce(operation, decimals))

    return call


def _parse_integer(text: str) -> int:
    if text and not _INTEGER.fullmatch(text):
        raise ValueError("the string is not a whole number")
    return int(text or 0)


def _parse_unsigned(text: str) -> int:
    if text.startswith(("-", "+")):
        raise ValueError("the number has a sign")
    return _parse_integer(text)


def _parse_float(text: str) -> float:
    try:
        return float(text or 0)
    except ValueError:
        raise ValueError("the string is not a number") from None


def _parse_bool(text: str) -> bool:
    if text.lower() not in ("", "0", "f", "false", "1", "t", "true"):
        raise ValueError("the string is neither true nor false")
    return text.lower() in ("1", "t", "true")


def _steps(start: int, stop: int, step: int) -> list[int]:
    numbers = range(start, stop, step) if step else range(0)
    bounded(len(numbers))  # It raises if the list would be too long.
    return list(numbers)


def _loop(first: Any, second: Any = None) -> list[int]:
    """Count up to STOP, which is left out. The arguments are STOP or START STOP, as numbers or as text."""
    start, stop = (0, first) if second is None else (first, second)
    return _steps(_parse_integer(str(start)), _parse_integer(str(stop)), 1)


def _until(stop: int) -> list[int]:
    return _steps(0, stop, -1 if stop < 0 else 1)


def _sequence(first: int, *rest: int) -> str:
    """Count as the shell's `seq` does: the arguments are END, START END, or START STEP END."""
    start = first if rest else 1
    end = rest[-1] if rest else first
    direction = -1 if end < start else 1
    step = rest[0] if len(rest) > 1 else direction
    stop = end + direction  # The end itself is included.
    return " ".join(map(str, _steps(start, stop, step)))


def _round(value: Any, places: int, threshold: float = 0.5) -> float:
    scaled = _as_float(value) * 10.0**places
    fraction, _ = math.modf(scaled)
    rounded = math.ceil(scaled) if fraction >= threshold else math.floor(scaled)
    return rounded / 10.0**places


OWN: Final[Table] = {
    "add": _of_numbers(operator.add),
    "divide": _of_numbers(_quotient),
    "loop": _loop,
    "maximum": _of_numbers(max),
    "minimum": _of_numbers(min),
    "modulo": _of_numbers(_remainder),
    "multiply": _of_numbers(operator.mul),
    "parseBool": _parse_bool,
    "parseFloat": _parse_float,
    "parseInt": _parse_integer,
    "parseUint": _parse_unsigned,
    "subtract": _of_numbers(operator.sub),
}
_OPERATIONS: Final[Table] = {
    "add": operator.add, "div": _quotient, "max": max, "min": min, "mul": operator.mul, "sub": operator.sub,
}  # fmt: skip
SPRIG: Final[Table] = {
    **{name: _of_integers(operation) for name, operation in _OPERATIONS.items()},
    **{f"{name}f": _of_decimals(operation) for name, operation in _OPERATIONS.items()},
    "add1": lambda value: _as_integer(value) + 1,
    "atoi": of_text(lambda text: int(text) if _INTEGER.fullmatch(text) else 0),
    "ceil": lambda value: float(math.ceil(_as_float(value))),
    "float64": _as_float,
    "floor": lambda value: float(math.floor(_as_float(value))),
    "int": _as_integer,
    "int64": _as_integer,
    "mod": _of_integers(_remainder),
    "round": _round,
    "seq": _sequence,
    "until": _until,
    "untilStep": _steps,
}
