"""Timing of consensus: durations in seconds, the clock, and the ticks.

Rules enforced here:

* The clock includes the time that the machine is suspended (CLOCK_BOOTTIME), because a read lease must not outlive a
  suspension.
* Two ticks are never closer than one interval; otherwise a follower would stop sticking to its leader too early.
* Missed ticks (a busy loop, a stopped process) are not replayed: a single tick reports the delay.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from msgspec import Struct

TICK_SECONDS: Final = 0.010
HEARTBEAT_TICKS: Final = 5
READ_LEASE_TICKS: Final = 20
"""L, the leader stickiness: for this many ticks after a leader's message, a node helps no other node to be elected."""
ELECTION_TICKS: Final = 50
"""T: without a leader, a node campaigns after T to 2T - 1 ticks."""
READ_LEASE_FRACTION: Final = 0.9
READ_LEASE_MARGIN_TICKS: Final = 1
"""The read lease is shorter than L: clocks may differ by a tenth, and ticks are counted, not measured."""
FENCE_SECONDS_MIN: Final = 1.0
EARLY_FRACTION: Final = 0.05
"""Event loops count in milliseconds; a timer that is early by at most this part of an interval counts as on time."""


class Timing(Struct, frozen=True):
    """Durations in seconds, all scaled by Vault's `performance_multiplier`."""

    multiplier: float = 1.0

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
    def fence_seconds(self) -> float:
        """How long a write may be pending before the node gives up leadership."""
        return max(2 * self.election_seconds, FENCE_SECONDS_MIN)


def boot_seconds() -> float:
    """Return the seconds of a clock that never goes back and includes the time that the machine is suspended."""
    return time.clock_gettime(_CLOCK)


def boot_ns() -> int:
    """Return nanoseconds of that clock."""
    return time.clock_gettime_ns(_CLOCK)


_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


class Ticker:
    """Calls `on_tick` once per interval.

    Args:
        interval_seconds: between two ticks.
        on_tick: called with the delay of this tick in seconds.
        clock: seconds, monotone.
    """

    def __init__(
        self, interval_seconds: float, on_tick: Callable[[float], None], clock: Callable[[], float] = boot_seconds
    ) -> None:
        self._interval_seconds = interval_seconds
        self._on_tick = on_tick
        self._clock = clock
        self._last = clock()
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Start; the first tick comes after one interval."""
        self._last = self._clock()
        self._arm(self._interval_seconds)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _arm(self, seconds: float) -> None:
        self._timer = asyncio.get_running_loop().call_later(seconds, self._fire)

    def _fire(self) -> None:
        now = self._clock()
        late_seconds = now - self._last - self._interval_seconds
        if late_seconds < -EARLY_FRACTION * self._interval_seconds:
            # Loops measure a timer from the start of their iteration, which may be a while ago.
            self._arm(-late_seconds)
            return
        self._last = now
        self._arm(self._interval_seconds)
        self._on_tick(max(0.0, late_seconds))
