"""Timing of consensus: durations in seconds, the clock, and the ticks.

The Raft core counts time in ticks, by default of 10 ms, but most ticks have nothing to do. So `Ticker` plans how many ticks
it can sleep through, and reports them together. For example, a leader whose next heartbeat is due in 5 ticks wakes once,
after 50 ms.

Rules enforced here:

* The clock includes the time that the machine is suspended (CLOCK_BOOTTIME), because a read lease must not outlive a
  suspension. The clock may miss a pause by a hypervisor; only `Timing.confirms_reads` keeps reads correct then.
* Each tick stands for one interval that has passed, and ticks that were slept through are counted before the next message.
  A leader's message restarts the time in which a follower helps no other node to be elected (`READ_LEASE_TICKS`). Earlier
  ticks that were counted after the message would end that time too early.
* If the timer is late (a busy loop, a stopped process), the missed ticks are not replayed. Only the planned ones count, and
  the delay is reported with them.
"""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec import Struct

TICK_SECONDS: Final = 0.010
HEARTBEAT_TICKS: Final = 5
READ_LEASE_TICKS: Final = 20
"""L, the leader stickiness: for this many ticks after a leader's message, a node helps no other node to be elected."""
ELECTION_TICKS: Final = 50
"""T: without a leader, a node campaigns after T to 2T - 1 ticks."""
DEFERRAL_TICKS: Final = 6 * ELECTION_TICKS
"""An unhealthy node leaves an election to fitter ones for this long. Then it campaigns, because they may need its log."""
SLEEP_TICKS_MAX: Final = 2 * HEARTBEAT_TICKS
"""The longest sleep. Heartbeats wake a follower before its timer does, and a stall counts as at most this many ticks."""
READ_LEASE_FRACTION: Final = 0.9
READ_LEASE_MARGIN_TICKS: Final = 1
"""The read lease is shorter than L: clocks may differ by a tenth, and ticks are counted, not measured."""
FENCE_SECONDS_MIN: Final = 1.0
"""The lower limit of `Timing.fence_seconds`."""
EARLY_FRACTION: Final = 0.05
"""Event loops count in milliseconds; a timer that is early by at most this part of an interval counts as on time."""


class Timing(Struct, frozen=True):
    """Durations in seconds, all scaled by Vault's `performance_multiplier`."""

    multiplier: float = 1.0
    confirms_reads: bool = False  # whether a majority confirms each read of the leader, instead of a read lease

    @property
    def tick_seconds(self) -> float:
        """One tick of the core."""
        return TICK_SECONDS * self.multiplier

    @property
    def election_seconds(self) -> float:
        """T, the shortest election timeout."""
        return ELECTION_TICKS * self.tick_seconds

    @property
    def read_lease_seconds(self) -> float:
        """How long after the sending of a heartbeat no other node can be elected, if a quorum acknowledges it."""
        return (READ_LEASE_FRACTION * READ_LEASE_TICKS - READ_LEASE_MARGIN_TICKS) * self.tick_seconds

    @property
    def leaderless_seconds(self) -> float:
        """How long a node may be without a leader and count as healthy: several elections."""
        return 10 * self.election_seconds

    @property
    def fence_seconds(self) -> float:
        """How long a write may be pending before the node gives up leadership."""
        return max(2 * self.election_seconds, FENCE_SECONDS_MIN)


def boot_seconds() -> float:
    """Return the seconds of a clock that never goes back and includes the time that the machine is suspended."""
    return time.clock_gettime(_CLOCK)


_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
boot_ns: Final[Callable[[], int]] = partial(time.clock_gettime_ns, _CLOCK)
"""Like `boot_seconds`, in nanoseconds. Each request calls it several times, so a `partial` saves the Python frame."""


class Ticker:
    """Counts ticks, and sleeps through those at which nothing is due.

    Args:
        interval_seconds: between two ticks.
        on_ticks: called with the delay in seconds, and the number of ticks that have passed.
        ticks_until_due: returns how many ticks may pass before `on_ticks` must be called; at least 1.
        clock: seconds, monotone.
    """

    def __init__(
        self,
        interval_seconds: float,
        on_ticks: Callable[[float, int], None],
        ticks_until_due: Callable[[], int],
        clock: Callable[[], float] = boot_seconds,
    ) -> None:
        self._interval_seconds = interval_seconds
        self._on_ticks = on_ticks
        self._ticks_until_due = ticks_until_due
        self._clock = clock
        self._last = clock()  # the time of the last counted tick
        self._planned_ticks = 1
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Start; the first tick comes after one interval."""
        self._last = self._clock()
        self._plan(1)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._planned_ticks = 1

    def catch_up(self) -> None:
        """Count the ticks that have passed during a sleep. Call it before each message that may restart a timeout."""
        if self._planned_ticks > 1 and self._clock() - self._last >= self._interval_seconds:
            self._count()

    def reconsider(self) -> None:
        """Shorten the sleep if something has become due earlier."""
        if self._planned_ticks > 1 and self._ticks_until_due() < self._planned_ticks:
            self._count()

    def _plan(self, ticks: int) -> None:
        self.stop()
        self._planned_ticks = ticks
        seconds = self._last + ticks * self._interval_seconds - self._clock()
        self._timer = asyncio.get_running_loop().call_later(max(0.0, seconds), self._count)

    def _count(self) -> None:
        now = self._clock()
        # Count only the intervals that have really passed. `catch_up` and `reconsider` call this before the timer is due.
        # The timer may be early, too: loops measure it from the start of their iteration, which may be a while ago.
        ticks = min(int((now - self._last) / self._interval_seconds + EARLY_FRACTION), self._planned_ticks)
        late_seconds = max(0.0, now - self._last - self._planned_ticks * self._interval_seconds)
        # After a whole sleep, counting restarts now, which drops missed ticks. After a shorter one, the begun tick is kept.
        self._last = now if ticks == self._planned_ticks else self._last + ticks * self._interval_seconds
        try:
            if ticks:
                self._on_ticks(late_seconds, ticks)
        finally:
            if self._timer is not None:  # otherwise, `on_ticks` has stopped it
                self._plan(self._ticks_until_due())
