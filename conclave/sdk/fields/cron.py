"""Schedules in cron's notation: the next time at which something is due.

    minute hour day-of-month month day-of-week       "0 3 * * SAT": at 03:00 on Saturdays

Each field accepts `*` or `?`, numbers, lists, ranges and steps. Months and days can have English names; Sunday is 0 or 7. If
both kinds of day are restricted, also by a step, one match is sufficient.

Times are in UTC, or in the zone of a prefix: "CRON_TZ=Europe/Berlin 0 3 * * SAT", or "TZ=…". A time that a change of the
clocks skips is due an hour later; one that it repeats is due once. Pure, except for reading the zone.

Source: crontab(5), and the documentation of robfig/cron, which Vault uses.
"""

import calendar
import datetime as dt
from itertools import pairwise
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from msgspec import Struct

from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest

SCHEDULE_CHARACTERS_MAX: Final = 256
YEARS_MAX: Final = 8
"""How far to search for the next time: 29 February may be eight years away."""
_ZONE_PREFIXES: Final = ("CRON_TZ=", "TZ=")
_MONTHS: Final = {name.upper(): number for number, name in enumerate(calendar.month_abbr) if number}
_DAYS: Final = {"SUN": 0, "MON": 1, "TUE": 2, "WED": 3, "THU": 4, "FRI": 5, "SAT": 6}


class _Field(NamedTuple):
    """One of the five fields of a schedule.

    Attributes:
        step_end: where a step without a range ends, as in "1/2".
        numbers: by their English names.
    """

    name: str
    low: int
    high: int
    step_end: int
    numbers: dict[str, int]


_FIELDS: Final = (
    _Field("minute", low=0, high=59, step_end=59, numbers={}),
    _Field("hour", low=0, high=23, step_end=23, numbers={}),
    _Field("day of the month", low=1, high=31, step_end=31, numbers={}),
    _Field("month", low=1, high=12, step_end=12, numbers=_MONTHS),
    _Field("day of the week", low=0, high=7, step_end=6, numbers=_DAYS),  # "1/2" does not reach 7, the second Sunday.
)


class Schedule(Struct, frozen=True):
    minutes: frozenset[int]
    hours: frozenset[int]
    days: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]  # Sunday is 0
    is_any_day: bool  # The day of the month is unrestricted, as with "*". "1-31" counts as restricted.
    is_any_weekday: bool  # The same for the day of the week.
    zone: dt.tzinfo = dt.UTC

    def has_day(self, date: dt.date) -> bool:
        """Tell whether a day matches."""
        fits_day = date.day in self.days
        fits_weekday = date.isoweekday() % 7 in self.weekdays
        if self.is_any_day or self.is_any_weekday:
            return date.month in self.months and fits_day and fits_weekday
        return date.month in self.months and (fits_day or fits_weekday)

    def next_after(self, time: dt.datetime) -> dt.datetime:
        """Return the first matching minute after a time.

        Raises:
            InvalidRequest: there is none, as for 31 February.
        """
        start = time.replace(second=0, microsecond=0) + dt.timedelta(minutes=1)
        for offset in range(YEARS_MAX * 366):
            day = start.astimezone(self.zone).date() + dt.timedelta(days=offset)
            if not self.has_day(day):
                continue
            for hour in sorted(self.hours):
                for minute in sorted(self.minutes):
                    found = dt.datetime.combine(day, dt.time(hour, minute), self.zone).astimezone(dt.UTC)
                    if found >= start:
                        return found
        raise InvalidRequest("the schedule never matches")

    def longest_gap_seconds(self) -> int:
        """Return the longest time between two matches. In a zone, a change of the clocks may add an hour."""
        # The longest gap lies either between two times of one day, or between the last time of a matching day and the first
        # time of the next one. The distance between matching days is measured in eight sample years.
        dates = (dt.date(2000, 1, 1) + dt.timedelta(days=offset) for offset in range(YEARS_MAX * 366))
        gap_days = max((later - day).days for day, later in pairwise(filter(self.has_day, dates)))
        times = sorted(hour * 3600 + minute * 60 for hour in self.hours for minute in self.minutes)
        first_of_next_day = gap_days * 86_400 + times[0]
        gap = max(later - time for time, later in pairwise([*times, first_of_next_day]))
        return gap if self.zone is dt.UTC else gap + 3600


def parse_schedule(text: str) -> Schedule:
    """Parse a schedule.

    Raises:
        InvalidRequest: it is invalid; the message names the field.
    """
    words = clean_value(text).split() if len(text) <= SCHEDULE_CHARACTERS_MAX else []
    zone: dt.tzinfo = dt.UTC
    if words and words[0].startswith(_ZONE_PREFIXES):
        prefix = words.pop(0)
        zone = _zone(prefix.partition("=")[2])
    if len(words) != len(_FIELDS):
        raise InvalidRequest("a schedule has five fields: minute, hour, day of the month, month and day of the week")
    minutes, hours, days, months, weekdays = map(_numbers, words, _FIELDS, strict=True)
    _, _, day_word, _, weekday_word = words
    return Schedule(
        minutes,
        hours,
        days,
        months,
        frozenset(day % 7 for day in weekdays),
        is_any_day=_is_any(day_word),
        is_any_weekday=_is_any(weekday_word),
        zone=zone,
    )


def next_ns(text: str, after_ns: int) -> int:
    """Return the next time of a schedule, in nanoseconds since 1970.

    Raises:
        InvalidRequest: it is invalid, or never matches.
    """
    after = dt.datetime.fromtimestamp(after_ns // 10**9, dt.UTC)
    return int(parse_schedule(text).next_after(after).timestamp()) * 10**9


def _zone(name: str) -> dt.tzinfo:
    if name in {"", "UTC", "Local"}:  # the nodes of a cluster may have different zones of their own
        return dt.UTC
    try:
        return ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise InvalidRequest(f"the schedule's time zone {name!r} is unknown") from None


def _is_any(word: str) -> bool:
    return any(part in {"*", "?", "*/1", "?/1"} for part in word.split(","))


def _numbers(word: str, field: _Field) -> frozenset[int]:
    found: set[int] = set()
    for part in filter(None, word.split(",")):
        span, slash, step_text = part.partition("/")
        try:
            step = int(step_text) if slash else 1
            first, last = _first_and_last(span, field, has_step=bool(slash))
        except ValueError:
            raise InvalidRequest(f"the schedule's {field.name} {word!r} cannot be read") from None
        if not field.low <= first <= last <= field.high or step < 1:
            raise InvalidRequest(f"the schedule's {field.name} {word!r} is not between {field.low} and {field.high}")
        found |= set(range(first, last + 1, step))
    return frozenset(found)


def _first_and_last(span: str, field: _Field, *, has_step: bool) -> tuple[int, int]:
    """Return the ends of "*", "5" or "MON-FRI"; raises `ValueError`."""
    if span in {"*", "?"}:
        return field.low, field.high
    first_text, dash, last_text = span.partition("-")
    first = int(field.numbers.get(first_text.upper(), first_text))
    if dash:
        return first, int(field.numbers.get(last_text.upper(), last_text))
    if has_step:
        return first, max(first, field.step_end)
    return first, first
