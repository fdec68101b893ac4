"""The two times of a request: the cluster's time for lifetimes and schedules, the wall clock for dates.

They are equal unless clocks have been wrong (docs/internals/adr/0037-clocks.md).
"""

from typing import Protocol


class Times(Protocol):
    """Both times, in nanoseconds since 1970."""

    __slots__ = ()

    @property
    def now_ns(self) -> int:
        """The cluster's time, for expiry and tasks; never goes back, even after a failover."""

    @property
    def ahead_ns(self) -> int:
        """The cluster's time minus the wall clock."""

    @property
    def wall_ns(self) -> int:
        """The wall clock, for everything that other systems check or people read; may jump."""
        return self.now_ns - self.ahead_ns

    def ahead_at(self, time_ns: int) -> int:
        """Return `ahead_ns` as it was at a cluster's time; the present one for a time to come."""
        del time_ns
        return self.ahead_ns

    def to_wall(self, time_ns: int, as_of_ns: int = 0) -> int:
        """Convert a cluster's time to a date, by the clocks of that time or of a later `as_of_ns`. 0 stays 0: never."""
        return time_ns and max(1, time_ns - (self.ahead_ns and self.ahead_at(max(time_ns, as_of_ns))))

    def from_wall(self, date_ns: int) -> int:
        """Convert a date to a cluster's time. 0 means never, and stays 0."""
        return date_ns and max(1, date_ns + self.ahead_ns)
