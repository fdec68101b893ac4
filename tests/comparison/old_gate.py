"""Enforces the cluster's role in replication on one node.

    the cluster is              requests                   jobs    proposals
    a secondary                 `Works.ON_SECONDARY`       none    only local records, from the proposal of a demotion on
    a primary, newly active     writes wait                wait    only local records, until it has checked for a claim
    a primary in doubt          none calls an external system      all
    a primary that is cut off   all                        no expiry or rotation in an external system

A primary is *in doubt* from a start or a long stall until it has read its archive. An ordinary election raises no doubt, and
hardly waits for the check. After any stall, new writes wait for another check. After a long one, jobs wait, too.
A primary with secondaries is *cut off* if it then cannot read the archive for a while.
After an outage, the first reads end neither state: a cluster that was promoted meanwhile has yet to store its claim.
A primary that starts cannot know of an outage. It serves all requests at once, but expiry and rotations wait for as long.
Jobs are all that the active node writes or sends by itself: the work of `Level.JOBS`.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from typing import Final

from conclave.cluster.health import Check
from conclave.core.local_node import Event, LocalNode
from conclave.core.scope import ENDED, Scope
from conclave.core.state.gate import LOOKING_FOR_CLAIM
from conclave.core.state.local_records import REPLICATION_DIRECTORY, LocalKeys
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
ELECTION_SECONDS_MAX: Final = 0.2
"""The wait after an ordinary election: enough for a nearby bucket, and less than clients notice."""
CONFIRMED_SECONDS_MAX: Final = 15.0
"""An election is ordinary if the cluster had a leader without doubt at most this long ago, and no stall since."""
CUT_OFF_SECONDS: Final = 30.0
"""Longer than a hiccup of a bucket, and shorter than people need to decide on a promotion."""
GRACE_SECONDS: Final = 20.0
"""For a forced promotion to store its claim once the bucket is back: a call that hangs, a pause, and another call."""
TICK_SECONDS: Final = 0.25
STALL_SECONDS: Final = 1.0
"""A primary whose event loop has stood still for this long checks for a claim before it starts another write."""
LONG_STALL_SECONDS: Final = 10.0
"""Then jobs wait, too. That cancels running requests and resets lockouts, which an overload must not cause."""
RESTARTS_MAX: Final = 3
"""How often short stalls restart a running check. An overload must not hold the writes for ever."""
FAILED_READS_MAX: Final = 1
"""After more, an archive that responds counts as unreadable instead of slow."""
UNREAD: Final = (
    "this primary has not read its archive since it started or stood still, so another cluster may have been promoted; "
    "if none was, write to sys/replication/dr/primary/resume"
)
CUT_OFF: Final = (
    "expiry and scheduled rotations in external systems wait: this primary cannot read its archive, so another "
    "cluster may have been promoted; if none was, write to sys/replication/dr/primary/resume"
)
JUST_STARTED: Final = (
    f"scheduled changes in external systems wait for {GRACE_SECONDS:.0f} seconds after a primary's start"
)


class RoleGate:
    """Keeps a node's `role`, and decides whether it may run jobs.

    Args:
        check_for_claim: see `Services.check_for_claim`.
        on_changed: called after a change of the role or of `allows_jobs`.
        steady_seconds: a clock that also counts while the machine is suspended.

    Attributes:
        doubt: why calls to external systems wait; empty if they do not. Clients without a token can read it.
        has_secondaries: whether another cluster could be promoted; the archiver sets it.
        is_cut_off: whether it has secondaries, and has not read its archive for a while.
        check_count: rises whenever earlier reads of the archive become outdated.
    """

    def __init__(
        self,
        node: LocalNode,
        check_for_claim: Callable[[], Awaitable[object]],
        on_changed: Callable[[], None],
        steady_seconds: Callable[[], float],
    ) -> None:
        self.allows_jobs = False
        self.doubt = ""
        self.has_secondaries = self.is_cut_off = False
        self.check_count = 0
        self._read_seconds = -math.inf  # the last read of the archive that counted; infinite after `resume`
        self._reachable_since_seconds = self._reached_seconds = -math.inf
        self._confirmed_seconds = self._stalled_seconds = self._long_stalled_seconds = -math.inf
        self._grace_until_seconds = -math.inf  # after a start; only a read from then on ends the grace
        self._node = node
        self._check_for_claim = check_for_claim
        self._on_changed = on_changed
        self._steady_seconds = steady_seconds
        self._active = self._checking = ENDED
        self._holds_jobs = False
        self._restarts = 0  # of the running check
        self._is_responding = False  # the archive, in the running check
        self._failed_reads = 0  # in the running check
        self._ticker: asyncio.TimerHandle | None = None  # on a primary's nodes
        self._awake_seconds = 0.0

    # -- on an unsealed node --

    def follow_role(self, scope: Scope) -> None:
        """Read the role now, and after each change."""
        scope.defer(self._node.store.overlay.subscribe(REPLICATION_DIRECTORY, self._record_changed))
        self._read_role()

    def forget_role(self) -> None:
        """Reset the role, at a seal."""
        self._use(Role())

    def _record_changed(self, _index: int, key: bytes) -> None:
        if key == ROLE_KEY:
            self._read_role()

    def _read_role(self) -> None:
        node = self._node
        try:
            self._use(read_role(view) if (view := node.reading_if_unsealed()) else Role())
        except StorageError as error:  # called by the feed, which must not be blocked; a corrupt state is not served
            node.failure(error)

    def _use(self, role: Role) -> None:
        node = self._node
        if role != node.role:
            node.role, node.pipeline.planner.is_secondary = role, role.is_secondary
            node.store.has_role = role != Role()
            self._schedule_tick()
            if not role.is_primary:
                self._set_doubt("")
                self._confirmed_seconds = -math.inf
            self._read_seconds = self._steady_seconds()
            self._note_confirmation()
            node.publish(Event.ROLE_CHANGED)
            self._consider_jobs()

    # -- on the active node --

    def watch_claims(self, scope: Scope) -> None:
        """Let jobs start; on a primary, only after a check for another cluster's claim, which each stall repeats."""
        self.notice_stall()
        self._active = scope
        scope.defer(self._release)
        scope.defer(lambda: self._set_doubt(""))
        self._begin_check(holds_jobs=True)

    def _begin_check(self, *, holds_jobs: bool) -> None:
        self._checking.end()
        if self._node.role.is_primary:
            self._holds_jobs, self.check_count = holds_jobs, self.check_count + 1
            recent_seconds = self._steady_seconds() - CONFIRMED_SECONDS_MAX
            if self._confirmed_seconds < recent_seconds:
                self.doubt = self.doubt or UNREAD
            is_ordinary = not self.doubt and self._stalled_seconds < recent_seconds
            self._node.store.gate.hold_writes(is_held=True)
            self._checking = self._active.child()
            self._checking.spawn(self._check(is_ordinary=is_ordinary))
        self._consider_jobs()

    def _schedule_tick(self) -> None:
        if self._ticker is not None:
            self._ticker.cancel()
        self._ticker, self._awake_seconds = None, self._steady_seconds()
        if self._node.role.is_primary:
            self._ticker = asyncio.get_running_loop().call_later(TICK_SECONDS, self._tick)

    def _tick(self) -> None:
        self.notice_stall()
        self._note_confirmation()
        self._schedule_tick()

    def _note_confirmation(self) -> None:
        """Remember when the cluster last had a leader without doubt. Messages from before a long stall do not count."""
        now_seconds = self._steady_seconds()
        if self.is_confirmed:
            self._confirmed_seconds = now_seconds
        elif not self._active.is_open and now_seconds - self._long_stalled_seconds > CONFIRMED_SECONDS_MAX:
            for peer in self._node.membership.peers():
                is_other_leader = peer.is_leader and peer.node_id != self._node.node_id
                if is_other_leader and peer.snapshots.is_confirmed_primary and peer.last_contact_seconds is not None:
                    if now_seconds - self._confirmed_seconds > CONFIRMED_SECONDS_MAX:  # It may have just started.
                        self._grace_until_seconds = now_seconds + GRACE_SECONDS
                    self._confirmed_seconds = now_seconds - peer.last_contact_seconds
                    self._read_seconds = -math.inf if peer.snapshots.is_cut_off else self._confirmed_seconds
        self._consider_cut_off()

    def _consider_cut_off(self) -> None:
        is_overdue = self._steady_seconds() - self._read_seconds > CUT_OFF_SECONDS
        is_cut_off = is_overdue and self.is_confirmed and self.has_secondaries
        if is_cut_off != self.is_cut_off:
            self.is_cut_off = is_cut_off
            self._report_doubt()

    @property
    def is_confirmed(self) -> bool:
        """Whether this is the active node of a primary, without doubt."""
        return self._active.is_open and self._node.role.is_primary and not self.doubt

    def confirm(self, check_count: int) -> None:
        """End the doubt, after a read of the archive that began at this `check_count`; not just after an outage."""
        self.notice_stall()
        now_seconds = self._steady_seconds()
        if now_seconds - self._reached_seconds > CUT_OFF_SECONDS:
            self._reachable_since_seconds = now_seconds
        self._reached_seconds = now_seconds
        had_outage = self.is_cut_off or (self.has_secondaries and self.doubt == UNREAD and not self._holds_jobs)
        if self.doubt and self.has_secondaries and not had_outage:
            self._grace_until_seconds = now_seconds + GRACE_SECONDS
        elif self.may_have_successor() and self._reachable_since_seconds > self._read_seconds:
            had_outage = True  # within the grace after a start
        if not had_outage or now_seconds - self._reachable_since_seconds >= GRACE_SECONDS:
            self._end_doubt(check_count)

    def note_failed_read(self) -> None:
        """Let `GRACE_SECONDS` start again: a successor may not have reached the bucket either."""
        self._reached_seconds, self._failed_reads = -math.inf, self._failed_reads + 1

    def note_response(self) -> None:
        """Let a running check wait for a slow archive, until its reads keep failing."""
        if not self._is_responding:
            self._is_responding, self._failed_reads = True, 0

    def _end_doubt(self, check_count: int) -> None:
        if check_count == self.check_count:
            self._read_seconds = self._steady_seconds()
            self._set_doubt("")
            self._note_confirmation()

    def resume(self, check_count: int) -> None:
        """Like `confirm`, on an operator's word. This node does not count as cut off before it has read the archive again."""
        self.notice_stall()
        self._end_doubt(check_count)
        self._read_seconds, self._grace_until_seconds = math.inf, -math.inf
        self._consider_cut_off()

    def raise_doubt(self, reason: str) -> None:
        """Let calls to external systems wait until `confirm`."""
        if self._node.role.is_primary:
            self._confirmed_seconds = -math.inf
            self._set_doubt(reason)

    def _set_doubt(self, reason: str) -> None:
        if reason != self.doubt:
            self.doubt = reason
            self._report_doubt()
            if self.allows_jobs and self._active.is_open:  # Jobs start again: running ones end, waiting ones are due.
                self.allows_jobs = False
                self._on_changed()
                self._consider_jobs()

    def _report_doubt(self) -> None:
        """Not at once: consensus may be calling, and reacts to a node's health."""
        asyncio.get_running_loop().call_soon(lambda: self._node.health.report(Check.OWNERSHIP, self.waiting_reason))

    @property
    def waiting_reason(self) -> str:
        """What waits and why, for operators and clients."""
        if self.doubt:
            return f"calls to external systems wait: {self.doubt}"
        return CUT_OFF if self.is_cut_off else ""

    def reason_to_wait(self, is_requested: bool) -> str:
        """Return why a call to an external system must wait, if it must. `is_requested`: a client has caused it."""
        if is_requested and not self.doubt:
            return ""
        return self.waiting_reason or (JUST_STARTED if self.may_have_successor() else "")

    def may_have_successor(self) -> bool:
        """Tell whether expiry and scheduled tasks must leave external systems alone."""
        is_unproven = bool(self.doubt) or self._read_seconds < self._grace_until_seconds
        return self.is_cut_off or (self.has_secondaries and is_unproven)

    def notice_stall(self, seconds_min: float = STALL_SECONDS) -> None:
        """Start a check after a stall. Each write calls this, because the event loop may read sockets before timers run."""
        seconds = self._steady_seconds() - self._awake_seconds
        if self._ticker is not None and seconds > seconds_min:
            self._schedule_tick()
            self._stalled_seconds = self._awake_seconds
            if is_long := seconds > LONG_STALL_SECONDS:
                self._long_stalled_seconds, self._confirmed_seconds = self._awake_seconds, -math.inf
            else:  # Short stalls can keep the ticks from running.
                self._note_confirmation()
            # A running check may have read the archive before the stall, or have used up its time in it.
            self._restarts += self._node.store.gate.holds_writes
            if self._active.is_open and (is_long or self._restarts <= RESTARTS_MAX):
                self._begin_check(holds_jobs=is_long or self._holds_jobs)

    async def _check(self, *, is_ordinary: bool) -> None:
        self._is_responding, limit = False, asyncio.timeout(ELECTION_SECONDS_MAX if is_ordinary else None)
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
        loop = asyncio.get_running_loop()
        end_seconds = loop.time() + SLOW_CLAIM_SECONDS_MAX
        await asyncio.sleep(CLAIM_SECONDS_MAX)
        while self.doubt and loop.time() < end_seconds:
            if not self._is_responding or self._failed_reads > FAILED_READS_MAX:
                break
            await asyncio.sleep(TICK_SECONDS)
        limit.reschedule(loop.time())

    def _release(self) -> None:
        self._holds_jobs, self._restarts = False, 0
        self._node.store.gate.hold_writes(is_held=False)
        self._consider_jobs()

    def _consider_jobs(self) -> None:
        self._consider_cut_off()
        self.allows_jobs = self._active.is_open and not (
            self._node.role.is_secondary or self._holds_jobs or self._is_demoted()
        )
        self._on_changed()

    def _is_demoted(self) -> bool:
        """Tell whether the cluster is a secondary after all proposed entries."""
        node = self._node
        if ROLE_KEY not in node.store.overlay.proposed_keys(REPLICATION_DIRECTORY):
            return node.role.is_secondary
        return read_role(node.reading(node.store.writing(may_share=True))).is_secondary

    def check_write(self, transaction: Transaction, write_set: WriteSet) -> None:
        """Reject a change of replicated records, unless it is part of a promotion."""
        self.notice_stall(LONG_STALL_SECONDS)  # for work that had begun before it
        node, is_demoted = self._node, self._is_demoted()
        if not (is_demoted or self._holds_jobs):
            return
        view = node.reading(transaction)
        if is_demoted and not read_role(view).is_secondary:
            return
        local, changed = LocalKeys(view.barrier), [*write_set.deletes, *(key for key, _ in write_set.puts)]
        if not (changed and all(key in local for key in changed)):
            raise Unavailable(DEMOTED if is_demoted else LOOKING_FOR_CLAIM)
        transaction.events.clear()  # The event log is replicated.
