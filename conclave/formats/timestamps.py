"""Times in the form of Vault's API: RFC 3339 in UTC, with nanoseconds without trailing zeros.

It also parses the times that people type: an age such as "10 minutes ago" (`parse_moment`), and a date (`parse_deadline`).
"""

import re
import time
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

from conclave.formats.durations import NANOSECONDS, parse_strict_duration_ns
from conclave.formats.text import clean_value

SECONDS_OF_A_DAY: Final = 86_400
_LAST_SECOND: Final = 253_402_300_799  # of the year 9999
# The groups are the date with the time to the second, the digits of the fraction, and the zone.
_RFC3339: Final = r"([0-9]{4}-[0-9]{2}-[0-9]{2}[T ][0-9:]{8})(?:[.,]([0-9]+))?(Z|[-+][0-9]{2}:?[0-9]{2})"
_TWO_DIGITS: Final = tuple(f"{number:02d}" for number in range(60))
_MOMENT_CHARACTERS_MAX: Final = 100
_NO_MOMENT: Final = 'expected a time with a zone, such as 2027-03-01T14:30:00Z, or one like "10 minutes ago"'

# A count and its unit: "1h" and "30m" in "1h30m", "1.5 days", or "an hour".
_AGE_PART: Final = re.compile(r"([0-9]{1,12}(?:\.[0-9]{1,9})? ?|an? )([a-z]{1,7}) ?")
_UNIT_SECONDS: Final = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), 86_400),
    **dict.fromkeys(("w", "week", "weeks"), 7 * 86_400),
}


def rfc3339(time_ns: int) -> str:
    """Return nanoseconds since 1970 as "2026-11-24T00:06:01.34493101Z".

    Only dates are cached. For random reads of 100,000 secrets, a cache of 4,096 complete strings would cost 5 of 87 µs per
    read; for 1,000 secrets, it would save 0.3 of 74 µs.
    """
    seconds = time_ns // NANOSECONDS
    # Adding 10**9 and dropping its "1" pads the nanoseconds to nine digits.
    fraction = str(NANOSECONDS + time_ns % NANOSECONDS)[1:].rstrip("0")
    hour = _TWO_DIGITS[seconds // 3600 % 24]
    minute = _TWO_DIGITS[seconds // 60 % 60]
    second = _TWO_DIGITS[seconds % 60]
    point = "." if fraction else ""
    return f"{_date(seconds // SECONDS_OF_A_DAY)}T{hour}:{minute}:{second}{point}{fraction}Z"


def parse_rfc3339(text: str) -> int:
    """Return the exact nanoseconds since 1970 of a time with a zone.

    Raises:
        ValueError: it is not in RFC 3339.
    """
    found = re.fullmatch(_RFC3339, text.upper())
    if found is None:
        raise ValueError("expected a time with a zone, such as 2027-03-01T14:30:00Z")
    seconds, fraction, zone = found.groups("")
    return int(datetime.fromisoformat(seconds + zone).timestamp()) * NANOSECONDS + int(fraction[:9].ljust(9, "0"))


def parse_moment(text: str, now_ns: int) -> int:
    """Return the nanoseconds since 1970 of "10 minutes ago", "1h30m ago" or RFC 3339; raises `ValueError`.

    A time without a zone is rejected, because with a wrongly guessed zone, a restore would go back to another hour.
    """
    text = " ".join(clean_value(text).lower().split())
    if len(text) > _MOMENT_CHARACTERS_MAX:
        raise ValueError(_NO_MOMENT)
    try:
        return _before(now_ns, text.removesuffix(" ago")) if text.endswith(" ago") else parse_rfc3339(text)
    except KeyError, ValueError:
        raise ValueError(_NO_MOMENT) from None


def _before(now_ns: int, age: str) -> int:
    """Return the time that lies an age such as "1h30m" before now; raises `KeyError` for an unknown unit."""
    age_ns = 0
    for count, unit in _AGE_PART.findall(age):
        number = "1" if count.startswith("a") else count.strip()  # "a" and "an" mean one.
        # The number is read as seconds, which keeps a fraction exact, and then scaled to its unit.
        age_ns += parse_strict_duration_ns(f"{number}s") * _UNIT_SECONDS[unit]
    unparsed = _AGE_PART.sub("", age)
    if unparsed or age_ns > now_ns:
        raise ValueError(_NO_MOMENT)
    return now_ns - age_ns


def parse_deadline(text: str) -> int:
    """Return the seconds since 1970 of a time in RFC 3339, or of the start of a date in UTC ("2027-03-01"); 0 for "".

    Raises:
        ValueError: it has neither form, or is not after 1970.
    """
    if not text:
        return 0
    moment = datetime.fromisoformat(text.upper())
    if len(text) == len("2027-03-01"):
        moment = moment.replace(tzinfo=UTC)
    if moment.tzinfo is None or not 1 <= moment.timestamp() < _LAST_SECOND + 1:
        raise ValueError("not a date, or a time with a zone, after 1970")
    return int(moment.timestamp())


# Reads of many secrets need the times of their writes, which can be on any day. 4,096 days are eleven years.
@lru_cache(maxsize=4096)
def _date(days: int) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(days * SECONDS_OF_A_DAY))
