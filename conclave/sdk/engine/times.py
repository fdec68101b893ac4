"""The two times of a request: the cluster's time for lifetimes and schedules, the wall clock for dates.

They are equal unless clocks have been wrong (docs/internals/adr/0037-clocks.md). If the wall clock is set back by an hour,
the cluster's time runs on, and is then an hour *ahead*. A *date* is a time by the wall clock.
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
        """Return `ahead_ns` as it was at a cluster's time; the present one for a time to come.

        This default knows no earlier values. A request's context overrides it with those that the state has recorded.
        """
        del time_ns
        return self.ahead_ns

    def to_wall(self, time_ns: int, as_of_ns: int = 0) -> int:
        """Convert a cluster's time to a date. 0 means never, and stays 0; any other time gives at least 1.

        The result is what the wall clock showed at that time. With a later `as_of_ns`, the difference between the two clocks
        at `as_of_ns` applies instead. While the clocks agree, no earlier difference applies.
        """
        if not time_ns:
            return 0
        ahead_ns = self.ahead_at(max(time_ns, as_of_ns)) if self.ahead_ns else 0
        return max(1, time_ns - ahead_ns)

    def from_wall(self, date_ns: int) -> int:
        """Convert a date to a cluster's time. 0 means never, and stays 0; any other date gives at least 1."""
        if not date_ns:
            return 0
        return max(1, date_ns + self.ahead_ns)
