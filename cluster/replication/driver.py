"""The loop around one Raft core: each iteration collects the input, steps the core, and performs its output.

    proposals, messages, durable writes, ticks ─▶ propose ▸ step ▸ ready ─▶ send ▸ write ▸ apply ▸ serve reads

The *core* here is the pure state machine `Raft`, which has no clock, network or disk. The driver passes it ticks and
messages (`step`), and carries out the work that it returns (`Ready`). The *read lease* is the time in which no other node can
be elected, so that the leader may serve reads without asking a quorum (`read_lease.py`).

Rules enforced here, beside those for a driver in the docstring of `cluster.raft`:

* Proposals are appended and sent in batches (group commit), and their indexes are known at once. A batch stays open while
  each event loop iteration adds to it; acknowledgements, heartbeats and commits continue meanwhile. It is appended before
  any step that could change the term or append another entry.
* Proposals are accepted only in the state LEADER: this node leads, has applied all entries of earlier terms, and is not
  handing over. Within a term, that state returns only after everything proposed before has been applied.
* A read of this node's own state needs the read lease, and must include every write that a client may have seen. A commit
  is *revealed* when this node applies it, or sends any frame, which may tell a follower of it. For example, entry 8 is
  committed, but only 7 is applied. Reads at 7 are correct until the next frame leaves. From then on a follower may serve
  entry 8, so reads here wait until it is applied.
* With the read lease, this node serves a follower's request for a read index at once, because a later leader had to
  wait for it to expire. Such a request and its response change nothing in the core, so they take no iteration on either
  node. Without the read lease, a round of heartbeats confirms the index.
* A disk that is full, or does not respond for too long, ends leadership. A failed disk, or a log that contradicts this
  node's acknowledgements, ends this node's part in the cluster (`halt`); `fault` has the reason.
* If an offered snapshot cannot be fetched, the core starts again from the disk, as after a crash.

This module decides when things happen. `proposals`, `outbox` (send), `append_jobs` (write), `applied` (apply), `reads` and
`read_lease` do the work. It knows no addresses, TLS or files: it uses `send`, a `Writer` and an `Observer`.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Protocol

from conclave.cluster.errors import NoQuorum, NotLeader
from conclave.cluster.features import PROTOCOL_MIN
from conclave.cluster.health import Check, Health
from conclave.cluster.membership.records import MembershipRecord, change_for
from conclave.cluster.raft import (
    NO_NODE,
    AppendJob,
    ApplyJob,
    BecameFollower,
    BecameLeader,
    ConfChangeKind,
    ConfChangeV2,
    CorruptLog,
    Message,
    MessageKind,
    ProposalDropped,
    Raft,
    RandomSource,
    Ready,
    Role,
    Snapshot,
    SnapshotTemporarilyUnavailable,
    SoftState,
    StepError,
)
from conclave.cluster.replica import LogPosition, NodeState, OpenEntry, StateMachine
from conclave.cluster.replication.append_jobs import AppendJobs
from conclave.cluster.replication.applied import AppliedLog, removes
from conclave.cluster.replication.compaction import TRAILING_BYTES, TRAILING_ENTRIES
from conclave.cluster.replication.core_settings import core_settings
from conclave.cluster.replication.outbox import Outbox, Send
from conclave.cluster.replication.persistence import DurableLog, Writer, newest_sizes
from conclave.cluster.replication.proposals import Proposals
from conclave.cluster.replication.read_lease import ReadLease
from conclave.cluster.replication.reads import ReadRounds
from conclave.cluster.timing import DEFERRAL_TICKS, ELECTION_TICKS, SLEEP_TICKS_MAX, Ticker, Timing
from conclave.cluster.transport.frames import Channel, Frame
from conclave.cluster.waiting import Watch
from conclave.storage.wal.store import LogStore

log = logging.getLogger(__name__)

READ_SECONDS_MAX: Final = 2.0
"""How long a read waits for a leader's confirmation before it fails."""

_FROM_NETWORK: Final = frozenset(MessageKind) - {
    MessageKind.STORAGE_APPEND_RESPONSE,
    MessageKind.STORAGE_APPLY_RESPONSE,
    MessageKind.PROPOSE,  # requests are forwarded above the log
    MessageKind.TRANSFER_LEADER,  # only a node itself may transfer its leadership
}


class Observer(Protocol):
    """Receives the changes of this node's part in the cluster. Every call comes in the middle of an iteration."""

    def node_state_changed(self, node_state: NodeState) -> None:
        """Handle this node's new state; the state machine already knows it."""

    def leader_changed(self, leader: int) -> None:
        """Handle a new leader; 0: unknown."""

    def change_received(self, change: ConfChangeV2) -> None:
        """Handle a membership change that may not be committed.

        A write that the observer submits during this call is durable before the entry of the change is.
        """

    def membership_changed(self, record: MembershipRecord) -> None:
        """Handle a change of the members."""

    def snapshot_received(self, job: AppendJob, source: int) -> None:
        """Install a snapshot offered by `source`, then call `snapshot_installed` or `abandon_snapshot`."""


class Driver:
    """One node's part in the log. Every method runs on the event loop; faults of peers and the disk raise no exceptions.

    Args:
        raft_id: this node.
        timing: durations.
        log: read here; only `writer` writes it.
        machine: receives committed entries.
        writer: makes the log durable.
        send: sends a frame to a peer; False if it was dropped.
        take_snapshot: returns a snapshot that can be sent; called with the lowest useful index.
        observer: receives changes.
        health: keeps this node's faults, including `fault`.
        clock: seconds, monotone; includes the time that the machine is suspended.
        random: for timeouts and the numbers of reads.

    Raises:
        CorruptLog: the log contradicts the state or this node's acknowledgements.

    Attributes:
        node_state: this node's role, as the state machine sees it.
        defers_campaign: whether it leaves elections to fitter members.
        is_halted: whether it has stopped for good, after `halt` or `close`.
        applied: passes committed entries to the state machine, and knows the last applied one.
        ticker: calls `tick` once its owner has started it.
        watch: lets tasks wait for a condition, which is checked after each iteration.
        on_read_lease: for other processes that read this node's state. It gets the expiry of the read lease (0.0: none)
            and the revealed commit index before each frame is sent, before entries are applied, and at the end of each
            iteration.
    """

    def __init__(
        self,
        *,
        raft_id: int,
        timing: Timing,
        log: LogStore,
        machine: StateMachine,
        writer: Writer,
        send: Send,
        take_snapshot: Callable[[int], Snapshot],
        observer: Observer,
        health: Health,
        clock: Callable[[], float],
        random: RandomSource,
    ) -> None:
        self.node_state = NodeState.FOLLOWER
        self.defers_campaign = False
        self.is_halted = False
        self.watch = Watch()
        self.ticker = Ticker(timing.tick_seconds, self.tick, self._ticks_until_due, clock)
        self.on_read_lease: Callable[[float, int], None] | None = None
        self._send = send
        self._raft_id = raft_id
        self._timing = timing
        self._log = log
        self._machine = machine
        self._writer = writer
        self._take_snapshot = take_snapshot
        self._observer = observer
        self._health = health
        self._stall_ticks = 0  # added to the election timeout after this node's event loop has stalled; see `tick`
        self._clock = clock
        self._random = random
        # With `confirms_reads`, a majority confirms each read, so the read lease gets no duration.
        self._read_lease = ReadLease(0.0 if timing.confirms_reads else timing.read_lease_seconds)
        self._rounds = ReadRounds(self._request_read_index, clock, random.randrange(2**62))
        self._loop = asyncio.get_running_loop()
        self._is_scheduled = False
        self._is_batch_open = False
        self._has_disk_stalled = False
        self._leading_term = 0  # the last term that this node has led; the read lease counts only its heartbeats
        self._node_state_term = 0  # the term in which `node_state` was set
        self._revealed_index = 0  # the commit index when this node last applied entries or sent a frame
        self._outbox = Outbox(lambda: self._raft, self._send_frame, lambda: self.may_change)
        self._jobs = AppendJobs(
            writer,
            snapshot_offered=self._snapshot_offered,
            change_received=observer.change_received,
            durable=self._durable,
        )
        # Compaction keeps the newest entries up to a total size, which includes those from before this start.
        for index, size in newest_sizes(log, entries_max=TRAILING_ENTRIES, bytes_max=TRAILING_BYTES):
            self._jobs.retained.appended(index, (size,))
        self.applied = AppliedLog(raft_id, machine, self._change_applied, health.message(Check.STATE))
        self._begin()

    def _begin(self) -> None:
        """Build the core from the durable state."""
        self.applied.begin(self._log)
        self._jobs.begin()
        self._outbox.forget_notices()
        self._inbox: list[Message] = []
        self._snapshot_source = NO_NODE  # the sender of the last offer of a snapshot
        storage = DurableLog(self._log, self.record.conf_state, self.applied.log_index, self._snapshot)
        self._raft = Raft(core_settings(self._raft_id, self.applied.index), storage, self._random)
        self.applied.attach(self._raft)
        self._proposals = Proposals(self._raft, self._clock)

    def _snapshot(self) -> Snapshot:
        # The core calls this for a member that needs entries which the log no longer has. A new member rejects a snapshot
        # from before its admission. `take_snapshot` returns the snapshot that is already open, unless that is older than
        # the requested index. So this index must include the last admission.
        snapshot = self._take_snapshot(max(self._log.first_index - 1, self.applied.last_addition))
        state = snapshot.meta.conf_state
        known = {*state.voters, *state.learners, *state.voters_outgoing}
        if not known.issuperset(self._raft.tracker.members):
            # The receiver would reject a state in which it does not exist.
            raise SnapshotTemporarilyUnavailable("the newest durable state does not contain every member yet")
        return snapshot

    # -- queries --

    @property
    def fault(self) -> str:
        """Why this node cannot write its log; empty if it can."""
        return self._health.message(Check.LOG)

    @fault.setter
    def fault(self, message: str) -> None:
        self._health.report(Check.LOG, message)

    @property
    def term(self) -> int:
        """The current Raft term."""
        return self._raft.term

    @property
    def leader(self) -> int:
        """The Raft id of the leader; 0: unknown."""
        return self._raft.leader

    @property
    def is_leader(self) -> bool:
        """Whether this node leads, ready to serve or not."""
        return self._raft.role is Role.LEADER

    @property
    def is_handing_over(self) -> bool:
        """Whether a transfer of leadership is under way."""
        return self._raft.transferee != NO_NODE

    @property
    def commit_index(self) -> int:
        """The highest index that this node knows to be committed."""
        return self._raft.commit_index

    @property
    def applied_index(self) -> int:
        """The last entry that the state machine has accepted."""
        return self.applied.index

    @property
    def last_applied(self) -> LogPosition:
        """The position of that entry."""
        return LogPosition(self.applied.term, self.applied.index)

    @property
    def record(self) -> MembershipRecord:
        """The members of the cluster, as of the last applied entry."""
        return self.applied.record

    @property
    def last_entry(self) -> LogPosition:
        """The position of the last entry in this node's log."""
        return LogPosition(self._raft.log.last_term(), self._raft.last_index)

    @property
    def retained_first(self) -> int:
        """The first index that is retained for peers that were briefly unreachable."""
        return self._jobs.retained.first

    @property
    def cap_first(self) -> int:
        """The first index within the most bytes that the log may keep for peers; see `compaction.RetainedBytes`."""
        return self._jobs.retained.cap

    @property
    def is_only_voter(self) -> bool:
        return self.record.conf_state.voters == (self._raft_id,)

    def matches(self) -> dict[int, int]:
        """Return the known last index of each member's log; empty if this node does not lead."""
        if self._raft.role is not Role.LEADER:
            return {}
        return {peer: progress.match for peer, progress in self._raft.tracker.progress.items()}

    def active_matches(self) -> list[int]:
        """Return the known last index of each other member that was active recently."""
        if self._raft.role is not Role.LEADER:
            return []
        members = self._raft.tracker.progress.items()
        return [progress.match for peer, progress in members if peer != self._raft_id and progress.recently_active]

    def peers_in_snapshot(self) -> list[int]:
        """Return the members to which a snapshot is being sent."""
        if self._raft.role is not Role.LEADER:
            return []
        return [peer for peer, progress in self._raft.tracker.progress.items() if progress.pending_snapshot]

    def has_read_lease(self) -> bool:
        """Tell whether this node's applied state is the newest that anyone has seen; see `Replica.has_read_lease`."""
        return self.applied.index >= self._revealed_index and self._is_sole_leader()

    def _is_sole_leader(self) -> bool:
        """Tell whether no other node can lead at this moment, so that this node knows every committed entry."""
        raft = self._raft
        # In a transfer, TIMEOUT_NOW lets its receiver be elected despite the read lease. A single voter has no rival.
        return (
            self.node_state is NodeState.LEADER
            and not raft.has_sent_timeout_now
            and (self._clock() < self._read_lease.until or raft.tracker.is_singleton)
        )

    def _report_read_lease(self) -> None:
        if self.on_read_lease is None:
            return
        until = 0.0
        if self.is_leader and not self.is_halted and self._is_sole_leader():
            is_alone = self._raft.tracker.is_singleton
            until = self._clock() + self._timing.read_lease_seconds if is_alone else self._read_lease.until
        self.on_read_lease(until, self._revealed_index)

    def _reveal_commit(self) -> None:
        self._revealed_index = self._raft.log.committed
        self._report_read_lease()

    def _send_frame(self, peer: int, channel: Channel, frame: Frame) -> bool:
        # The frame may tell the peer of a commit. It may also let the peer elect another leader at once, as a resignation
        # does. Either limits the reads of this node's state, so the readers must know before the frame leaves.
        self._reveal_commit()
        return self._send(peer, channel, frame)

    # -- proposing --

    def propose(self, data: bytes | OpenEntry) -> LogPosition:
        """Queue an entry for the open batch; see `Replica.propose`."""
        if self.node_state is not NodeState.LEADER:
            raise NotLeader("this node does not lead")
        position = self._proposals.add(data, self.applied.index)
        if not self._is_batch_open:
            self._is_batch_open = True
            self._loop.call_soon(self._watch_batch)
        return position

    def _watch_batch(self) -> None:
        """Run once per event loop iteration, until the batch stops growing; the core has nothing to do before that."""
        if self._proposals.is_growing():
            self._loop.call_soon(self._watch_batch)
        else:
            self._is_batch_open = False
            self._iterate()

    def propose_change(self, change: ConfChangeV2) -> LogPosition:
        """Append a membership change.

        Raises:
            NotLeader: this node does not lead; nothing was proposed.
        """
        if self.node_state is not NodeState.LEADER:
            raise NotLeader("this node does not lead")
        self._proposals.flush()
        try:
            index = self._raft.propose_conf_change(change)
        except ProposalDropped as dropped:
            raise NotLeader(str(dropped)) from dropped
        self.schedule()
        return LogPosition(self._raft.term, index)

    @property
    def may_change(self) -> bool:
        """Whether a membership change may be proposed: none is in progress."""
        return self._raft.pending_conf_index <= self.applied.index

    def has_changed(self, position: LogPosition) -> bool:
        """Tell whether the membership change proposed at a log position has been applied."""
        return position == self.applied.last_change

    # -- reading --

    async def read_barrier(self) -> int:
        """Wait until the state includes every acknowledged write; see `Replica.read_barrier`."""
        if self.has_read_lease():
            return self.applied.index
        if self.is_halted:
            raise NoQuorum("this node takes no part in the cluster")
        # A sole leader knows the commit index, and only has to apply up to it. Any other node needs a confirmed index.
        index = self._raft.log.committed
        deadline = self._clock() + READ_SECONDS_MAX
        if not self._is_sole_leader():
            response = self._rounds.join(deadline)
            self._rounds.advance()
            index = await response
        if not await self.watch.until(lambda: self.applied.index >= index, timeout_seconds=deadline - self._clock()):
            raise NoQuorum("this node has not applied the committed entries in time")
        return self.applied.index

    def _request_read_index(self, context: int) -> None:
        # `context` is the number by which `ReadRounds` recognizes the response.
        raft = self._raft
        if raft.role is Role.FOLLOWER and raft.leader != NO_NODE:
            self._outbox.send_all([Message(MessageKind.READ_INDEX, raft.leader, raft.id, sequence=context)])
        else:
            raft.read_index(context)
            self.schedule()

    def _settle_read(self, message: Message) -> bool:
        """Handle a request for a read index, or its response, if that needs no step of the core; tell whether it did."""
        raft = self._raft
        context = message.sequence
        if message.kind is MessageKind.READ_INDEX and self._is_sole_leader():
            kind = MessageKind.READ_INDEX_RESPONSE
            index = raft.log.committed
            self._outbox.send_all([Message(kind, message.source, raft.id, raft.term, index=index, sequence=context)])
            return True
        if message.kind is MessageKind.READ_INDEX_RESPONSE and message.term == raft.term:
            self._rounds.response_received(context, message.index)
            return True
        return False

    # -- leadership --

    def transfer(self, to: int) -> None:
        """Start to transfer leadership to a voter. Proposals are rejected until it leads or the transfer has failed."""
        self._proposals.flush()
        self._raft.transfer_leader(to)
        self._settle_node_state()
        self.schedule()

    def resign(self) -> None:
        """Step down and tell the others: the read lease ends."""
        self._proposals.flush()
        self._raft.resign()
        self._settle_node_state()
        self.schedule()

    def peer_lost(self, peer: int) -> None:
        """Handle a broken or rejected connection to a peer: its process may have ended."""
        if peer == self._raft.leader:
            self._raft.leader_connection_lost()
        self._raft.report_unreachable(peer)
        self.snapshot_failed(peer)

    def snapshot_failed(self, peer: int) -> None:
        """Handle the failed transfer of a snapshot to a peer."""
        self._raft.report_snapshot(peer, ok=False)
        self.schedule()

    # -- time and messages --

    def tick(self, late_seconds: float, count: int = 1) -> None:
        """Advance the core's clock by some ticks, which came this much later than planned."""
        if self.is_halted:
            return
        raft = self._raft
        is_stalled = late_seconds > self._timing.election_seconds / 2
        if is_stalled:
            # The leader only seems silent, because its messages are still unread. So wait longer before a campaign.
            self._stall_ticks = ELECTION_TICKS
            log.warning("the event loop was busy for too long", extra={"late_seconds": round(late_seconds, 3)})
        elif raft.election_elapsed == 0:
            self._stall_ticks = 0  # there was a message of the leader, or there is a new one
        # The core adds these ticks to its election timeout.
        raft.handicap_ticks = DEFERRAL_TICKS if self.defers_campaign else self._stall_ticks
        for _ in range(count):
            raft.tick()
        if self.is_only_voter and raft.leader == NO_NODE and raft.role is Role.FOLLOWER:
            raft.campaign()  # the only voter waits for no other node; only for its disk, to store its own vote
        self._rounds.retry(at_once=False)
        # After a stall, finished writes may still look pending, because the event loop has not handled their results yet.
        if not is_stalled:
            self._watch_disk()
        if self.fault and self.is_leader:
            self.resign()  # a node can still win an election if its disk failed just after storing its vote
        self.schedule()

    def _ticks_until_due(self) -> int:
        """Return how long the ticker may sleep. An election or a read is watched at each tick.

        A pending write needs no shorter sleep: even the longest sleep is much shorter than `fence_seconds`.
        """
        if self.is_halted:
            return SLEEP_TICKS_MAX
        if self._raft.leader == NO_NODE or self._rounds.is_waiting:
            return 1
        return min(self._raft.ticks_until_due, SLEEP_TICKS_MAX)

    def receive(self, peer: int, messages: Iterable[Message]) -> None:
        """Handle a peer's messages; drop those that it may not send, or that have another sender."""
        if self.is_halted:
            return
        for message in messages:
            if message.source != peer or message.kind not in _FROM_NETWORK:
                continue
            is_handled = self._settle_read(message)
            if not is_handled:
                # The ticks that the ticker has slept through must count before a message restarts a timeout.
                self.ticker.catch_up()
                self._inbox.append(message)
                self.schedule()

    def learn_commit(self, position: LogPosition) -> None:
        """Handle a peer's word that an entry is committed. It counts only if this node follows, and has that very entry."""
        raft_log = self._raft.log
        is_news = position.index > raft_log.committed and raft_log.matches(position.index, position.term)
        if is_news and self._raft.role is Role.FOLLOWER and not self.is_halted:
            raft_log.commit_to(position.index)
            self.schedule()

    def schedule(self) -> None:
        """Run an iteration after everything that is already scheduled on the event loop."""
        if not self._is_scheduled and not self.is_halted:
            self._is_scheduled = True
            self._loop.call_soon(self._iterate)

    # -- one iteration --

    def _iterate(self) -> None:
        self._is_scheduled = False
        if self.is_halted:
            return
        try:
            may_keep_batch_open = self._is_batch_open and self._is_stable()
            if not may_keep_batch_open:
                self._proposals.flush()
            self._step_received()
            self._perform(self._raft.ready())
            self._settle_node_state()
        except CorruptLog as error:
            log.critical("the log contradicts what this node has acknowledged", extra={"reason": str(error)})
            self.halt(f"the log is corrupt: {error}")
        except Exception as error:  # the edge of the loop: a node that cannot continue must report it, not hang
            log.exception("this node cannot continue")
            self.halt(f"cannot continue: {error}")
        else:
            if self._inbox or self._raft.has_ready():
                self.schedule()
        self.ticker.reconsider()
        self._report_read_lease()
        self.watch.notify()

    def _is_stable(self) -> bool:
        """Tell whether the next steps of the core will neither change the term nor append an entry."""
        raft = self._raft
        # With `auto_leave`, the core itself appends the entry that ends a joint configuration.
        return (
            raft.role is Role.LEADER
            and not raft.tracker.configuration.auto_leave
            and all(message.term <= raft.term for message in self._inbox)
        )

    def _step_received(self) -> None:
        received, self._inbox = self._inbox, []
        raft = self._raft
        has_heard_back = False
        for message in received:
            if message.kind is MessageKind.HEARTBEAT_RESPONSE:
                has_heard_back = True
            elif message.kind is MessageKind.SNAPSHOT:
                self._snapshot_source = message.source
            try:
                raft.step(message)
            except StepError as error:
                log.debug("dropped a message", extra={"peer": message.source, "reason": str(error)})
        if has_heard_back and raft.role is Role.LEADER and raft.term == self._leading_term:
            self._read_lease.confirmed(raft.confirmed_sequence)

    def _perform(self, ready: Ready) -> None:
        for event in ready.events:
            if isinstance(event, BecameLeader):
                log.info("leads", extra={"raft_term": event.term})
            elif isinstance(event, BecameFollower) and event.leader != NO_NODE:
                log.debug("follows", extra={"raft_term": event.term, "leader": event.leader})
        if ready.soft is not None:
            self._soft_changed(ready.soft)
        raft = self._raft
        if raft.role is Role.LEADER:
            if raft.term != self._leading_term:
                self._leading_term = raft.term
                self._read_lease.reset()
            # Note the time before the heartbeats are sent, so that the read lease starts too early rather than too late.
            self._read_lease.sent(raft.heartbeat_sequence, self._clock())
        self._outbox.send_all(ready.messages)
        if ready.append is not None:
            self._jobs.add(ready.append)
        if ready.apply is not None:
            self._apply(ready.apply)
        for read in ready.reads:
            self._rounds.response_received(read.context, read.index)

    def _soft_changed(self, soft: SoftState) -> None:
        """Handle a change of the core's *soft state*: its role, and the leader that it knows."""
        if soft.role is not Role.LEADER:
            self._outbox.forget_notices()
            self._read_lease.reset()
            self._settle_node_state()  # before any entry of another leader is applied
        self._observer.leader_changed(soft.leader)
        if soft.leader != NO_NODE:
            self._rounds.retry(at_once=True)

    # -- durable writes --

    def _durable(self, responses: Sequence[Message]) -> None:
        """Release the responses of a job, which is durable together with all earlier ones."""
        if self.is_halted:
            return
        # Responses to this node tell its own core of the write. The others, such as votes and acknowledgements, go to peers.
        own = [message for message in responses if message.to == self._raft_id]
        if len(own) < len(responses):
            self._outbox.send_all([message for message in responses if message.to != self._raft_id])
        self._inbox += own
        self.schedule()

    def _snapshot_offered(self, job: AppendJob) -> None:
        self._observer.snapshot_received(job, self._snapshot_source)

    def snapshot_installed(self) -> None:
        """Continue after a snapshot has replaced log and state."""
        assert self._jobs.is_installing, "no snapshot was being installed"
        self.applied.reload()
        self._observer.membership_changed(self.record)
        self._jobs.resume()

    def abandon_snapshot(self) -> None:
        """Start again from the disk, because a snapshot cannot be fetched. Nothing was acknowledged since it was offered."""
        self._jobs.call_after_writes(self._restart_core)

    def _restart_core(self) -> None:
        if not self.is_halted:
            self._begin()
            self._settle_node_state()
            self.schedule()

    # -- committed entries --

    def _apply(self, job: ApplyJob) -> None:
        self._reveal_commit()  # applying an entry sends the response to its client
        self.applied.apply(self._raft, job.entries)
        if not self._is_stable():  # the indexes of proposals are fixed, so they come before the core's own entries
            self._proposals.flush()
        for response in job.responses:
            self._raft.step(response)

    def _change_applied(self, change: ConfChangeV2) -> None:
        self._read_lease.void(self._raft.heartbeat_sequence)  # Earlier heartbeats were counted for another quorum.
        self._observer.membership_changed(self.record)
        if removes(change, self._raft_id):
            self.become_removed()

    # -- node state --

    def _settle_node_state(self) -> None:
        """Tell the state machine if this node's state has changed."""
        # The node state is LEADER only while proposals are accepted, so the core can lead while the state is FOLLOWER.
        #
        #   from       to         when
        #   LEADER     FOLLOWER   `may_lead` is false, or the term has changed
        #   FOLLOWER   LEADER     `may_lead` is true, the whole log is applied, and its last entry is of this term
        #
        # The second also waits until the cluster's version is at least `PROTOCOL_MIN`. Both can happen in one call. REMOVED
        # is final.
        raft = self._raft
        may_lead = raft.role is Role.LEADER and raft.transferee == NO_NODE and not self.fault and not self.is_halted
        if self.node_state is NodeState.REMOVED:
            return
        if self.node_state is NodeState.LEADER:
            still_leads = may_lead and raft.term == self._node_state_term
            if not still_leads:
                self._change_node_state(NodeState.FOLLOWER)
        if self.node_state is not NodeState.FOLLOWER or not may_lead:
            return
        has_applied_all = self.applied.term == raft.term and self.applied.index == raft.last_index
        if has_applied_all:
            if self.record.version < PROTOCOL_MIN:
                self._record_lowest_version()
            else:
                self._change_node_state(NodeState.LEADER)

    def _record_lowest_version(self) -> None:
        """Raise the cluster's version to `PROTOCOL_MIN`, which shuts out older releases before the first write.

        The node state becomes LEADER once that entry is applied.
        """
        own = self.record.member(self._raft_id)
        assert own is not None, "only a member is elected"
        self._raft.propose_conf_change(change_for(ConfChangeKind.UPDATE, own, version=PROTOCOL_MIN))
        self.schedule()

    def _change_node_state(self, node_state: NodeState) -> None:
        self.node_state, self._node_state_term = node_state, self._raft.term
        self._machine.node_state_changed(node_state, self._raft.term)
        self._observer.node_state_changed(node_state)

    # -- disk faults and stopping --

    def _watch_disk(self) -> None:
        pending = self._writer.oldest_pending_seconds(self._clock())
        if pending > self._timing.fence_seconds:
            if not self.fault:
                log.error("the disk does not respond", extra={"seconds": round(pending, 1)})
                self._has_disk_stalled = True
                self.fault = "the disk has not responded for too long"
                self.resign()
        elif self._has_disk_stalled:
            log.info("the disk responds again")
            self._has_disk_stalled = False
            self.fault = ""

    def disk_failed(self, text: str, is_final: bool) -> None:
        """Handle a report of the writer.

        Args:
            text: why it cannot write; empty once it can write again.
            is_final: True for a failed disk; False for a lack of space or of file descriptors, which may pass.
        """
        if is_final:
            log.critical("the disk failed", extra={"reason": text})
            self.halt(text)
        elif text:
            log.error(
                "cannot open a file of the log" if "open files" in text else "the disk is full", extra={"reason": text}
            )
            self.fault = text
            self.resign()
        else:
            log.info("the log can be written again")
            self.fault = ""
            self.schedule()

    def become_removed(self) -> None:
        """Stop taking part: this node has been removed."""
        if self.node_state is not NodeState.REMOVED:
            self.halt("this node has been removed from the cluster")
            self._change_node_state(NodeState.REMOVED)

    def halt(self, fault: str) -> None:
        """End this node's part in the cluster: report the new state, and do nothing more."""
        if self.is_halted:
            return
        self.fault = fault
        self._raft.resign()
        # No iteration follows. So send a leader's resignation here, which lets the others elect a new one without waiting.
        self._outbox.send_all([m for m in self._raft.ready().messages if m.kind is MessageKind.RESIGNED])
        self.is_halted = True
        self._outbox.close()
        self._settle_node_state()
        self._end_waiting(fault)

    def close(self) -> None:
        """Stop, and fail all waits."""
        self.is_halted = True
        self._outbox.close()
        self._end_waiting("this node is stopping")

    def _end_waiting(self, text: str) -> None:
        self._report_read_lease()
        self._rounds.close(NoQuorum(text))
        self.watch.close(NotLeader(text))
