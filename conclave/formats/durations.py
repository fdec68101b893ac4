"""Durations in Go's form ("768h0m0s", "1.5s", "300ms"), as in Vault's API.

Pure. A number without a unit means seconds; "d" (24 hours) is Vault's addition to Go's units. The command line imports this
module at its start, so it must stay light.
Source: the documentation of Go's `time.ParseDuration` and `Duration.String`; Vault's page "Duration format strings".
"""

import re
from typing import Final

from conclave.formats.text import clean_value

NANOSECONDS: Final = 1_000_000_000
"""Nanoseconds per second."""
DURATION_NS_MAX: Final = 2**63 - 1
"""Go's longest duration, about 292 years."""

_UNITS_NS: Final = {
    "ns": 1,
    "us": 1_000,
    "µs": 1_000,  # U+00B5, the micro sign
    "μs": 1_000,  # U+03BC, the Greek mu
    "ms": 1_000_000,
    "s": NANOSECONDS,
    "m": 60 * NANOSECONDS,
    "h": 3600 * NANOSECONDS,
    "d": 86_400 * NANOSECONDS,
}
_PART = re.compile(r"(\d*)(?:\.(\d*))?([^\d.]*)", re.ASCII)
"""The whole number, the fraction and the unit of one part. "1h1.5m" has the parts "1h" and "1.5m"."""
_USUAL = re.compile(r"(?P<count>\d{1,5})(?P<unit>[smh])", re.ASCII)
"""A shortcut for the most common form, such as "24h". With five digits at most, it cannot exceed `DURATION_NS_MAX`."""
_NUMBER = re.compile(r"[+-]?(\d+)", re.ASCII)
_DIGITS_MAX: Final = 18
"""A whole number with more digits is invalid. Further digits of a fraction are ignored."""
_STRICT_CHARACTERS_MAX: Final = 100
_CHARACTERS_MAX: Final = 1000
"""Limits the parser's time, which grows with the number of parts."""


def parse_duration_ns(text: str) -> int:
    """Return the nanoseconds of "1h30m", "-1.5s", "90" (seconds) or "" (0).

    Raises:
        ValueError: the text is invalid; the message is Go's.
    """
    if usual := _USUAL.fullmatch(text):
        return int(usual["count"]) * _UNITS_NS[usual["unit"]]
    text = clean_value(text)
    if len(text) > _CHARACTERS_MAX:
        raise ValueError(f"time: invalid duration of more than {_CHARACTERS_MAX} characters")
    return _parse(text, _DIGITS_MAX) if text else 0


def parse_strict_duration_ns(text: str) -> int:
    """Parse a duration of a flag or template: an empty string, white space, a second sign and a Greek mu are errors."""
    has_two_signs = text.startswith("-+")  # `_parse` rejects the other pairs of signs.
    has_greek_mu = "μ" in text
    if not text or len(text) > _STRICT_CHARACTERS_MAX or has_two_signs or has_greek_mu:
        raise ValueError(f'time: invalid duration "{text[:_STRICT_CHARACTERS_MAX]}"')
    return _parse(text, digits_max=_STRICT_CHARACTERS_MAX)  # Only the length of the text limits its digits.


def _parse(text: str, digits_max: int) -> int:
    if (number := _NUMBER.fullmatch(text)) and len(number[1]) <= digits_max:
        total = int(text) * NANOSECONDS
    else:
        total = _sum_parts(text, digits_max)
        if text[0] == "-":
            total = -total
    if abs(total) > DURATION_NS_MAX:
        raise ValueError(f'time: invalid duration "{text}"')
    return total


def _sum_parts(text: str, digits_max: int) -> int:
    unsigned = text.removeprefix("-").removeprefix("+")
    total = position = 0
    if not unsigned:
        raise ValueError(f'time: invalid duration "{text}"')
    while position < len(unsigned):
        part = _PART.match(unsigned, position)
        assert part is not None, "every part of the pattern is optional"
        whole, fraction, unit = part.groups()
        if not whole and not fraction:
            raise ValueError(f'time: invalid duration "{text}"')
        if not unit:
            raise ValueError(f'time: missing unit in duration "{text}"')
        if unit not in _UNITS_NS:
            raise ValueError(f'time: unknown unit "{unit}" in duration "{text}"')
        if len(whole) > digits_max:
            raise ValueError(f'time: invalid duration "{text}"')
        total += int(whole or 0) * _UNITS_NS[unit]
        if fraction:
            digits = fraction[:digits_max]
            total += int(digits) * _UNITS_NS[unit] // 10 ** len(digits)
        position = part.end()
    return total


def parse_seconds(value: str | float) -> int:
    """Return the whole seconds of a duration, given as text or as a number of seconds.

    Fractions are dropped, but less than a second counts as one, because 0 usually means "unlimited" or "the system's
    default".

    Raises:
        ValueError: the value is invalid; the message is Go's.
    """
    if isinstance(value, str):
        nanoseconds = parse_duration_ns(value)
        seconds = abs(nanoseconds) // NANOSECONDS
        if nanoseconds and not seconds:
            seconds = 1
        return -seconds if nanoseconds < 0 else seconds
    if not abs(value) <= DURATION_NS_MAX // NANOSECONDS:  # also rejects NaN
        raise ValueError(f'time: invalid duration "{value}"')
    if 0 < abs(value) < 1:
        return 1 if value > 0 else -1
    return int(value)


def format_duration(seconds: float) -> str:
    """Return a duration as Go's `Duration.String` does: "768h0m0s", "1.5s", "300ms", "0s"."""
    return format_duration_ns(round(seconds * NANOSECONDS))


def format_duration_ns(nanoseconds: int) -> str:
    """Return a duration in nanoseconds in the form of `format_duration`."""
    sign = "-" if nanoseconds < 0 else ""
    nanoseconds = abs(nanoseconds)
    if nanoseconds == 0:
        return "0s"
    if nanoseconds < NANOSECONDS:
        unit = next(unit for unit in ("ms", "µs", "ns") if nanoseconds >= _UNITS_NS[unit])
        return f"{sign}{_decimal(nanoseconds, _UNITS_NS[unit])}{unit}"
    minutes, rest = divmod(nanoseconds, 60 * NANOSECONDS)
    hours, minutes = divmod(minutes, 60)
    text = f"{_decimal(rest, NANOSECONDS)}s"
    if hours:
        return f"{sign}{hours}h{minutes}m{text}"
    return f"{sign}{minutes}m{text}" if minutes else sign + text


def format_short(seconds: float) -> str:
    """Return a duration without trailing zero units: "768h", "1m30s"."""
    text = format_duration(seconds)
    if text.endswith("m0s"):
        text = text[:-2]
    return text[:-2] if text.endswith("h0m") else text


def _decimal(value: int, unit: int) -> str:
    # Returns value / unit without trailing zeros: 1500 and 1000 give "1.5". `unit` is a power of ten.
    whole, rest = divmod(value, unit)
    digits = len(str(unit)) - 1
    fraction = f"{rest:0{digits}d}".rstrip("0") if rest else ""
    return f"{whole}.{fraction}" if fraction else str(whole)
