"""Times in the layouts of Go's package time, which are written as one reference time.

That time is Monday, 2 January 2006, 15:04:05, in the zone MST (-0700): "2006-01-02T15:04:05Z07:00" is RFC 3339.
"""

import datetime as dt
import re
from typing import Final

from conclave.formats.gotemplate.budget import spend

NANOSECONDS: Final = 1_000_000_000
_STEPS_PER_PART: Final = 8
"""What formatting one part costs in the budget that limits the work of a template (`budget.py`)."""
# Each group matches one part of the reference time, and is named after it: "d01" is the digits 01 (the month), and "u2" is
# _2 (the day, padded with a space). `_written` has the value for each name. "under" keeps _2006 from being read
# as _2 and 006.
_PARTS: Final = re.compile(
    r"(?P<January>January)|(?P<Jan>Jan)(?![a-z])|(?P<Monday>Monday)|(?P<Mon>Mon)(?![a-z])|(?P<MST>MST)"
    r"|(?P<d002>002)|(?P<d01>01)|(?P<d02>02)|(?P<d03>03)|(?P<d04>04)|(?P<d05>05)|(?P<d06>06)|(?P<d15>15)|(?P<d1>1)"
    r"|(?P<d2006>2006)|(?P<d2>2)|(?P<under>_(?=2006))|(?P<u2>_2)|(?P<uu2>__2)|(?P<d3>3)|(?P<d4>4)|(?P<d5>5)"
    r"|(?P<PM>PM)|(?P<pm>pm)|(?P<offset>[-Z]07(?::00:00|:00|0000|00)?)|(?P<fraction>[.,](?:0+|9+))(?!\d)"
)


def formatted(layout: str, time_ns: int) -> str:
    """Format a time (nanoseconds since 1970) in UTC."""
    seconds, nanoseconds = divmod(time_ns, NANOSECONDS)
    time = dt.datetime.fromtimestamp(seconds, dt.UTC)

    def part(found: re.Match[str]) -> str:
        spend(_STEPS_PER_PART)
        name = found.lastgroup or ""
        text = found.group()
        if name == "offset":
            # The time is in UTC, so "Z07:00" gives "Z", and "-07:00" gives "+00:00".
            return "Z" if text[0] == "Z" else "+" + re.sub(r"\d", "0", text[1:])
        if name == "fraction":
            # For half a second, ".000" gives ".500", and ".999" gives ".5". For a whole second, ".999" gives nothing.
            separator = text[0]
            width = len(text) - 1
            digits = f"{nanoseconds:09d}"[:width].ljust(width, "0")
            if text[1] == "9":
                digits = digits.rstrip("0")
            return separator + digits if digits else ""
        return _written(name, time)

    return _PARTS.sub(part, layout)


def _written(name: str, time: dt.datetime) -> str:
    hour = time.hour % 12 or 12
    day_of_year = time.timetuple().tm_yday
    return {
        "January": f"{time:%B}",
        "Jan": f"{time:%b}",
        "Monday": f"{time:%A}",
        "Mon": f"{time:%a}",
        "MST": "UTC",
        "d002": f"{day_of_year:03d}",
        "uu2": f"{day_of_year:3d}",
        "d01": f"{time.month:02d}",
        "d1": f"{time.month}",
        "d02": f"{time.day:02d}",
        "u2": f"{time.day:2d}",
        "d2": f"{time.day}",
        "d15": f"{time.hour:02d}",
        "d03": f"{hour:02d}",
        "d3": f"{hour}",
        "d04": f"{time.minute:02d}",
        "d4": f"{time.minute}",
        "d05": f"{time.second:02d}",
        "d5": f"{time.second}",
        "d2006": f"{time.year:04d}",
        "d06": f"{time.year % 100:02d}",
        "PM": "PM" if time.hour >= 12 else "AM",
        "pm": "pm" if time.hour >= 12 else "am",
        "under": "_",
    }[name]
