"""Keeps a node's two times: the cluster's time, by which tokens expire, and the wall clock, which gives dates.

`cluster/clocks.py` compares the members' wall clocks, and `core/state/clock.py` has the rules of the cluster's time. This
module connects both to the node, and reports wrong clocks. Start with `steer`: to *steer* is to adjust the cluster's time by
the wall clocks and the other members.

A *step* here is a jump of the wall clock, not a piece of work. It needs a moment to be confirmed by the other members and
recorded in the state. Until then, this node is *in doubt* about which tokens have expired. So it closes its clock gate, which
holds requests back for at most `HOLD_SECONDS_MAX`.
"""

import asyncio
import contextlib
import logging
import time
from pathlib import Path
from typing import Final

from conclave.cluster.clock_steps import Steps, uncorrected_ns
from conclave.cluster.clocks import TOLERANCE_NS, Comparison
from conclave.cluster.errors import ClusterError
from conclave.cluster.health import Check
from conclave.cluster.timing import boot_ns
from conclave.core.levels import Level
from conclave.core.local_node import Event
from conclave.core.node.forwarding import RpcKind
from conclave.core.node.vault import Vault
from conclave.core.scope import Scope
from conclave.core.state.clock import (
    ACCEPTED,
    GAP_NS_MIN,
    MARK_NS,
    SLEWED_NS_MAX,
    UNDECIDED,
    ClusterClock,
    note_gap,
    note_step,
    stored_offset_ns,
    stored_steps,
    unconfirmed_ns,
    undecided_ns,
    unrecorded_ns,
)
from conclave.core.state.state_machine import ProposalResult, result_of
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.errors import Unavailable
from conclave.storage.errors import StorageError
from conclave.system.lifecycle.clocks.dates import is_offset_new, note_offset
from conclave.system.lifecycle.clocks.time_file import TimeFile

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 1.0
SERVED_AHEAD_NS: Final = 3 * NANOSECONDS // 2
"""The time file (`time_file.py`) says up to which time this node may have served. Each check stores the present plus this.

That covers the period until the next check has written the file. A restart takes about as long.
"""
# An *outlier* is a node whose wall clock differs from that of most members.
REPORT_DELAY_NS: Final = 3 * NANOSECONDS
"""When all clocks are set at once, each node is an outlier until the next announcements arrive."""
# The *offset*, `ahead_ns`, is the cluster's time minus the wall clock.
AHEAD_NS_MIN: Final = NANOSECONDS
"""A smaller difference between the two times is ignored, so that all nodes show the same dates."""
AHEAD_STEP_NS: Final = NANOSECONDS // 10
"""A smaller change of the difference is ignored, so that a node keeps showing the same dates."""
# A *mark* is a log entry with only the time.
LAST_MARK_SECONDS_MAX: Final = 1.0
"""How long a cluster without a quorum delays the stop or seal of a node."""
HOLD_SECONDS_MAX: Final = 2.5
"""How long requests wait after the wall clock was set: for the members' next announcements, and for a commit."""
HOLD_CHECK_SECONDS: Final = 0.02

OUTLIER: Final = "the clock of this node is {} those of most members; correct it"
REJECTING: Final = "other members' certificates are not valid by this node's clock; correct it, or unseal those members"
DISPUTED: Final = "the members' clocks differ, and no majority agrees; correct the wrong ones"
SHIFTED: Final = "the cluster's time is ahead of the wall clock; if the clocks are right, write to sys/clock/reset"
STEPPED: Final = (
    "the wall clock has stepped forward, and tokens that have expired by it are rejected; correct the clocks, or if they "
    "are right, write revoke_expired=true to sys/clock/reset"
)


class Timekeeper:
    """The times of one node, sealed or not. With `has_real_clocks`, requests read them directly, which is faster."""

    def __init__(
        self, node: Vault, clock: ClusterClock, directory: Path | None = None, *, has_real_clocks: bool = False
    ) -> None:
        self._node = node
        self._clock = clock
        node.store.on_rewind = clock.rewind
        self._file = TimeFile(directory) if directory else None
        clock.served_ns = self._file.read_ns() if self._file else 0
        self._clocks = node.replica.clocks
        # `_read_records` copies these four from the state. An operator *accepts* the present offset with a *reset*, a write
        # to `sys/clock/reset`. A recorded step is *unconfirmed* until the next reset.
        self._accepted_ns = 0  # the accepted offset
        self._unconfirmed_ns = 0  # the total length of the unconfirmed steps
        self._undecided_ns = 0  # not 0 while an operator must decide whether a DR primary's steps were pauses
        self._steps: Steps = ()
        # When the wall clock was last set, by the *steady* clock, which counts from any moment and never jumps.
        self._set_at_ns = 0
        self._is_in_doubt = False
        self._gate = node.store.clock_gate
        if has_real_clocks:
            self._gate.connect(time.time_ns, boot_ns, on_step=self.steer)
        else:
            self._gate.connect(self._clocks.own_wall_ns, self._clocks.steady_ns, on_step=self.steer)
        self._failing_since_ns: dict[Check, int] = {}
        self._clocks.connect(clock.progress, self.steer)
        self.steer()

    def follow_level(self, scope: Scope) -> None:
        """Steer when a scope begins and when it ends, before any entry gets a time of the earlier level."""
        scope.defer(self.steer)
        self.steer()

    def start(self, scope: Scope) -> None:
        """Check the clocks each second, and steer for each new state."""
        self._node.subscribe(scope, Event.STATE_REPLACED, self.steer)
        scope.spawn(self._run())

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            try:
                self.check()
            except Exception:  # the edge of the loop: the next check may succeed
                log.exception("the check of the clocks failed")

    def check(self) -> None:
        """Adjust the times, report their faults, and keep the log's time recent."""
        self.steer()
        node = self._node
        found = self._clocks.compare()
        self._report(Check.CLOCK, self._clock_fault(found))
        self._report(Check.CLUSTER_TIME, self._time_fault(found))
        if self._file and self._clock.has_served and not node.is_sealed:
            self._file.store(node.store.now_ns() + SERVED_AHEAD_NS)
        # `overlay.now_ns` is the time of the log's last entry. So an idle cluster gets a mark every `MARK_NS`.
        if node.level >= Level.ACTIVE and node.store.now_ns() - node.store.overlay.now_ns >= MARK_NS:
            with contextlib.suppress(ClusterError):  # The next check, or the next leader, repeats it.
                node.store.mark_time()

    def steer(self) -> None:
        """Adjust both times.

        read the records ▸ steer the cluster's time ▸ measure its difference to the wall clock ▸ record what has changed
        """
        node = self._node
        clocks = self._clocks
        self._read_records()
        was_set = self._gate.take_step()  # whether the wall clock has jumped since the last call
        if was_set:
            self._set_at_ns = clocks.steady_ns()

        began_ns = clocks.steady_ns()
        found = clocks.compare()
        # None if most clocks agree with `found.wall_ns`. Otherwise it is a substitute that is unlikely to be ahead.
        cautious_ns = clocks.cautious_ns(found)
        is_wall_trusted = cautious_ns is None
        expected_ns = self._expected_ns(found.wall_ns if cautious_ns is None else cautious_ns)
        self._clock.steer(expected_ns, clocks.guide(), is_agreed=is_wall_trusted, is_active=node.leads)

        ahead_ns = self._clock.now_ns() - found.wall_ns
        if abs(ahead_ns) < AHEAD_NS_MIN:
            ahead_ns = 0
        error_ns = clocks.steady_ns() - began_ns  # The process may have been stopped between the readings.
        if abs(ahead_ns - node.store.ahead_ns) > AHEAD_STEP_NS + error_ns:
            node.store.ahead_ns = node.pipeline.ahead_ns = ahead_ns

        self._note_gap()
        self.note_offset()
        self._follow_step(found, is_agreed=found.has_majority and is_wall_trusted, was_set=was_set)
        node.background.clock_steered()  # If the offset has changed, this starts the engines' tasks that repair dates.
        node.publish(Event.CLOCK_STEERED)

    def _read_records(self) -> None:
        """Copy the state's records about the clock. A sealed node keeps the last values."""
        if view := self._node.reading_if_unsealed():
            self._clock.was_unsealed = True
            with contextlib.suppress(StorageError):  # The scrubber reports it; the last value stays.
                self._accept(stored_offset_ns(view, ACCEPTED))
                self._steps, self._unconfirmed_ns = stored_steps(view), unconfirmed_ns(view)
                self._undecided_ns = undecided_ns(view)

    def _expected_ns(self, wall_ns: int) -> int:
        """Return what the cluster's time should be at a reading of the wall clock."""
        with_offset_ns = wall_ns + self._accepted_ns
        # The cluster's time is *settled* once it no longer jumps with the wall clock, as it does after a start.
        if self._clock.is_settled:
            return with_offset_ns
        # After a start, the wall clock may still include the recorded steps. If the cluster's time followed them, leases
        # would be revoked although no operator has accepted the steps. So they are subtracted.
        since_last_entry_ns = with_offset_ns - self._node.store.overlay.now_ns
        return with_offset_ns - uncorrected_ns(self._steps, self._unconfirmed_ns, since_last_entry_ns)

    def _follow_step(self, found: Comparison, *, is_agreed: bool, was_set: bool) -> None:
        """Record a step of the majority's wall clock, and hold requests until the state agrees with that clock."""
        node = self._node
        if node.is_sealed:
            self._is_in_doubt = False
            return
        # What the state lacks: positive for a step forward, and negative for a correction, which sets the clocks back.
        change_ns = unrecorded_ns(node.store.ahead_ns, self._accepted_ns, self._unconfirmed_ns) if is_agreed else 0
        is_unrecorded = change_ns != 0
        is_proposed = False
        if is_unrecorded:
            is_proposed = self._propose_step()
        # The peers' clocks may have been set together with this one, so their earlier readings prove no disagreement.
        seems_to_disagree = found.is_outlier or not is_agreed
        awaits_peers = seems_to_disagree and self._clocks.has_readings_before(self._set_at_ns)
        self._is_in_doubt = is_unrecorded or awaits_peers
        is_forward_step_proposed = is_proposed and change_ns > 0
        # Doubt alone holds no request. The gate closes only when this node's clock has just been set, or this node has just
        # proposed a step forward. So a doubt that outlasts `HOLD_SECONDS_MAX` does not close it again by itself.
        needs_hold = self._is_in_doubt and (was_set or is_forward_step_proposed)
        if needs_hold and not self._gate.is_closed:
            self._gate.is_closed = True
            loop = asyncio.get_running_loop()
            loop.call_soon(self._hold_until, loop.time() + HOLD_SECONDS_MAX)

    def _hold_until(self, deadline: float) -> None:
        """Keep steering while this node is in doubt, at most until the deadline; then open the gate."""
        loop = asyncio.get_running_loop()
        if self._is_in_doubt and loop.time() < deadline:
            loop.call_later(HOLD_CHECK_SECONDS, self._hold_until, deadline)
            self.steer()
        else:
            self._gate.open()
            self._node.publish(Event.CLOCK_STEERED)

    def _propose_step(self) -> bool:
        """Propose the record of a step or its correction, on the active node; return whether anything was proposed."""
        node = self._node
        if node.level >= Level.ACTIVE:
            with contextlib.suppress(ClusterError, StorageError, Unavailable):  # The next check or leader repeats it.
                scope = node.scope(Level.ACTIVE)
                view = node.writing(scope)
                note_step(view)
                if view.transaction.has_changes:
                    node.propose(scope, view, lambda _: None)
                    return True
        return False

    def _note_gap(self) -> None:
        """Propose the record of a gap at once, so that it precedes every deletion by the new time."""
        # A *gap* is a long period without log entries: a stop of the cluster, or a start with clocks that were ahead.
        node = self._node
        store = self._node.store
        if node.level < Level.ACTIVE:
            return
        last_entry_ns = store.overlay.now_ns  # 0 before the first entry
        if last_entry_ns <= 0 or store.now_ns() - last_entry_ns < GAP_NS_MIN:
            return
        with contextlib.suppress(ClusterError, StorageError, Unavailable):  # The next check or leader repeats it.
            scope = node.scope(Level.ACTIVE)
            view = node.writing(scope)
            note_gap(view, store.overlay.now_ns)
            node.propose(scope, view, lambda _: None)

    def note_offset(self) -> None:
        """Propose the record of a changed offset. With it, past times are still shown as the same dates (`dates.py`)."""
        node = self._node
        with contextlib.suppress(ClusterError, StorageError, Unavailable):  # The next check or leader repeats it.
            if node.level >= Level.JOBS and is_offset_new(node.reading()):
                scope = node.scope(Level.JOBS)
                view = node.writing(scope)
                if is_offset_new(view):  # It may be proposed already.
                    note_offset(view)
                    node.propose(scope, view, lambda _: None)

    def _accept(self, accepted_ns: int) -> None:
        # The accepted offset changes at a reset, which stores the present offset. It also changes with another cluster's
        # snapshot, whose offset is larger than the present one by the snapshot's age. Then the time must settle again.
        if accepted_ns != self._accepted_ns and accepted_ns > self._node.store.ahead_ns + TOLERANCE_NS:
            self._clock.unsettle()
        self._accepted_ns = accepted_ns

    def _clock_fault(self, found: Comparison) -> str:
        if found.is_outlier:
            return OUTLIER.format(_direction(found.offset_ns))
        return REJECTING if self._clocks.rejects_majority else ""

    def _time_fault(self, found: Comparison) -> str:
        if not found.has_majority:
            return DISPUTED
        if self._node.is_sealed:
            return ""
        # Positive if the wall clock has gone back since the last reset, and negative if it has jumped forward. The cluster's
        # time makes up a difference of up to `SLEWED_NS_MAX` by itself, so that is no fault.
        shift_ns = self._node.store.ahead_ns - self._accepted_ns
        if shift_ns > SLEWED_NS_MAX:
            return SHIFTED
        if self._undecided_ns:
            return UNDECIDED
        return STEPPED if -shift_ns > SLEWED_NS_MAX else ""

    def _report(self, check: Check, message: str) -> None:
        """Pass a fault to the node's health once it has lasted `REPORT_DELAY_NS`. An empty message clears it at once."""
        health = self._node.health
        now_ns = self._clocks.steady_ns()
        if not message:
            self._failing_since_ns.pop(check, None)
        elif now_ns - self._failing_since_ns.setdefault(check, now_ns) < REPORT_DELAY_NS:
            return
        if message == health.message(check):
            return
        if message:
            log.warning("a clock is wrong", extra={"check": check.label, "reason": message})
        else:
            log.info("the clocks agree again", extra={"check": check.label})
        health.report(check, message)


async def mark_last_time(node: Vault) -> None:
    """Try to commit the time before a node stops serving, so that a restart with a slow clock revives no batch token.

    A standby does so too, because the leader may lose its quorum with it.
    """
    leader = node.replica.leader
    if node.is_sealed or node.store.now_ns() == node.store.overlay.now_ns:
        return
    with contextlib.suppress(ClusterError, TimeoutError):
        async with asyncio.timeout(LAST_MARK_SECONDS_MAX):
            if node.leads:
                await commit_time(node)
            elif leader is not None:
                await node.forwarder.submit(RpcKind.MARK_TIME, b"")


async def commit_time(node: Vault) -> bool:
    """Commit an entry with only the time, on the active node; return whether that has succeeded."""
    if node.level < Level.ACTIVE:
        return False
    try:
        node.store.mark_time()
    except ClusterError:
        return False
    return await result_of(node.store.settled) is ProposalResult.COMMITTED


def _direction(offset_ns: int) -> str:
    return "ahead of" if offset_ns > 0 else "behind"
