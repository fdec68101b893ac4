"""Times in the form of Vault's API: RFC 3339 in UTC, with nanoseconds without trailing zeros."""

import re
import time
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

from conclave.formats.durations import NANOSECONDS

SECONDS_OF_A_DAY: Final = 86_400
_LAST_SECOND: Final = 253_402_300_799  # of the year 9999
_RFC3339: Final = r"([0-9]{4}-[0-9]{2}-[0-9]{2}[T ][0-9:]{8})(?:[.,]([0-9]+))?(Z|[-+][0-9]{2}:?[0-9]{2})"
_TWO_DIGITS: Final = tuple(f"{number:02d}" for number in range(60))


def rfc3339(time_ns: int) -> str:
    """Return nanoseconds since 1970 as "2026-11-24T00:06:01.34493101Z".

    Only dates are cached. For random reads of 100,000 secrets, a cache of 4,096 complete strings would cost 5 of 87 µs per
    read; for 1,000 secrets, it would save 0.3 of 74 µs.
    """
    seconds = time_ns // NANOSECONDS
    fraction = str(NANOSECONDS + time_ns % NANOSECONDS)[1:].rstrip("0")
    hour, minute, second = _TWO_DIGITS[seconds // 3600 % 24], _TWO_DIGITS[seconds // 60 % 60], _TWO_DIGITS[seconds % 60]
    return f"{_date(seconds // SECONDS_OF_A_DAY)}T{hour}:{minute}:{second}{fraction and '.'}{fraction}Z"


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


@lru_cache(maxsize=4096)  # eleven years: among many secrets, one that is read was written on any day, in any second
def _date(days: int) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(days * SECONDS_OF_A_DAY))
