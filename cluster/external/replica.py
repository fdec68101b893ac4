"""One node's part in a log that an external store keeps: a loop that follows the store, and leads when its turn comes.

The *head* is the store's record of who leads and where the log ends (`records.py`). A node becomes the leader by a *claim*:
a compare-and-swap of the head. The loop is:

    read the head ▸ check its history ▸ catch up ▸ claim it, if its leader is gone ▸ lead until the term is over

One pass through this sequence, up to the claim, is a *step* of the loop; unlike a handler's step, it waits for the store.

Rules enforced here:

* A node leads only after it has applied everything up to the first entry of its term.
* Sealed nodes do not lead, with two exceptions. The *founder*, which initializes a cluster in an empty store, writes the
  first records. And a dead leader's last batch counts as committed only after another write; it may hold the keys for
  unsealing, so a sealed node claims and resigns.
* A read needs the read lease, or an index that the leader has confirmed. A sealed node reads the head instead.
* No fault is final. The loop goes on, and the node resumes when the store is right again.

`election.py`, `leadership.py`, `cache.py` and `history.py` do the work. This module knows no addresses or connections.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, Protocol

from msgspec import structs

from conclave.cluster.errors import JoinRejected, NoQuorum, NotLeader
from conclave.cluster.external import history
from conclave.cluster.external.cache import Cache, Outdated
from conclave.cluster.external.compaction import Compaction, RecordCheck
from conclave.cluster.external.election import Election
from conclave.cluster.external.leadership import Amendment, Leadership
from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.records import DATA_KEYS, Batch, Head
from conclave.cluster.external.stores.store import StoreError, StoreMisconfigured
from conclave.cluster.external.timing import StoreTiming
from conclave.cluster.features import PROTOCOL
from conclave.cluster.health import Check, Health
from conclave.cluster.replica import LogPosition, NodeState, OpenEntry, StateMachine
from conclave.cluster.replication.reads import ReadRounds
from conclave.cluster.replication.repair_schedule import RepairSchedule
from conclave.cluster.runtime import NodeRuntime
from conclave.cluster.waiting import Watch
from conclave.storage.errors import StorageError
from conclave.storage.state.store import StateStore

log = logging.getLogger(__name__)

# A node's *objection* is the reason why it does not follow the store, such as lost writes. It is `LOADING` at first, and
# empty if the node has none.
LOADING: Final = "this node has not loaded the state from the store yet"
FOUNDED: Final = "the store holds a cluster already, or another node is initializing it"
HEADLESS: Final = "the store holds a cluster's data without its head record; restore a backup of the store, or empty it"


class Observer(Protocol):
    """The replica's way to the other nodes."""

    def committed(self, head: Head, batch: Batch) -> None:
        """Send the followers a write of this leader."""

    def leader_changed(self, leader: int) -> None:
        """Handle a new leader; 0: none."""

    def request_read_index(self, leader: int, context: int) -> None:
        """Ask the leader for a read index; the response goes to `read_index_received`."""


class StoreReplica:
    """The replica. Every method runs on the event loop.

    Args:
        raft_id: random, and new for each process.
        state: must be empty; the replica loads it from the store.
        accepted_index: if the store has lost entries, the last one whose loss an operator has accepted; otherwise 0.
        directory: for temporary files.

    Attributes:
        head: the newest one that this node follows; None while it has no cluster.
        is_sealed: set by `set_sealed`.
        check_records: see `Compaction`.
        on_read_lease: gets the expiry of the read lease (0.0: none) and the commit index; see `ClusterNode`.
        on_objection: called when this node starts or ceases to follow the store.
        defers_claim: tells whether this node leaves the next term to fitter ones.
    """

    def __init__(
        self,
        raft_id: int,
        stored: StoredLog,
        machine: StateMachine,
        state: StateStore,
        observer: Observer,
        *,
        health: Health,
        accepted_index: int,
        directory: Path,
        timing: StoreTiming,
        runtime: NodeRuntime,
    ) -> None:
        self.head: Head | None = None
        # A node is *detached* while it follows no cluster.
        self.node_state = NodeState.DETACHED
        self.is_sealed = True
        self.check_records: RecordCheck = lambda _index, _pairs: False
        self.on_read_lease: Callable[[float, int], None] = lambda _until, _index: None
        self.on_objection: Callable[[], None] = lambda: None
        self.defers_claim: Callable[[], bool] = lambda: False
        self._raft_id = raft_id
        self._stored = stored
        self._machine = machine
        self._state = state
        self._observer = observer
        self._accepted_index = accepted_index
        self._directory = directory
        self._timing = timing
        self._runtime = runtime
        self._clock = runtime.clock
        self._election = Election(raft_id, timing)
        self._cache = Cache(stored, machine, state, self._publish_progress)
        self._rounds = ReadRounds(self._request_read_index, runtime.clock, first_context=0)
        self._health = health
        self._repairs = RepairSchedule(health, runtime.clock)
        self._watch = Watch()  # its waiters test their conditions again at each `_publish_progress`
        self._leadership: Leadership | None = None
        self._is_claiming = False
        self._objection = LOADING
        self._founding_id = ""  # of a cluster that this node is founding
        self._heard_at = 0.0  # when the last batch from a leader arrived; 0.0: never
        self._steps_begun = self._steps_ended = 0
        self._stepping = asyncio.Lock()  # keeps `bootstrap` and a step apart
        self._is_due = asyncio.Event()  # set to start the next step without a pause
        self._task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Start, and wait briefly for the state.

        Raises:
            StoreMisconfigured: the store rejects this node.
        """
        try:
            await self._stored.head()
        except StoreMisconfigured as error:
            raise StoreMisconfigured(f"cannot use the store: {error}") from error
        except StoreError, StorageError:
            pass  # The loop tries again, and `fault` has the reason.
        self._task = asyncio.get_running_loop().create_task(self._run(), name="replica")
        await self._watch.until(
            lambda: self._objection != LOADING or bool(self._stored.fault), timeout_seconds=self._timing.read_seconds
        )

    async def stop(self) -> None:
        """Resign if this node leads, and fail all waits."""
        await self.step_down(pause_seconds=float("inf"))
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        self._rounds.close(NoQuorum("this node is stopping"))
        self._watch.close(NoQuorum("this node is stopping"))

    # -- queries --

    @property
    def fault(self) -> str:
        """Why this node does not work; empty if it does."""
        return self._stored.fault or self._objection

    @property
    def objects(self) -> bool:
        """Whether this node has read the store, and cannot follow it."""
        return self._objection not in ("", LOADING)

    @property
    def leader(self) -> int:
        """The id of the leader; 0: unknown."""
        if self.head is None or self._objection:
            return 0
        # The head can still name this node after its term has ended.
        is_former = self.head.leader == self._raft_id and self.node_state is not NodeState.LEADER
        return 0 if is_former else self.head.leader

    @property
    def leader_alive_at(self) -> float:
        """The time of the leader's last sign of life."""
        return self._election.alive_at

    # -- writing --

    def propose(self, data: bytes | OpenEntry) -> LogPosition:
        """See `Replica.propose`."""
        return self._leading().propose(data)

    async def amend(self, **fields: object) -> None:
        """Change fields of the head.

        Raises:
            NotLeader: this node does not lead; the change may have happened.
        """
        await self._leading().amend(Amendment(partial(structs.replace, **fields)))

    def _leading(self) -> Leadership:
        if self._leadership is None or self.node_state is not NodeState.LEADER:
            raise NotLeader("this node does not lead")
        return self._leadership

    # -- reading --

    def has_read_lease(self) -> bool:
        """See `Replica.has_read_lease`."""
        return self._leadership is not None and self._leadership.has_lease()

    async def read_barrier(self) -> int:
        """See `Replica.read_barrier`."""
        if self.has_read_lease():
            return self._cache.index
        if self._objection or self.head is None:
            raise NoQuorum(self.fault or "this node is not part of a cluster")
        with contextlib.suppress(TimeoutError, StoreError, StorageError):
            async with asyncio.timeout(self._timing.read_seconds):
                index = await self._read_index()
                if await self._watch.until(
                    lambda: self._cache.index >= index, timeout_seconds=self._timing.read_seconds
                ):
                    return self._cache.index
        raise NoQuorum(self.fault or "no leader has confirmed in time")

    async def _read_index(self) -> int:
        if self.is_sealed:
            head = await self._stored.head()
            self._is_due.set()
            return 0 if head is None else head.index
        response = self._rounds.join()
        self._rounds.advance()
        return await response

    def _request_read_index(self, context: int) -> None:
        # With a read lease, `confirm` calls back at once, while `ReadRounds` is still starting the round. So the leader
        # delivers its own response in the next iteration of the event loop.
        if self._leadership is not None:
            loop = asyncio.get_running_loop()
            self.confirm(lambda index: loop.call_soon(self.read_index_received, context, index))
        elif self.leader:
            self._observer.request_read_index(self.leader, context)

    def confirm(self, confirmed: Callable[[int], object]) -> None:
        """Call back with a read index; never, if this node does not lead."""
        if self._leadership is not None:
            self._leadership.confirm(confirmed)

    def read_index_received(self, context: int, index: int) -> None:
        """Handle a leader's response."""
        self._rounds.response_received(context, index)

    # -- events --

    def batch_received(self, head: Head, batch: Batch) -> None:
        """Handle a write of another node."""
        known = self.head
        if known is None or self._objection or head.cluster_id != known.cluster_id:
            return
        if head.term.number < known.term.number or not head.includes(self._cache.index, self._cache.term):
            # Either the batch is from an earlier term, or its history lacks this node's last entry. In the second case, the
            # next step reads the head and objects.
            return
        if self._leadership is not None:
            # Another node has taken over. So this node's next write fails, and ends its term.
            self._leadership.show_presence()
            return
        self._heard_at = self._clock()
        # An idle leader on etcd keeps its read lease by *renewals*, which leave the head as it is. A follower that misses
        # such a leader must first stop the renewals with a *challenge*, which replaces the head (`election.py`). So the
        # report of a renewal can bring a head that is older than the known one. It still shows that the leader lives.
        self._election.leader_heard(self._heard_at)
        if head.serial >= known.serial:
            self._follow(head)
        self._cache.offer(head, batch)
        self._rounds.retry(at_once=False)  # A new leader ignores requests until it has caught up.
        if self._cache.index < head.index or not head.leader:
            self._is_due.set()

    def peer_connected(self, peer: int) -> None:
        """Handle a new connection."""
        if self._leadership is not None:
            self._leadership.show_presence()
        elif peer == self.leader:
            # Without a connection, this node could not hear of renewals, so the silence so far is not the leader's fault.
            if not self._heard_at:
                self._election.leader_heard(self._clock())
            self._rounds.retry(at_once=True)

    def peer_lost(self, peer: int) -> None:
        """Handle a broken connection: the peer's process may have ended."""
        if self._leadership is not None:
            self._leadership.show_presence()
        elif peer == self.leader:
            self._election.leader_lost(peer, self._clock())
            self._is_due.set()

    def set_sealed(self, is_sealed: bool) -> None:
        """Handle sealing or unsealing."""
        self.is_sealed = is_sealed
        self._resign_if_sealed()
        self._is_due.set()

    def resign(self, pause_seconds: float) -> None:
        """End this node's term, if it leads, and claim no other for a while."""
        self._election.hold_off(self._clock() + pause_seconds)
        if self._leadership is not None:
            self._leadership.resign()
            self._change_node_state(NodeState.FOLLOWER)

    async def step_down(self, pause_seconds: float) -> None:
        """Resign, also from a term that is being claimed, and wait until the store knows it."""
        self._election.hold_off(self._clock() + pause_seconds)
        await self._watch.until(lambda: not self._is_claiming, timeout_seconds=self._timing.call_seconds)
        leadership = self._leadership
        self.resign(pause_seconds)
        if leadership is not None:
            await self._watch.until(
                lambda: self._leadership is not leadership, timeout_seconds=self._timing.call_seconds
            )

    def consider_repair(self) -> None:
        """Load this node's state from the store again, if a repair is due. A leader resigns, even without a successor."""
        if self._repairs.is_due:
            self.resign(pause_seconds=0)
            self._is_due.set()

    def _resign_if_sealed(self) -> None:
        if self.is_sealed and self.head is not None and self.head.is_founded:
            self.resign(pause_seconds=0)

    # -- founding --

    async def look_for_cluster(self) -> None:
        """See `Membership.look_for_cluster`."""
        if self.head is not None:
            return
        wanted = self._steps_begun + 1  # A step that is running may have read the head before this call.
        is_known = False
        if not self.fault:
            self._is_due.set()
            is_known = await self._watch.until(
                lambda: self._steps_ended >= wanted or self.node_state is NodeState.LEADER,
                timeout_seconds=self._timing.read_seconds,
            )
        if self.node_state is NodeState.DETACHED and (self.fault or not is_known):
            raise NoQuorum(self.fault or "cannot read the store: no response in time")

    async def bootstrap(self, cluster_id: str, authority: bytes) -> None:
        """Take an empty store, or one whose founder has ended, and lead it.

        Raises:
            JoinRejected: the store holds a cluster.
            NoQuorum: it has failed.
        """
        try:
            async with self._stepping:
                has_data = await self._stored.has_data()
                old = await self._stored.head()
                if self._leadership is None:
                    await self._drop_failed_founding(old)
                is_store_founded = old is not None and old.is_founded
                if self.head is not None or self._founding_id or is_store_founded:
                    raise JoinRejected(FOUNDED)
                if old is None and has_data:
                    raise JoinRejected(HEADLESS)
                if old is not None and old.leader != self._raft_id:
                    # Another node may still be founding. If it is alive, it changes the head meanwhile, and the swap fails.
                    await asyncio.sleep(self._timing.silence_seconds)
                if not await self._stored.swap(old, Head(cluster_id, PROTOCOL, authority), deleted=DATA_KEYS):
                    raise JoinRejected(FOUNDED)
                self._founding_id = cluster_id
        except (StoreError, StorageError) as error:
            raise NoQuorum(self._stored.fault or str(error)) from error
        self._is_due.set()
        seconds = 3 * self._timing.call_seconds
        if not await self._watch.until(lambda: self._leads(cluster_id), timeout_seconds=seconds):
            self._founding_id = ""
            raise NoQuorum(self.fault or "this node did not become the leader of the new cluster; see its log")

    def _leads(self, cluster_id: str) -> bool:
        return self.node_state is NodeState.LEADER and self.head is not None and self.head.cluster_id == cluster_id

    # -- the loop --

    async def _run(self) -> None:
        while True:
            self._is_due.clear()
            self._steps_begun += 1
            try:
                await self._step()
                if self._leadership is not None:
                    await self._lead(self._leadership)
            except Outdated:  # The store has changed while the step read it.
                self._is_due.set()
            except StoreError:  # The store's outage must not count as the leader's silence.
                self._election.forget()
            except StorageError as error:
                await self._back_off(f"cannot load the state: {error}")
            except Exception as error:  # the edge of the loop: a node that cannot continue must report it, not hang
                objection = f"cannot continue: {type(error).__name__}"
                if objection != self._objection:
                    log.exception("this node cannot continue")
                await self._back_off(objection)
            self._steps_ended = self._steps_begun
            self._rounds.retry(at_once=False)
            self._publish_progress()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._pause_seconds()):
                    await self._is_due.wait()

    async def _back_off(self, objection: str) -> None:
        """Pause, because the next attempt may load the whole state again, and leave the next term to a healthy node."""
        self._set_objection(objection)
        self._election.hold_off(self._clock() + 2 * self._timing.silence_seconds)
        self._publish_progress()
        await asyncio.sleep(self._timing.silence_seconds)

    def _pause_seconds(self) -> float:
        timing = self._timing
        now = self._clock()
        if self.head is None or self.is_sealed or self.fault:
            return timing.poll_seconds
        # An unsealed node polls fast while it expects a new head: it knows no leader, the leader's batches do not reach it,
        # or the connection to the leader has just broken (`suspects`).
        has_recent_batch = now - self._heard_at < timing.idle_heartbeat_seconds + timing.poll_seconds
        is_leader_in_touch = self.leader and has_recent_batch and not self._election.suspects(self.head, now)
        return timing.poll_seconds if is_leader_in_touch else timing.fast_poll_seconds

    async def _step(self) -> None:
        """Read the head, catch up with it, and claim it if it is time."""
        async with self._stepping:
            known = self.head
            # Take this node's position before the read. Batches that arrive during the read may be newer than the head, and
            # would look like writes that the store has lost.
            cache = self._cache
            applied = history.Position(cache.cluster_id, cache.index, cache.term)
            head = await self._stored.head()
            if await self._drop_failed_founding(head):
                return
            if objection := history.objection(head, applied):
                await self._reject_history(head, applied, objection)
                return
            if head is None or not (head.is_founded or head.cluster_id == self._founding_id):
                # There is no cluster to follow yet. If a write of this node's founding has failed, only a successful write
                # would clear that fault, and none will come.
                self._stored.forget_failed_write()
                self._set_objection("")
                return
            if self.head is known:  # otherwise, the leader has sent a newer one
                self._follow(head)
            if self._repairs.is_due and cache.index:
                await self._repair()
            await cache.catch_up(head, head.committed)
            self._set_objection("")
            await self._stand_for_election(head)

    async def _reject_history(self, head: Head | None, applied: history.Position, objection: str) -> None:
        """Handle a store that does not continue this node's history: object, unless an operator has accepted the loss."""
        if head is None:
            self._set_objection(objection)
            return
        if not history.is_accepted(head, applied, self._accepted_index):
            self._set_objection(objection)
        # This marks a head that lacks this node's entries, which stops all nodes, or removes the mark of an accepted loss.
        # It returns whether it has tried such a write. The next step then reads the result.
        if await history.record_loss(self._stored, head, applied, self._accepted_index):
            await asyncio.sleep(self._timing.fast_poll_seconds)  # The write may fail each time.
            self._is_due.set()

    async def _stand_for_election(self, head: Head) -> None:
        """Claim the head or challenge its leader, if it is time. A sealed node does so only to finish pending writes."""
        # The two exceptions for a sealed node: the first records are incomplete, or the last batch is not committed yet.
        has_pending_writes = not head.is_founded or head.committed < head.index
        if self.is_sealed and not has_pending_writes:
            return
        if self._election.may_claim(head, self._clock(), defers=self.defers_claim()):
            await self._claim(head)
        elif self._election.should_challenge(head, self._clock()):
            challenged = await self._stored.replace(head, head.challenged())
            if challenged is not None and self.head == head:
                self._follow(challenged)

    async def _repair(self) -> None:
        finding = self._health.message(Check.STATE)
        try:
            await self._cache.repair()
        except Exception:
            self._health.report(Check.STATE, finding)  # A failed installation clears it, but may leave the old state.
            raise
        finally:
            self._repairs.copy_ended()

    async def _drop_failed_founding(self, head: Head | None) -> bool:
        """Become detached again if the founder's term has ended before the first records were complete.

        Returns whether this node has dropped the founding. `head` is the one that was just read from the store.
        """
        known = self.head
        if known is None or known.is_founded:
            return False
        if head is not None and head.cluster_id == known.cluster_id:
            # The founding stands if it is complete, or if this node has yet to claim its first term. Otherwise that term
            # has ended: this method never runs while the node leads.
            awaits_first_term = self._founding_id and not known.terms
            if head.is_founded or awaits_first_term:
                return False
        await self._cache.clear()
        self.head = None
        self._founding_id = ""
        self._change_node_state(NodeState.DETACHED)
        self._is_due.set()
        return True

    def _follow(self, head: Head) -> None:
        before, self.head = self.head, head
        self._election.observe(head, self._clock())
        if self.node_state is NodeState.DETACHED:
            self._change_node_state(NodeState.FOLLOWER)
        if before is None or (before.term, before.leader) != (head.term, head.leader):
            self._observer.leader_changed(head.leader)
            self._rounds.retry(at_once=True)

    def _set_objection(self, objection: str) -> None:
        if objection and objection != self._objection:
            if objection == history.BEHIND:
                log.warning("this node waits", extra={"reason": objection})
            else:
                log.critical("this node has stopped", extra={"reason": objection})
        self._objection = objection
        self.on_objection()

    def _publish_progress(self) -> None:
        leadership = self._leadership
        self.on_read_lease(0.0 if leadership is None else leadership.lease_until, self._cache.index)
        self._watch.notify()

    # -- leading --

    async def _claim(self, old: Head) -> None:
        wanted = old.claimed_by(self._raft_id)
        self._is_claiming = True
        try:
            # A term begins with an empty entry.
            first_batch = Batch(wanted.term, first_index=old.index + 1, entries=[b""])
            head = await self._stored.append(old, wanted, first_batch)
            # The claim is lost if another write came first, or if a later leader's head has arrived during the call.
            if head is None or (self.head is not None and self.head.serial > head.serial):
                return
            self._follow(head)
            await self._cache.catch_up(head, head.index)
        finally:
            self._is_claiming = False
        if self.head is head and self._cache.index == head.index:  # otherwise, a later leader has sent its batches
            self._leadership = Leadership(head, self._stored, self._committed, self._timing, self._clock)

    async def _lead(self, leadership: Leadership) -> None:
        log.info("leads", extra={"raft_term": leadership.head.term.number})
        compaction = Compaction(
            leadership,
            self._stored,
            self._machine,
            self._state,
            self.check_records,
            directory=self._directory,
            timing=self._timing,
            runtime=self._runtime,
        )
        compacting = asyncio.get_running_loop().create_task(compaction.run(), name="compaction")
        try:
            self._resign_if_sealed()
            if self._election.holds_off(self._clock()):  # It was told to resign during the claim.
                leadership.resign()
            self._change_node_state(NodeState.FOLLOWER if leadership.is_resigning else NodeState.LEADER)
            self._rounds.retry(at_once=True)
            await leadership.run()
        finally:
            self._leadership = None
            self._change_node_state(NodeState.FOLLOWER)
            self._is_due.set()
            compacting.cancel()
            await asyncio.gather(compacting, return_exceptions=True)

    def _committed(self, head: Head, batch: Batch) -> None:
        assert self._leadership is not None, "only a leader commits"
        self._follow(head)
        self.on_read_lease(self._leadership.lease_until, head.index)  # before any response depends on it
        self._cache.apply(head, batch)
        self._observer.committed(head, batch)
        self._resign_if_sealed()

    def _change_node_state(self, node_state: NodeState) -> None:
        if node_state is not self.node_state:
            self.node_state = node_state
            self._machine.node_state_changed(node_state, self.head.term.number if self.head is not None else 0)
        self._publish_progress()
