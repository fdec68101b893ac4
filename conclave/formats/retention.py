"""Converts between the time that an archive keeps and its settings `interval` and `retain`. Pure.

An *archive* is a cluster's continuous backup. It writes a base snapshot (a *base*) once per `interval`, and keeps the newest
`retain` of them. Right after a new base, these span only `retain - 1` intervals. So keeping 7 days with daily bases needs
`retain = 8`.
"""

from typing import Final

from conclave.formats.durations import format_short
from conclave.formats.timestamps import SECONDS_OF_A_DAY

RETAIN_MAX: Final = 10_000
KEEP_SECONDS: Final = 7 * SECONDS_OF_A_DAY
"""The time that a new archive keeps by default; long enough to notice a mistake after a weekend."""
INTERVALS_SECONDS: Final = (3600, 6 * 3600, SECONDS_OF_A_DAY)
"""The intervals that `schedule_for` chooses from: the first that needs at most `USUAL_BASES_MAX` bases, or else the last."""
USUAL_BASES_MAX: Final = 750
"""A month of hourly bases. Frequent bases make a restore fast, but each takes the space of the whole state."""


def schedule_for(keep_seconds: int, interval_seconds: int = 0) -> tuple[int, int]:
    """Return an `interval` and a `retain` that keep at least this time. The interval is chosen if `interval_seconds` is 0.

    Raises:
        ValueError: the time is not positive, or needs too many bases.
    """
    if keep_seconds <= 0:
        raise ValueError("the time to keep must be positive")
    fitting = (each for each in INTERVALS_SECONDS if bases_for(keep_seconds, each) <= USUAL_BASES_MAX)
    interval_seconds = interval_seconds or next(fitting, INTERVALS_SECONDS[-1])
    retain = bases_for(keep_seconds, interval_seconds)
    if retain > RETAIN_MAX:
        longest = format_days(kept_seconds(interval_seconds, RETAIN_MAX))
        raise ValueError(f"an archive with an interval of {format_days(interval_seconds)} keeps at most {longest}")
    return interval_seconds, retain


def default_retain(interval_seconds: int) -> int:
    """Return the `retain` that keeps `KEEP_SECONDS`, or the highest one."""
    return min(bases_for(KEEP_SECONDS, interval_seconds), RETAIN_MAX)


def bases_for(keep_seconds: int, interval_seconds: int) -> int:
    """Return the fewest bases that always span a time."""
    intervals = -(-keep_seconds // interval_seconds)  # rounded up
    return intervals + 1  # Right after a new base, n bases span only n - 1 intervals.


def matching_schedule(interval_seconds: int, other_interval_seconds: int, other_retain: int) -> tuple[int, int]:
    """Return an `interval` and a `retain` that keep at least as many bases and as much time as the other settings.

    The result has `interval_seconds`, unless that needs more than `RETAIN_MAX` bases. Then it is the other settings.
    """
    other_kept_seconds = kept_seconds(other_interval_seconds, other_retain)
    needed = max(bases_for(other_kept_seconds, interval_seconds), other_retain)
    return (interval_seconds, needed) if needed <= RETAIN_MAX else (other_interval_seconds, other_retain)


def kept_seconds(interval_seconds: int, retain: int) -> int:
    """Return the time that these settings always keep."""
    return interval_seconds * (retain - 1)


def retains_by_time(sync_interval_seconds: float, local_max_space: int) -> bool:
    """Tell whether an archive guarantees the time of `kept_seconds`, instead of only counting its bases.

    If its newest `retain` bases span less than that time, such an archive keeps older ones, too. It must have a
    `sync_interval`, which means that it also stores the writes between its bases. And it must have no `local_max_space`,
    because the further bases might not fit.
    """
    return bool(sync_interval_seconds) and not local_max_space


def format_days(seconds: int) -> str:
    """Return a duration with days: "7d", "6d23h", "30m"."""
    days, rest = divmod(seconds, SECONDS_OF_A_DAY)
    if not days:
        return format_short(rest)
    if not rest:
        return f"{days}d"
    return f"{days}d{format_short(rest)}"
