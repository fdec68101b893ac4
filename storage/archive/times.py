"""The dates that an archive can restore. Pure.

An archive has snapshots, its *bases*, and numbered *segments* with the log entries that follow them. A `Header` describes one
segment (`segment.py`). A *period* is a base with the segments that name it.

A segment ends at a *date* of the wall clock (`until_ns`), which can jump in both directions. It also has the cluster's time
(`last.time_ns`; 0 if unknown), which ignores such jumps. So a change in the difference between the two reveals a jump. If the
dates of two segments are two hours apart, and their cluster's times one minute, the wall clock has jumped forward.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from conclave.formats.timestamps import rfc3339
from conclave.storage.archive.segment import Base, Header

JUMP_NS_MIN: Final = 45 * 10**9
"""A smaller difference is no jump of the wall clock.

The cluster's time of a segment is that of its last entry, so this must be more than an idle leader's pause between entries.
It must be less than the step back of the wall clock at which the archive's writer starts a new period.
"""


def is_ahead(one: Header, other: Header) -> bool:
    """Tell whether the wall clock of a segment was ahead of another's, measured by the cluster's time."""
    lead_ns = (one.until_ns - one.last.time_ns) - (other.until_ns - other.last.time_ns)
    return bool(one.last.time_ns and other.last.time_ns) and lead_ns > JUMP_NS_MIN


def goes_back(earlier: Header, later: Header) -> bool:
    """Tell whether a later period repeats the dates of an earlier one, because the wall clock was set back."""
    repeats_dates = later.base.since_ns < earlier.until_ns - JUMP_NS_MIN
    cluster_time_goes_on = 0 < earlier.last.time_ns <= later.last.time_ns
    return repeats_dates and cluster_time_goes_on


class Period(NamedTuple):
    """A base with the last segment that names it. It restores the dates from `base.since_ns` to `last.until_ns`."""

    base: Base
    last: Header

    def covers(self, date_ns: int) -> bool:
        return self.base.since_ns <= date_ns <= self.last.until_ns


class Times:
    """The dates that some periods can restore. Without any, `oldest_ns` and `newest_ns` are 0.

    Args:
        periods: in the order of their segments.

    Attributes:
        ranges: the first and the last date of each stretch without a gap, oldest first.
    """

    def __init__(self, periods: Sequence[Period]) -> None:
        self.ranges: list[tuple[int, int]] = []
        spans = []
        for base, last in periods:
            archive_end = periods[-1].last
            until_ns = last.until_ns
            # If the clock was set back after a period, that period's dates beyond the archive's last date do not count.
            if goes_back(last, archive_end):
                until_ns = min(until_ns, archive_end.until_ns)
            if base.since_ns <= until_ns:
                spans.append((base.since_ns, until_ns))
        for since_ns, until_ns in sorted(spans):
            # A span that overlaps or adjoins the last range extends that range.
            if self.ranges and since_ns <= self.newest_ns + 1:
                range_since_ns, range_until_ns = self.ranges[-1]
                self.ranges[-1] = range_since_ns, max(range_until_ns, until_ns)
            else:
                self.ranges.append((since_ns, until_ns))

    @property
    def oldest_ns(self) -> int:
        return self.ranges[0][0] if self.ranges else 0

    @property
    def newest_ns(self) -> int:
        return self.ranges[-1][1] if self.ranges else 0

    @property
    def gaps(self) -> list[tuple[int, int]]:
        """The restorable dates on both sides of each gap."""
        return [(before_ns, after_ns) for (_, before_ns), (after_ns, _) in pairwise(self.ranges)]

    def explain(self, date_ns: int | None) -> str:
        """Name the dates that are nearest to one that has failed; None stands for the archive's end."""
        if not self.ranges:
            return "the archive cannot restore any time"
        if date_ns is None:
            return f"the archive's newest time is {rfc3339(self.newest_ns)}"
        date = rfc3339(date_ns)
        if date_ns < self.oldest_ns:
            return f"{date} is before the archive's oldest time, {rfc3339(self.oldest_ns)}"
        if date_ns > self.newest_ns:
            return f"{date} is after the archive's newest time, {rfc3339(self.newest_ns)}"
        for since_ns, until_ns in self.gaps:
            if since_ns < date_ns < until_ns:
                ends = f"{rfc3339(since_ns)} and {rfc3339(until_ns)}"
                return f"{date} is in a gap of the archive; the nearest times are {ends}"
        return "try again, or choose an earlier time"
