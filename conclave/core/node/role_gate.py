"""Enforces the cluster's role in replication on one node.

A *primary* cluster writes a continuous backup to a bucket, its *archive*, and a *secondary* cluster replays that archive.
The problem is that a secondary may have been promoted while this primary was down or suspended. Both would then rotate the
same passwords. A promoted cluster stores a *claim* in the archive, so a primary reads the archive before it acts.

    the cluster is              requests                   jobs    proposals
    a secondary                 `Works.ON_SECONDARY`       none    only local records, as soon as its demotion is proposed
    a primary, newly active     writes wait                wait    only local records, until it has checked for a claim

*Jobs* are all that the active node writes or sends by itself: the work of `Level.JOBS`. *Local* records describe one cluster,
such as its seal, and are not replicated (`core/state/local_records.py`).

The state machine `Standing` decides what else waits; read `core/standing.py` first. This module gives it the events, and acts
on its state. `system/backup/archiving/` reads the archive, and reports the results here.

A *check* is a search of the archive for a claim. It runs when a node becomes active, and after each *stall*: a time in which
the event loop stood still. From a start or a long stall until it has read its archive, a primary is *in doubt*.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

from conclave.cluster.health import Check
from conclave.core.local_node import Event, LocalNode
from conclave.core.scope import ENDED, Scope
from conclave.core.standing import LONG_STALL_SECONDS, Look, Standing, State, Waits
from conclave.core.state.gate import LOOKING_FOR_CLAIM
from conclave.core.state.local_records import REPLICATION_DIRECTORY, LocalKeys
from conclave.core.state.loss import LOSS_KEY, Loss, read_loss
from conclave.core.state.role import DEMOTED, ROLE_KEY, Role, read_role
from conclave.sdk.errors import Unavailable
from conclave.storage.errors import StorageError
from conclave.storage.state.transaction import Transaction
from conclave.storage.state.writeset import WriteSet

log = logging.getLogger(__name__)

CLAIM_SECONDS_MAX: Final = 5.0
"""How long a primary's new active node waits for its archive. Cut off from it, the cluster must still serve."""
SLOW_CLAIM_SECONDS_MAX: Final = 60.0
"""The same for a primary in doubt whose archive has responded. It is only slow, and may hold a claim."""
# An election is *ordinary* if the cluster had a leader without doubt shortly before. Such an election raises no doubt.
ELECTION_SECONDS_MAX: Final = 0.2
"""The wait after an ordinary election: enough for a nearby bucket, and less than clients notice."""
TICK_SECONDS: Final = 0.25
"""The timer's period. A late tick reveals a stall."""
STALL_SECONDS: Final = 1.0
"""A primary whose event loop has stood still for this long checks for a claim before it starts another write."""
RESTARTS_MAX: Final = 3
"""How often short stalls restart a running check. An overload must not hold the writes for ever."""
FAILED_READS_MAX: Final = 1
"""After more failed reads in one check, an archive that responds counts as unreadable instead of slow."""


class RoleGate:
    """Keeps a node's `role`, and decides whether it may run jobs.

    Args:
        check_for_claim: see `Services.check_for_claim`.
        on_changed: called after a change of the role or of `allows_jobs`.
        steady_seconds: a clock that also counts while the machine is suspended.
    """

    def __init__(
        self,
        node: LocalNode,
        check_for_claim: Callable[[], Awaitable[object]],
        on_changed: Callable[[], None],
        steady_seconds: Callable[[], float],
    ) -> None:
        self.allows_jobs = False
        self.standing = Standing()
        # The *loss* is the stored finding that this cluster lacks writes, or may lack them (`core/state/loss.py`).
        # This is the record. `standing.loss` is the state that follows from it: `STOPPED`, `RECOVERED` or None.
        self.loss = Loss()
        self._node = node
        self._check_for_claim = check_for_claim
        self._on_changed = on_changed
        self._steady_seconds = steady_seconds
        self._active = ENDED  # the scope of `Level.ACTIVE`; it is open while this node is the active one
        self._checking = ENDED  # the scope of the latest check, within `_active`
        self._restarts = 0  # of the running check
        self._is_responding = False  # whether the archive has responded in the running check
        self._failed_reads = 0  # in the running check
        self._ticker: asyncio.TimerHandle | None = None  # on a primary's nodes
        self._awake_seconds = 0.0  # when the ticker was last set; a stall is measured from then

    # -- on an unsealed node --

    def follow_role(self, scope: Scope) -> None:
        """Read the role now, and after each change."""
        scope.defer(self._node.store.overlay.subscribe(REPLICATION_DIRECTORY, self._record_changed))
        self._read_role()

    def forget_role(self) -> None:
        """Reset the role, at a seal."""
        self._use_role(Role())
        self._use_loss(Loss())

    def _record_changed(self, _index: int, key: bytes) -> None:
        if key in (ROLE_KEY, LOSS_KEY):
            self._read_role()

    def _read_role(self) -> None:
        node = self._node
        try:
            view = node.reading_if_unsealed()
            self._use_role(read_role(view) if view else Role())
            self._use_loss(read_loss(view) if view else Loss())
        except StorageError as error:
            # This also runs while an entry is applied, which the error must not interrupt. A corrupt state is not served.
            node.failure(error)

    def _use_role(self, role: Role) -> None:
        node = self._node
        if role != node.role:
            node.role = role
            node.pipeline.planner.is_secondary = role.is_secondary
            node.store.has_role = role != Role()  # With a role, the store calls `check_write` before each proposal.
            self._schedule_tick()
            with self._event() as now:
                self.standing.role_changed(now, is_primary=role.is_primary)
            self._note_confirmation()
            node.publish(Event.ROLE_CHANGED)
            self._consider_jobs()

    def _use_loss(self, loss: Loss) -> None:
        node = self._node
        standing = self.standing
        state_before = self.standing.loss
        # `is_resumed` is an operator's declaration that no secondary was promoted (`resume`). `Standing` also sets and
        # clears it itself, so only a change of the stored value overrides it.
        if loss.is_resumed != self.loss.is_resumed:
            standing.is_resumed = loss.is_resumed
        self.loss = loss
        standing.loss = None if node.role.is_secondary else loss.state  # A secondary gets the lost writes again.
        if standing.loss is not state_before:
            self._restart_jobs()
            self._enforce()
            reason = standing.loss.reason if standing.loss else ""
            asyncio.get_running_loop().call_soon(node.health.report, Check.LOST_WRITES, reason)
            node.publish(Event.ROLE_CHANGED)

    def expect_look(self) -> None:
        """Let requests wait for the look. A node with archives calls this after its start, while it is still sealed."""
        # The *look* is the first read of the archives after a start. The node's disk may be an old copy.
        self.standing.started()
        self._node.store.gate.restrict(is_looking=True, is_stopped=False)

    def note_look(self, look: Look) -> None:
        """Note how far the look has come, and let the work go on that no longer has to wait."""
        before = self.standing.look
        self.standing.looked(asyncio.get_running_loop().time(), look)
        if self.standing.look is not before:
            self._enforce()

    def _enforce(self) -> None:
        """Hold or reject requests, and allow or forbid jobs, as the standing now demands."""
        node = self._node
        # `holding` returns a state in which a kind of work waits, or None. With `Waits.REQUESTS`, requests are held. With
        # `Waits.SERVICE`, they are rejected, except those that show or repair the cluster.
        holding = self.standing.holding
        is_stopped = bool(holding(Waits.SERVICE))
        node.pipeline.planner.is_stopped = is_stopped
        node.store.gate.restrict(is_looking=bool(holding(Waits.REQUESTS)), is_stopped=is_stopped)
        self._consider_jobs()

    # -- on the active node --

    def watch_claims(self, scope: Scope) -> None:
        """Let jobs start; on a primary, only after a check for another cluster's claim, which each stall repeats."""
        self.notice_stall()
        # After `raft recover`, the loss may be proposed, but not yet committed. No job may run before it takes effect, so it
        # is read from the uncommitted state.
        if LOSS_KEY in self._node.store.overlay.proposed_keys(REPLICATION_DIRECTORY):
            self._use_loss(read_loss(self._node.reading(self._node.store.writing(may_share=True))))
        self._active = scope
        self.standing.is_active = True
        scope.defer(self._release)
        scope.defer(self._step_down)
        self._begin_check(holds_jobs=True)

    def _begin_check(self, *, holds_jobs: bool) -> None:
        """Cancel a running check. On a primary, start a new one; new writes wait for it, and with `holds_jobs` jobs, too."""
        self._checking.end()
        if self._node.role.is_primary:
            is_ordinary = self.standing.check_began(self._steady_seconds(), holds_jobs=holds_jobs)
            self._node.store.gate.hold_writes(is_held=True)
            self._checking = self._active.child()
            self._checking.spawn(self._check(is_ordinary=is_ordinary))
        self._consider_jobs()

    def _schedule_tick(self) -> None:
        if self._ticker is not None:
            self._ticker.cancel()
        self._ticker = None
        self._awake_seconds = self._steady_seconds()
        if self._node.role.is_primary:
            self._ticker = asyncio.get_running_loop().call_later(TICK_SECONDS, self._tick)

    def _tick(self) -> None:
        self.notice_stall()
        self._note_confirmation()
        self._schedule_tick()

    def _note_confirmation(self) -> None:
        """Give the state machine a tick. A standby first tells it when it last heard from a leader without doubt.

        If that was recent, this node's own election would be an ordinary one, which hardly waits for the check.
        """
        with self._event() as now:
            peers = () if self._active.is_open else self._node.membership.peers()
            for peer in peers:
                is_other_leader = peer.is_leader and peer.node_id != self._node.node_id
                if is_other_leader and peer.snapshots.is_confirmed_primary and peer.last_contact_seconds is not None:
                    self.standing.leader_heard(now, peer.last_contact_seconds, is_cut_off=peer.snapshots.is_cut_off)
            self.standing.ticked(now)

    def _step_down(self) -> None:
        with self._event():
            self.standing.stepped_down()

    def confirm(self, check_count: int) -> None:
        """Note a read of the archive that found no claim. `check_count` is `Standing.check_count` at the read's start."""
        self.notice_stall()
        with self._event() as now:
            self.standing.archive_read(now, check_count)

    def note_failed_read(self) -> None:
        self._failed_reads += 1
        self.standing.read_failed()

    def note_response(self) -> None:
        """Let a running check wait for a slow archive, until its reads keep failing."""
        if not self._is_responding:
            self._is_responding = True
            self._failed_reads = 0

    def resume(self, check_count: int) -> None:
        """Note an operator's declaration that no secondary was promoted; `check_count` is as for `confirm`."""
        self.notice_stall()
        with self._event() as now:
            self.standing.resumed(now, check_count)

    def raise_doubt(self, doubt: State) -> None:
        """Let calls to external systems wait until `confirm`."""
        with self._event():
            self.standing.doubted(doubt)

    @contextmanager
    def _event(self) -> Iterator[float]:
        """Yield the time for an event of the state machine, and then act on its new state."""
        standing = self.standing
        doubt = standing.doubt
        was_cut_off = standing.is_cut_off
        yield self._steady_seconds()
        if (doubt, was_cut_off) != (standing.doubt, standing.is_cut_off):
            self._report_doubt()
        if doubt is not standing.doubt:
            self._restart_jobs()

    def _restart_jobs(self) -> None:
        """End the running jobs, and make the waiting ones due: the node leaves `Level.JOBS`, and returns if it may."""
        if self.allows_jobs and self._active.is_open:
            self.allows_jobs = False
            self._on_changed()
            self._consider_jobs()

    def _report_doubt(self) -> None:
        """Report the doubt to the node's health in the next iteration of the event loop.

        Consensus reacts to a change of health, and may be the caller of this method.
        """
        asyncio.get_running_loop().call_soon(lambda: self._node.health.report(Check.OWNERSHIP, self.waiting_reason))

    @property
    def doubt(self) -> str:
        """Why this primary is in doubt; empty if it is not."""
        return self.standing.doubt.reason if self.standing.doubt else ""

    @property
    def waiting_reason(self) -> str:
        """What waits on a primary and why, for operators and clients."""
        state = self.standing.as_primary
        return "" if state is State.JUST_STARTED else state.message

    def reason_to_wait(self, is_requested: bool) -> str:
        """Return why a call to an external system must wait, if it must. `is_requested`: a client has caused it."""
        state = self.standing.holding(Waits.CALLS if is_requested else Waits.SCHEDULED)
        return state.message if state else ""

    def spared_until_ns(self) -> float:
        """Return a time such that leases issued until then may have renewals that this cluster lacks.

        It is infinite if that holds for all leases, and 0 if for none. When such a lease expires, its secret in an external
        system is *spared*: it is not revoked yet (`core/leases/spared.py`).
        """
        standing = self.standing
        # `standing.look` is set until the look has ended.
        if standing.may_have_successor or standing.look or standing.loss is State.STOPPED:
            return math.inf
        # A loss here is `RECOVERED`: only the leases from before `raft recover` may have lost renewals.
        return self.loss.recovered_ns if standing.loss else 0

    def notice_stall(self, seconds_min: float = STALL_SECONDS) -> None:
        """Start a check after a stall. Each write calls this, because the event loop may read sockets before timers run."""
        seconds = self._steady_seconds() - self._awake_seconds
        if self._ticker is not None and seconds > seconds_min:
            self._schedule_tick()
            # `_schedule_tick` has just set `_awake_seconds` to now, the end of the stall.
            is_long = self.standing.stalled(self._awake_seconds, seconds)
            if not is_long:  # Short stalls can keep the ticks from running.
                self._note_confirmation()
            # A running check must begin again: it may have read the archive before the stall, or used up its time in it.
            is_check_running = self._node.store.gate.holds_writes
            if is_check_running:
                self._restarts += 1
            if self._active.is_open and (is_long or self._restarts <= RESTARTS_MAX):
                self._begin_check(holds_jobs=is_long or self.standing.holds_jobs)

    async def _check(self, *, is_ordinary: bool) -> None:
        """Wait until the search for a claim ends, fails or takes too long; then let writes and jobs go on.

        A failure leaves a doubt in place, so calls to external systems still wait.
        """
        self._is_responding = False
        # After an ordinary election, the limit is fixed. Otherwise, `_expire` decides when the time is up.
        limit = asyncio.timeout(ELECTION_SECONDS_MAX if is_ordinary else None)
        timer = None if is_ordinary else self._checking.spawn(self._expire(limit))
        try:
            async with limit:
                await self._check_for_claim()
        except Exception as error:  # noqa: BLE001  # the edge of a task: no failure may hold the writes for ever
            if not is_ordinary:
                log.warning(
                    "serving without a look for another cluster's claim", extra={"reason": str(error) or "timeout"}
                )
        if timer is not None:
            timer.cancel()
        self._report_doubt()
        self._release()

    async def _expire(self, limit: asyncio.Timeout) -> None:
        """End a check whose archive is silent, unreadable or far too slow."""
        # Each check gets `CLAIM_SECONDS_MAX`. It gets more, up to `SLOW_CLAIM_SECONDS_MAX`, only while the primary is in
        # doubt, the archive has responded, and at most `FAILED_READS_MAX` reads have failed since that first response.
        loop = asyncio.get_running_loop()
        end_seconds = loop.time() + SLOW_CLAIM_SECONDS_MAX
        await asyncio.sleep(CLAIM_SECONDS_MAX)
        while self.doubt and loop.time() < end_seconds:
            if not self._is_responding or self._failed_reads > FAILED_READS_MAX:
                break
            await asyncio.sleep(TICK_SECONDS)
        limit.reschedule(loop.time())

    # Ends the wait of writes and jobs for a check. A doubt stays.
    def _release(self) -> None:
        self.standing.holds_jobs = False
        self._restarts = 0
        self._node.store.gate.hold_writes(is_held=False)
        self._consider_jobs()

    def _consider_jobs(self) -> None:
        with self._event() as now:
            self.standing.consider_cut_off(now)
        self.allows_jobs = self._active.is_open and not (
            self._node.role.is_secondary
            or self.standing.holds_jobs
            or self.standing.holding(Waits.JOBS)
            or self._is_demoted()
        )
        self._on_changed()

    def _is_demoted(self) -> bool:
        """Tell whether the cluster is a secondary after all proposed entries."""
        node = self._node
        if ROLE_KEY not in node.store.overlay.proposed_keys(REPLICATION_DIRECTORY):
            return node.role.is_secondary
        # Nothing is written: `writing` opens a transaction that sees the proposed entries. With `may_share`, it leaves a
        # shared entry open for further writes.
        return read_role(node.reading(node.store.writing(may_share=True))).is_secondary

    def check_write(self, transaction: Transaction, write_set: WriteSet) -> None:
        """Reject a change of replicated records on a secondary, or during a check that holds jobs. A promotion may pass.

        Raises:
            Unavailable: the write is empty, or changes a record that is not local.
        """
        # A new write has called `notice_stall` at its start. This call is for work that had begun before a long stall.
        self.notice_stall(LONG_STALL_SECONDS)
        node = self._node
        is_demoted = self._is_demoted()
        if not (is_demoted or self.standing.holds_jobs):
            return
        view = node.reading(transaction)
        is_promotion = is_demoted and not read_role(view).is_secondary  # `view` includes this write.
        if is_promotion:
            return
        local = LocalKeys(view.barrier)
        changed = [*write_set.deletes, *(key for key, _ in write_set.puts)]
        # `changed` is empty for a write that only adds events.
        if not (changed and all(key in local for key in changed)):
            raise Unavailable(DEMOTED if is_demoted else LOOKING_FOR_CLAIM)
        transaction.events.clear()  # The event log is replicated, so this write must not add to it.
