"""Holds requests after this node's wall clock was set, until the state says whether lifetimes have ended with that.

Each request looks at the clock, so that none is served between the step and the timekeeper's next check.
"""

import asyncio
from collections.abc import Callable

from conclave.core.state.clock_steps import STEP_NS_MIN
from conclave.core.state.gate import HELD_MAX
from conclave.sdk.errors import Unavailable


class ClockGate:
    """The gate of one node; `system/timekeeper.py` closes and opens it. Without clocks, it is always open."""

    def __init__(self) -> None:
        self.is_closed = False
        self._held: list[Callable[[], None]] = []
        self.connect(lambda: 0, lambda: 0, lambda: None)

    def connect(self, wall_ns: Callable[[], int], steady_ns: Callable[[], int], on_step: Callable[[], None]) -> None:
        """Watch these clocks. `on_step` is called when a request finds that the wall clock was set."""
        self._wall_ns = wall_ns
        self._steady_ns = steady_ns
        self._on_step = on_step
        self._origin_ns = wall_ns() - steady_ns()

    @property
    def origin_ns(self) -> int:
        """The wall clock minus the steady clock with which workers may serve; an impossible one while it is closed."""
        return -(1 << 63) if self.is_closed else self._origin_ns

    def holds(self) -> bool:
        """Tell whether a request must wait."""
        if abs(self._wall_ns() - self._steady_ns() - self._origin_ns) >= STEP_NS_MIN:
            self._on_step()
        return self.is_closed

    def take_step(self) -> bool:
        """Tell whether the wall clock was set since the last call."""
        before_ns, self._origin_ns = self._origin_ns, self._wall_ns() - self._steady_ns()
        return abs(self._origin_ns - before_ns) >= STEP_NS_MIN

    def hold(self, resume: Callable[[], None]) -> None:
        """Call back when the gate opens; raise `Unavailable` if too many requests wait."""
        if len(self._held) >= HELD_MAX:
            raise Unavailable("the clock of this node was just set; try again")
        self._held.append(resume)

    def open(self) -> None:
        """Resume the held requests."""
        self.is_closed, held, self._held = False, self._held, []
        for resume in held:
            asyncio.get_running_loop().call_soon(resume)
