"""The true time, and how far from it the cluster's time may be (docs/reference/clocks.md).

No disturbance sets most clocks of a cluster ahead: a start with such clocks ends lifetimes early, by design. Clocks that are
behind loosen the bounds. A promotion passes the time on, so the same bounds apply to both clusters.
"""

from typing import Final

from conclave.core.state.clock import UNMARKED_NS_MAX
from tests.simulator.nodes.loop import Process, VirtualLoop
from tests.simulator.nodes.server import EPOCH

SLACK_SECONDS: Final = 1.0
"""For the error of a reading, and for the time of a commit."""
UNMARKED_SECONDS: Final = UNMARKED_NS_MAX / 1e9


class Times:
    """The bounds of one seed.

    Attributes:
        lag_seconds: the most that a leader's time has been behind. It catches up when the clocks are corrected.
    """

    def __init__(self, loop: VirtualLoop) -> None:
        self.lag_seconds = 0.0
        self._loop = loop
        self._slow_since_seconds: float | None = None
        self._restarted: set[Process] = set()

    def error_seconds(self, time_ns: int) -> float:
        """Return how far a time is ahead of the true one."""
        return time_ns / 1e9 - EPOCH.timestamp() - self._loop.world_time()

    def clock_set_back(self) -> None:
        """Record that a wall clock is behind."""
        self._slow_since_seconds = self._slow_since_seconds or self._loop.world_time()

    def leads_after_restart(self, process: Process) -> None:
        """Record a leader that may continue beyond the log, once, because it cannot trust its clock."""
        if self._slow_since_seconds is not None:
            self._restarted.add(process)

    @property
    def ahead_seconds_max(self) -> float:
        """The bound for leaders and for the log."""
        return SLACK_SECONDS + UNMARKED_SECONDS * len(self._restarted)

    @property
    def behind_seconds_max(self) -> float:
        """The bound for leaders: with slow clocks, the time may stand still, and forget what it has not logged."""
        if self._slow_since_seconds is None:
            return SLACK_SECONDS
        return SLACK_SECONDS + UNMARKED_SECONDS + self._loop.world_time() - self._slow_since_seconds

    @property
    def early_seconds_max(self) -> float:
        """How early a lifetime may end. A standby that starts with a slow clock is cautious, too."""
        caution_seconds = 0.0 if self._slow_since_seconds is None else UNMARKED_SECONDS
        return self.ahead_seconds_max + self.lag_seconds + caution_seconds
