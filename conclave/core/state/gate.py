"""Decides whether a node may serve from its own state (`StateGate`), and with its own clock (`ClockGate`).

A *gate* is a few flags that the code for requests consults, with a queue of *held* requests, which wait for a change.

After unsealing, a node checks its state for damage. A state is *in dispute* if it differs from that of another member.

    its state                        a standby      the leader
    is checked after unsealing       forwards       holds requests
    is corrupt, or in dispute        forwards       rejects them

Routes with `Works.ON_UNCHECKED_STATE` always pass, as far as the records of their token can be read.

`StateGate` also carries three decisions of `core/node/role_gate.py`, which come from the cluster's backup archives:

* `holds_writes`: a primary is searching its archive for a *claim*, which would show that a secondary was promoted.
* `is_looking`: the node has just started, perhaps on an old disk, and has not read its archives yet.
* `is_stopped`: an archive has writes that the cluster lacks.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from conclave.cluster.clock_steps import STEP_NS_MIN
from conclave.cluster.health import Check, Health
from conclave.core.routing.places import Places
from conclave.sdk.engine import Request, Works
from conclave.sdk.errors import Unavailable

CORRUPT: Final = "the state of this node is corrupt; if there are other nodes, try again: they have the same data"
SALVAGE: Final = (
    "without a healthy node or a backup, `conclave operator raft snapshot save -salvage` saves the intact records"
)
CHECKING: Final = "this node is checking its state after unsealing; try again"
LOOKING_FOR_CLAIM: Final = "this node is checking whether another cluster has been promoted; try again"
HELD_MAX: Final = 4096
"""Requests that wait for the end of the check; further ones are rejected."""
_IMPOSSIBLE_ORIGIN_NS: Final = -(1 << 63)


class StateGate:
    """The gate of one node. Every method runs on the event loop.

    Args:
        on_changed: called after a change of `is_open` or `fault`.

    Attributes:
        is_open: whether the node may serve from its state.
        fault: why the state must not be used, and what to do; empty if nothing is known against it.
        holds_writes: whether writes wait although the gate is open.
        is_looking: whether requests wait for the first read of the archives after a start (`core/standing.py`).
        is_stopped: whether the cluster rejects requests, because its archive has writes that it lacks.
        is_serving: whether it is open, and neither looking nor stopped. Otherwise, all requests go to the active node.
    """

    def __init__(self, health: Health, on_changed: Callable[[], None]) -> None:
        self.is_open = True
        self.is_serving = True
        self.fault = ""
        self.holds_writes = False
        self.is_looking = False
        self.is_stopped = False
        self._on_changed = on_changed
        self._health = health
        self._is_checking = False
        self._held: list[Callable[[], None]] = []
        health.subscribe(self._health_changed)

    def admits(self, request: Request, places: Places) -> bool:
        """Tell whether a request may be served from the state now."""
        # This judges only the state. A request that passes can still wait for `holds_writes` or `is_looking`, which
        # `core/node/execution.py` checks for writes. `core/node/local.py` checks `is_looking` for requests about this node.
        return self.is_open or Works.ON_UNCHECKED_STATE in places.of(request.path, request.operation)

    def hold(self, resume: Callable[[], None]) -> None:
        """Queue a request that must wait. `resume` is called at the gate's next change, even if that does not open it.

        Raises:
            Unavailable: the state has a fault, or too many requests wait.
        """
        self.require_intact()
        if len(self._held) >= HELD_MAX:
            raise Unavailable(LOOKING_FOR_CLAIM if self.holds_writes else CHECKING)
        self._held.append(resume)

    def require_intact(self) -> None:
        """Raise `Unavailable` with the reason if the state has a fault."""
        if self.fault:
            raise Unavailable(CORRUPT, self.fault, SALVAGE)

    def set_checking(self, *, is_checking: bool) -> None:
        """Begin or end the check after unsealing."""
        self._is_checking = is_checking
        self.update()

    def update(self) -> None:
        """Open or close according to the node's health."""
        before = (self.is_open, self.fault)
        self.fault = self._reported_fault()
        self.is_open = not (self.fault or self._is_checking)
        self.is_serving = self.is_open and not (self.is_looking or self.is_stopped)
        if (self.is_open, self.fault) != before:
            self._on_changed()
            self._resume_held()

    def restrict(self, *, is_looking: bool, is_stopped: bool) -> None:
        """Set these two attributes, and resume the held requests."""
        self.is_looking = is_looking
        self.is_stopped = is_stopped
        self.is_serving = self.is_open and not (is_looking or is_stopped)
        self._resume_held()

    def hold_writes(self, *, is_held: bool) -> None:
        """Begin or end the wait of writes."""
        self.holds_writes = is_held
        self._resume_held()

    def _resume_held(self) -> None:
        held, self._held = self._held, []
        for resume in held:
            asyncio.get_running_loop().call_soon(resume)

    def _reported_fault(self) -> str:
        return self._health.message(Check.STATE) or self._health.message(Check.STATE_AGREEMENT)

    def _health_changed(self) -> None:
        if self._reported_fault():
            self.update()
        elif self.fault:
            # The fault has ended. The gate opens a moment later: the node has not adopted the keys of a new state yet.
            asyncio.get_running_loop().call_soon(self.update)


class ClockGate:
    """Holds requests after a *step*, a jump of this node's wall clock, until it is known which tokens have expired.

    A step forward may end the lifetimes of tokens and leases, but only once the members have confirmed it and the state
    records it. `system/lifecycle/clocks/timekeeper.py` closes the gate for that time, and then opens it. Before `connect`,
    the gate is always open.

    The *origin* is the wall clock minus the steady clock. It stays the same while both run, so a change reveals a step. Each
    request compares it, so that none is served between the step and the timekeeper's next check.
    """

    def __init__(self) -> None:
        # The timekeeper closes the gate by setting this attribute.
        self.is_closed = False
        self._held: list[Callable[[], None]] = []
        # Until the real clocks are connected, two that stand still never show a step.
        self.connect(lambda: 0, lambda: 0, lambda: None)

    def connect(self, wall_ns: Callable[[], int], steady_ns: Callable[[], int], on_step: Callable[[], None]) -> None:
        """Watch these clocks. `on_step` is called when a request finds that the wall clock was set."""
        self._wall_ns = wall_ns
        self._steady_ns = steady_ns
        self._on_step = on_step
        self._origin_ns = wall_ns() - steady_ns()

    @property
    def origin_ns(self) -> int:
        """The origin with which workers compare their clocks. While the gate is closed, it matches no clock."""
        return _IMPOSSIBLE_ORIGIN_NS if self.is_closed else self._origin_ns

    def holds(self) -> bool:
        """Tell whether a request must wait. After a step, this first calls `on_step`, which may close the gate."""
        if abs(self._wall_ns() - self._steady_ns() - self._origin_ns) >= STEP_NS_MIN:
            self._on_step()
        return self.is_closed

    def take_step(self) -> bool:
        """Store the present origin, and tell whether the wall clock was set since the last call."""
        before_ns, self._origin_ns = self._origin_ns, self._wall_ns() - self._steady_ns()
        return abs(self._origin_ns - before_ns) >= STEP_NS_MIN

    def hold(self, resume: Callable[[], None]) -> None:
        """Call back when the gate opens; raise `Unavailable` if too many requests wait."""
        if len(self._held) >= HELD_MAX:
            raise Unavailable("the clock of this node was just set; try again")
        self._held.append(resume)

    def open(self) -> None:
        """Resume the held requests."""
        self.is_closed = False
        held, self._held = self._held, []
        for resume in held:
            asyncio.get_running_loop().call_soon(resume)
