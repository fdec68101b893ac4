"""Past times as people type them: "10 minutes ago", "1h30m ago", or RFC 3339. Pure.

A time without a zone is rejected, because a wrong guess would restore another hour.
"""

import re
from typing import Final

from conclave.formats.durations import parse_strict_duration_ns
from conclave.formats.text import clean_value
from conclave.formats.timestamps import parse_rfc3339

CHARACTERS_MAX: Final = 100
EXPECTED: Final = 'expected a time with a zone, such as 2027-03-01T14:30:00Z, or one like "10 minutes ago"'

_PART: Final = re.compile(r"([0-9]{1,12}(?:\.[0-9]{1,9})? ?|an? )([a-z]{1,7}) ?")
_UNIT_SECONDS: Final = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), 86_400),
    **dict.fromkeys(("w", "week", "weeks"), 7 * 86_400),
}


def parse_moment(text: str, now_ns: int) -> int:
    """Return the nanoseconds since 1970 of a time, or raise `ValueError`."""
    text = " ".join(clean_value(text).lower().split())
    if len(text) > CHARACTERS_MAX:
        raise ValueError(EXPECTED)
    try:
        return _before(now_ns, text.removesuffix(" ago")) if text.endswith(" ago") else parse_rfc3339(text)
    except (KeyError, ValueError):
        raise ValueError(EXPECTED) from None


def _before(now_ns: int, age: str) -> int:
    age_ns = sum(
        parse_strict_duration_ns("1s" if count.startswith("a") else f"{count.strip()}s") * _UNIT_SECONDS[unit]
        for count, unit in _PART.findall(age)
    )
    if _PART.sub("", age) or age_ns > now_ns:
        raise ValueError(EXPECTED)
    return now_ns - age_ns
