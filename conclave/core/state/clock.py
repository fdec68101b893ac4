"""The clock for the expiry of tokens and leases: the wall clock, with jumps smoothed out.

A wall clock can be set. If the leader followed a jump of an hour forward, all shorter leases would expire at once,
permanently and on all nodes, because the cluster's time never goes back; after a jump back, they would last longer. So this
clock runs at a steady rate, and approaches the wall clock by at most a tenth of the elapsed time. Only at the start of the
process does it adopt the wall clock directly.

It does not synchronise the clocks of several nodes; the log's own time does that (`ReplicatedState.now_ns`). If that is
ahead, this clock continues from there instead of standing still, because otherwise nothing would expire until it has
caught up.
"""

import logging
from collections.abc import Callable
from typing import Final

log = logging.getLogger(__name__)

SLEW_DIVISOR: Final = 10
"""During the adjustment, a lease of ten hours expires up to an hour early or late."""
LOGGED_NS_MIN: Final = 60 * 10**9
"""Smaller deviations are not logged."""


class SlewedClock:
    """A clock that follows the wall clock slowly.

    Args:
        wall_ns: nanoseconds since 1970; may jump.
        steady_ns: nanoseconds since any moment; never jumps, and includes the time that the machine is suspended.
        reached_ns: the time reached by the log; never goes back.
    """

    def __init__(self, wall_ns: Callable[[], int], steady_ns: Callable[[], int], reached_ns: Callable[[], int]) -> None:
        self._wall_ns = wall_ns
        self._steady_ns = steady_ns
        self._reached_ns = reached_ns
        self._now_ns = wall_ns()
        self._counted_ns = steady_ns()
        self._is_logged = False

    def now_ns(self) -> int:
        """Return nanoseconds since 1970; never less than before, nor than the log's time."""
        counted_ns = self._steady_ns()
        passed_ns = counted_ns - self._counted_ns
        offset_ns = self._wall_ns() - self._now_ns - passed_ns
        most_ns = passed_ns // SLEW_DIVISOR
        self._counted_ns = counted_ns
        self._now_ns = max(self._now_ns + passed_ns + max(-most_ns, min(most_ns, offset_ns)), self._reached_ns())
        self._log_jump(offset_ns)
        return self._now_ns

    def _log_jump(self, offset_ns: int) -> None:
        """Log a large deviation of the wall clock, once per occurrence."""
        has_jumped = abs(offset_ns) >= LOGGED_NS_MIN
        if has_jumped and not self._is_logged:
            log.warning(
                "the wall clock has jumped; the expiry of tokens and leases follows it slowly",
                extra={"ahead_seconds": offset_ns // 10**9},
            )
        self._is_logged = has_jumped
