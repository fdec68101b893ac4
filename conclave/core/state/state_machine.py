"""The replicated state: applied entries, the outcome of proposals, and the feed of changes.

`ReplicatedState` is the state machine of a `Replica`; other code knows it as `node.store`. Its records are in the *overlay*
(`storage/state/overlay.py`), which keeps proposed and recently committed changes in memory. A background task *flushes* the
committed ones to the *state environment*, the LMDB database on disk.

`commit` proposes a transaction's effects within one entry. The proposal is *in flight* until it is *settled*: its outcome is
reported exactly once, as determined by the log:

* COMMITTED  the entry was applied in the term in which it was proposed;
* NOTHING    there was nothing to change and nothing in flight: the result is valid if this node led at that moment;
* LOST       an entry of a later term was applied at its index, or before it: the write did not happen, and never will;
* UNKNOWN    its index was not applied within the deadline (this node is cut off).

A transaction without changes (a rejected check-and-set, a write with the same value) may have seen effects in flight, so
`settled` delays its response until these are committed. See docs/internals/adr/0004-execution-on-the-leader.md.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from enum import Enum
from functools import partial
from typing import Final, override

from msgspec import Struct, msgpack, structs

from conclave.cluster.errors import NotLeader
from conclave.cluster.health import Check, Health
from conclave.cluster.replica import LogPosition, NodeState, Replica, StateCheck, StateMachine
from conclave.cluster.waiting import to_the_end
from conclave.core.state.gate import LOOKING_FOR_CLAIM, ClockGate, StateGate
from conclave.core.state.local_records import REPLICATION_DIRECTORY
from conclave.core.state.shared_entry import WRITE_BYTES_MAX, SharedEntry, size_of
from conclave.core.state_owner import Owner
from conclave.core.threads.pool import NewExecutor, new_threads
from conclave.sdk.errors import Unavailable
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.seal import authenticate_earlier
from conclave.storage.errors import Corrupt, Full, StorageError
from conclave.storage.state.event_rows import EVENT_TABLE, ROW_OVERHEAD_BYTES, end_of, row_key, time_of
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.transaction import Transaction
from conclave.storage.state.writeset import Stage, WriteSet

log = logging.getLogger(__name__)

SETTLE_SECONDS_MAX: Final = 10.0
"""How long a proposal may be in flight before its client is told that the outcome is unknown."""
STORE_HOLD_SECONDS_MAX: Final = 2.0
"""How long a request waits while an external store is failing: enough for the store's own election."""
FULL_RETRY_SECONDS: Final = 1.0
"""Pause before a flush is retried that failed because of a full disk."""
FLUSH_POLL_SECONDS: Final = 0.05
"""How often to check whether a flush to the state environment is due."""

WHAT_TO_DO_ABOUT_CORRUPTION: Final = (
    "this node repairs itself from a healthy member; if there is none, start one, or restore a snapshot into a new data "
    'directory (see "A node\'s data is corrupt" in the manual)'
)
RESTORING: Final = "a snapshot is being restored"


class ProposalResult(Enum):
    COMMITTED = "committed"
    NOTHING = "nothing"  # nothing to commit and nothing in flight: valid if this node leads
    LOST = "lost"
    UNKNOWN = "unknown"


class _Pending:
    """The callbacks for one index and term, each with its deadline."""

    __slots__ = ("began_seconds", "term", "waiting")

    def __init__(self, term: int, began_seconds: float) -> None:
        self.term = term
        self.began_seconds = began_seconds
        self.waiting: list[tuple[float, Callable[[ProposalResult], None]]] = []

    def take_late(self, now_seconds: float) -> list[Callable[[ProposalResult], None]]:
        """Remove and return the expired callbacks; their proposals may still be committed."""
        late = [done for deadline, done in self.waiting if deadline < now_seconds]
        self.waiting = [(deadline, done) for deadline, done in self.waiting if deadline >= now_seconds]
        return late

    def take_all(self) -> list[Callable[[ProposalResult], None]]:
        """Remove and return all callbacks, after the outcome is known."""
        everybody, self.waiting = self.waiting, []
        return [done for _, done in everybody]


# The events of an entry are stored as one *row* of the event log, which is the entry's last put. Small writes share an *open*
# entry (`shared_entry.py`), which gets its row only when it is closed.
class _OpenEntry(Struct, frozen=True):
    """A shared entry that is proposed, and still takes writes."""

    entry: SharedEntry
    index: int
    pending: _Pending


# Not a follower in the sense of Raft, but a part of this node that watches the applied entries.
class _Follower(Struct, frozen=True):
    """The callbacks of `follow_entries`."""

    applied: Callable[[int, bytes], None]
    reloaded: Callable[[], None]


# A restore sends the snapshot's records through the log. They are *staged* beside the live state, until a last entry, the
# *swap*, replaces that state. The restore *freezes* proposals: nothing else can be proposed until the swap is applied, or
# this node loses leadership (docs/internals/adr/0009-restoring-through-the-log.md).
class Freeze:
    """The exclusive right to propose, for the restore of a snapshot. It ends with leadership.

    Args:
        changes_keys: whether the new state has other keys, so that this node seals itself with the swap.

    Attributes:
        time_ns: the time that the entries of the restore carry; 0 for this node's time. The caller may set it.
        swap_index: the index of the swap; 0 until it is proposed.
    """

    __slots__ = ("changes_keys", "swap_index", "time_ns")

    def __init__(self, *, changes_keys: bool) -> None:
        self.changes_keys = changes_keys
        self.swap_index = self.time_ns = 0


class ReplicatedState(StateMachine):
    """The state machine, and the interface for proposing. Every method runs on the event loop.

    Args:
        overlay: committed and proposed effects over the state environment.
        wall_clock_ns: nanoseconds since 1970; may jump, `now_ns` never goes back.
        monotonic_seconds: for deadlines.
        threads: creates the threads that flush, and that read snapshots.

    Attributes:
        finding: why the state is corrupt; empty if it is not. The node's health reports each change.
        gate: tells whether the node may serve from this state (`gate.py`); it exists after `connect`.
        clock_gate: holds requests after a jump of the wall clock.
        last_swap: the index of the last swap that this node has proposed, and the time of its staged state.

    Other parts of the node set these attributes:
        owner: the node, which gets this state's reports (`core/node/vault.py`).
        barrier: encrypts records; None while this node is sealed.
        has_role: whether the cluster has a role in replication, which may forbid writes (`core/node/role_gate.py`).
        ahead_ns: `now_ns` minus the wall clock (`system/lifecycle/clocks/timekeeper.py`).
        on_rewind: called when a restore has set the cluster's time back; it is `ClusterClock.rewind`.
        observe_commit: traces each proposal; it is `Observer.commit`, or None without tracing.
    """

    def __init__(
        self,
        overlay: Overlay,
        *,
        wall_clock_ns: Callable[[], int],
        monotonic_seconds: Callable[[], float],
        threads: NewExecutor = new_threads,
    ) -> None:
        self.overlay = overlay
        self.owner = Owner()
        self.finding = ""
        self.observe_commit: Callable[..., None] | None = None
        self.has_role = False
        self.last_swap = 0, 0
        self.advice_on_corruption = WHAT_TO_DO_ABOUT_CORRUPTION
        self._followers: tuple[_Follower, ...] = ()
        self.barrier: Barrier | None = None
        self._last_row = b""  # the key of the event log's last row; while it is empty, `_begin_row` looks it up
        self._shared: _OpenEntry | None = None
        self._wall_clock_ns = wall_clock_ns
        self.ahead_ns = 0
        self.clock_gate = ClockGate()
        self.on_rewind: Callable[[], None] = lambda: None
        self.monotonic_seconds = monotonic_seconds
        self._replica: Replica | None = None
        # The proposals in flight, by index. If the log was truncated and this node has used an index again, that index has
        # one proposal for each term, and any of them may be the one that is committed.
        self._pending: dict[int, list[_Pending]] = {}
        self._settled_term = 0
        self._flusher: asyncio.Task[None] | None = None
        self._flush_thread = threads(1, "flush")
        self._flush_fault: BaseException | None = None
        self._health = Health()  # the replica's, once it is connected
        self._flush_again_seconds = 0.0  # by the monotonic clock: no flush before this time, after a full disk
        self._has_work = asyncio.Event()  # a proposal is pending, or an applied entry is not flushed
        self._is_idle = asyncio.Event()  # no flush is running
        self._is_idle.set()
        self._is_being_replaced = False
        self._freeze: Freeze | None = None
        self._freeze_reason = RESTORING  # of the last freeze
        self._read_thread = threads(1, "snapshot")

    def connect(self, replica: Replica) -> None:
        """Set the replica that orders this store's entries; once, before the first proposal."""
        self._replica = replica
        self._health = replica.health
        self.gate = StateGate(replica.health, lambda: self.owner.gate_changed())  # noqa: PLW0108  (it is set later)

    def follow_entries(
        self, applied: Callable[[int, bytes], None], reloaded: Callable[[], None] = lambda: None
    ) -> Callable[[], None]:
        """Pass on each applied entry; return a function that cancels this.

        Args:
            applied: gets the index, and the encoded write set if the entry has one.
            reloaded: called after a snapshot has replaced the state environment, which skips entries.
        """
        follower = _Follower(applied, reloaded)
        self._followers += (follower,)

        def cancel() -> None:
            self._followers = tuple(each for each in self._followers if each is not follower)

        return cancel

    @property
    def replica(self) -> Replica:
        """The replica that orders the entries."""
        assert self._replica is not None, "connect() comes first"
        return self._replica

    def now_ns(self) -> int:
        """Return the time: this node's clock or the last applied entry's, whichever is later."""
        return max(self._wall_clock_ns(), self.overlay.now_ns)

    def wall_ns(self) -> int:
        """Return the date and time, for everything but expiry."""
        return self.now_ns() - self.ahead_ns

    @property
    def is_corrupt(self) -> bool:
        """Whether the state is known to be corrupt."""
        return bool(self._health.message(Check.STATE))

    @override
    def check_records(self, index: int, records: Iterable[tuple[bytes, bytes]]) -> None:
        # After a swap that is later than `index`, the records belong to the replaced state, which may have had other keys.
        if self.barrier is not None and self.overlay.swapped_at <= index:
            authenticate_earlier(self.barrier, records, partial(self.overlay.get, uncommitted=False))

    @override
    async def confirm_state(self, receiver: int | None = None, fallback: StateCheck | None = None) -> bool:
        return await self.owner.confirm_state(receiver, fallback)

    @override
    def note_corruption(self, error: StorageError) -> None:
        if not self.is_corrupt:
            log.critical("the state is corrupt", extra={"reason": str(error), "what_to_do": self.advice_on_corruption})
            self.finding = str(error)
            self._health.report(Check.STATE, f"the state is corrupt: {error}; {self.advice_on_corruption}")

    def _end_corruption(self) -> None:
        if self.is_corrupt:
            self.finding = ""
            self._health.report(Check.STATE, "")

    # -- transactions --

    def reading(self) -> Transaction:
        """Start to read the committed state; no changes are possible."""
        return Transaction(self.overlay, uncommitted=False)

    def writing(self, *, may_share: bool = False) -> Transaction:
        """Start an atomic step that sees every earlier proposal.

        With `may_share`, an open entry stays open, so the step must not read the event log, which lacks that entry's row.
        """
        if not may_share:
            self.close_entry()
        return Transaction(self.overlay, uncommitted=True)

    def commit(
        self,
        transaction: Transaction,
        done: Callable[[ProposalResult], None],
        *,
        request_id: bytes = b"",
        response: bytes = b"",
        may_share: bool = False,
    ) -> None:
        """Propose the changes of `transaction`, and report the outcome once.

        A transaction without changes settles together with the last effect that it may have seen.

        Args:
            transaction: from `writing()`; must not be used again.
            done: called once, possibly before this returns.
            request_id: 16 bytes that identify a forwarded request. `response` is its encrypted outcome, which its sender can
                fetch from any later leader.
            response: see request_id.
            may_share: whether other writes may be in the same entry; not with a `request_id`.

        Raises:
            NotLeader: this node does not lead; nothing was proposed.
            Overloaded: too much is in flight; nothing was proposed.
            TooLarge: the entry exceeds its bound; nothing was proposed.
            Unavailable: the state is corrupt, a restore runs or has overtaken the transaction, or the cluster's role forbids
                the change; nothing was proposed.
        """
        write_set = transaction.write_set(self.now_ns(), request_id=request_id, response=response)
        if write_set is None:
            self.settled(done)
            return
        self.gate.require_intact()
        # A transaction is outdated if a swap has replaced the state that it has read.
        if self._freeze is not None or transaction.is_outdated:
            raise Unavailable(self._freeze_reason)
        # `has_role` follows only the committed state, so a change of the role that is still in flight counts, too.
        if self.has_role or self.overlay.proposes_under(REPLICATION_DIRECTORY):
            self.owner.check_write(transaction, write_set)
        propose = self._share if may_share and not request_id else self._propose_with
        if self.observe_commit is None:
            propose(transaction.events, write_set, done)
        else:
            self.observe_commit(partial(propose, transaction.events, write_set), done, lambda it: it.name.lower())

    def replay(self, write_set: WriteSet, done: Callable[[ProposalResult], None]) -> None:
        """Propose a secondary's copy of its primary's changes, with their event rows; raises like `commit`."""
        self.gate.require_intact()
        if self._freeze is not None:
            raise Unavailable(self._freeze_reason)
        self._propose_with([], structs.replace(write_set, time_ns=max(write_set.time_ns, self.now_ns())), done)
        self._last_row = b""  # The primary's rows are among the puts, so the last one must be looked up again.

    def mark_time(self) -> None:
        """Propose an entry that has only the time, unless others are in flight; raises like `commit`."""
        if self._freeze is None and self.overlay.last_proposed_index <= self.overlay.applied_index:
            self._propose_with([], WriteSet(self.now_ns()), lambda _: None)

    def close_entry(self) -> None:
        """End the shared entry, if one is open."""
        if self._shared is not None:
            self._shared.entry.close()

    def _share(self, events: list[bytes], write_set: WriteSet, done: Callable[[ProposalResult], None]) -> None:
        """Add a write to the open entry, or to a new one."""
        size_bytes = size_of(write_set.puts, write_set.deletes, events)
        if size_bytes > WRITE_BYTES_MAX:
            self._propose_with(events, write_set, done)
            return
        # The entry's row is encrypted only when the entry is closed, and that must not fail. So the first write with events
        # reserves the encryption, before anything is proposed.
        encrypt_row = None if self._shared is None else self._shared.entry.encrypt_row
        if events and encrypt_row is None:
            encrypt_row = self._begin_row()
        if self._shared is None:
            entry = SharedEntry(self._encode_shared)
            position = self.replica.propose(entry)
            self._shared = _OpenEntry(entry, position.index, self._pend(position))
        shared = self._shared
        entry = shared.entry
        entry.encrypt_row = encrypt_row
        entry.add(write_set, events, size_bytes)
        self.overlay.propose(shared.index, write_set)
        self._wait(shared.pending, done)
        if entry.is_full:
            entry.close()

    def _encode_shared(self, entry: SharedEntry) -> bytes:
        """Return the data of the open entry. `SharedEntry.close` calls this, once."""
        assert self._shared is not None, "only the open entry is closed"
        index = self._shared.index
        write_set = entry.write_set(self.now_ns())
        self._shared = None
        if entry.encrypt_row is not None:
            write_set = self._with_row(write_set, entry.events, entry.encrypt_row)
            # `_share` has given the overlay each write already, so the overlay lacks only the row, which is the last put.
            self.overlay.propose(index, WriteSet(write_set.time_ns, write_set.puts[-1:]))
            self._last_row, _ = write_set.puts[-1]
        return write_set.encode()

    def _propose_with(self, events: list[bytes], write_set: WriteSet, done: Callable[[ProposalResult], None]) -> None:
        """Propose a write and its events as an entry of their own."""
        self.close_entry()
        if events:
            write_set = self._with_row(write_set, events, self._begin_row())
        self._propose(write_set, done)
        if events:
            self._last_row, _ = write_set.puts[-1]

    def _begin_row(self) -> Callable[[bytes, bytes], bytes]:
        """Do everything for a row of the event log that can fail; return the function that encrypts it."""
        assert self.barrier is not None, "only an unsealed node has events"
        self._last_row = self._last_row or self.overlay.last_key(EVENT_TABLE, uncommitted=True) or row_key(0)
        return self.barrier.reserve_encryption()

    def _with_row(self, write_set: WriteSet, events: list[bytes], encrypt: Callable[[bytes, bytes], bytes]) -> WriteSet:
        """Add the row of these events as the last put.

        A row's key has its time and the size of the event log up to its end (`storage/state/event_rows.py`). That time must
        be unique, so it is later than the last entry's and the last row's. The entry takes the row's time, which advances the
        cluster's time. So no later row gets the same time, even after a restore.
        """
        row = msgpack.encode(events)
        time_ns = max(write_set.time_ns, self.overlay.now_ns + 1, time_of(self._last_row) + 1)
        key = row_key(time_ns, end_of(self._last_row) + len(row) + ROW_OVERHEAD_BYTES, events)
        return structs.replace(write_set, time_ns=time_ns, puts=[*write_set.puts, (key, encrypt(key, row))])

    def _propose(self, write_set: WriteSet, done: Callable[[ProposalResult], None]) -> LogPosition:
        position = self.replica.propose(write_set.encode())
        self.overlay.propose(position.index, write_set)
        self._wait(self._pend(position), done)
        return position

    def _pend(self, position: LogPosition) -> _Pending:
        pending = _Pending(position.term, self.monotonic_seconds())
        self._pending.setdefault(position.index, []).append(pending)
        self._has_work.set()
        return pending

    def settled(self, done: Callable[[ProposalResult], None]) -> None:
        """Report once all current proposals are settled; at once if nothing is in flight."""
        index = self.overlay.last_proposed_index
        pending = self._pending.get(index) if index > self.overlay.applied_index else None
        if pending is None:
            done(ProposalResult.NOTHING)
        else:
            self._wait(pending[-1], done)

    def _wait(self, pending: _Pending, done: Callable[[ProposalResult], None]) -> None:
        pending.waiting.append((self.monotonic_seconds() + SETTLE_SECONDS_MAX, done))

    # -- restoring a whole state through the log --

    @property
    def is_frozen(self) -> bool:
        """Whether only the restore of a snapshot may propose."""
        return self._freeze is not None

    @property
    def is_changing_keys(self) -> bool:
        """Whether a state with other keys is being restored; the membership must not change then."""
        return self._freeze is not None and self._freeze.changes_keys

    @property
    def has_leftovers(self) -> bool:
        """Whether there is a staged state without a restore in progress."""
        return self.overlay.staging_since > 0 and self._freeze is None

    def freeze(self, *, changes_keys: bool = False, reason: str = RESTORING) -> Freeze:
        """Stop all other proposals from now on; earlier ones precede the restore in the log.

        Args:
            changes_keys: see `Freeze`.
            reason: the message for rejected writes.

        Raises:
            NotLeader: this node does not lead.
            Unavailable: another restore is in progress, or writes are held.
        """
        if self.replica.node_state is not NodeState.LEADER:
            raise NotLeader("this node does not lead")
        if self._freeze is not None:
            raise Unavailable(self._freeze_reason)
        # A primary holds writes while it checks that no secondary was promoted.
        if self.gate.holds_writes:
            raise Unavailable(LOOKING_FOR_CLAIM)
        self.close_entry()
        self._freeze = Freeze(changes_keys=changes_keys)
        self._freeze_reason = reason
        return self._freeze

    def thaw(self, freeze: Freeze) -> None:
        """End a freeze, unless its swap is still in flight.

        That swap may yet be applied, so transactions that saw the old state must not propose. The freeze then ends when the
        swap is applied, or with leadership.
        """
        if self._freeze is freeze and freeze.swap_index <= self.overlay.applied_index:
            self._freeze = None

    def stage(
        self, freeze: Freeze, stage: Stage, puts: list[tuple[bytes, bytes]], done: Callable[[ProposalResult], None]
    ) -> None:
        """Propose a step of staging a state beside the live one.

        Args:
            freeze: from `freeze()`.
            stage: any step but `SWAP`.
            puts: the records to stage.
            done: as for `commit`.

        Raises:
            NotLeader: this node does not lead, or has not led without interruption since the freeze.
            Overloaded, TooLarge: as for `commit`.
        """
        self._check(freeze)
        self._propose(WriteSet(freeze.time_ns or self.now_ns(), puts, stage=stage), done)

    def swap(
        self,
        freeze: Freeze,
        count: int,
        done: Callable[[ProposalResult], None],
        time_ns: int = 0,
        *,
        rewinds: bool = False,
    ) -> int:
        """Propose to replace the state by the staged one.

        Args:
            freeze: from `freeze()`.
            count: the expected number of records.
            done: as for `commit`.
            time_ns: the time of the staged state. The cluster's time advances at least to it, because otherwise the staged
                tokens would live too long.
            rewinds: set the cluster's time to `time_ns` even if that is earlier, so that those tokens do not expire early.

        Returns:
            the entry's index: the swap has happened if `overlay.swapped_at` becomes this index.

        Raises:
            NotLeader, Overloaded: as for `stage`.
        """
        self._check(freeze)
        entry_ns = time_ns if rewinds else max(freeze.time_ns or self.now_ns(), time_ns)
        stage = Stage.REWIND if rewinds else Stage.SWAP
        position = self._propose(WriteSet(entry_ns, stage=stage, stage_count=count), done)
        self.last_swap = position.index, time_ns
        freeze.swap_index = position.index
        return position.index

    def abandon(self, done: Callable[[ProposalResult], None]) -> None:
        """Propose to drop the staged records of an interrupted restore.

        Raises:
            NotLeader, Overloaded: as for `commit`.
        """
        assert self.has_leftovers, "only unused records can be dropped"
        self._propose(WriteSet(self.now_ns(), stage=Stage.ABANDON), done)

    def _check(self, freeze: Freeze) -> None:
        if self._freeze is not freeze:
            raise NotLeader("leadership was lost during the restore")

    # -- called by the replica (StateMachine) --

    @property
    @override
    def applied(self) -> tuple[int, int]:
        return self.overlay.applied_index, self.overlay.applied_term

    @property
    @override
    def durable_index(self) -> int:
        """The index up to which the state is on disk, and a snapshot of it can replace the log for other nodes.

        A snapshot lacks staged records. So during a restore, this stays before the first entry that has staged any.
        """
        overlay = self.overlay
        return min(overlay.durable_index, overlay.staging_since - 1) if overlay.staging_since else overlay.durable_index

    @property
    @override
    def membership(self) -> bytes:
        return self.overlay.membership

    @override
    def apply(self, index: int, term: int, data: bytes) -> None:
        began_seconds = self.monotonic_seconds()
        self._has_work.set()
        write_set = self.overlay.apply(index, term, data)
        if self.overlay.swapped_at == index:  # This entry is the swap of a restore.
            if write_set is not None and write_set.stage is Stage.REWIND:
                self.on_rewind()
            self._freeze = None
            self._end_corruption()
            self._last_row = b""
            self.owner.state_replaced()  # before the response is sent
        for follower in self._followers:
            follower.applied(index, data)
        self._settle(index, term)
        self.owner.step_ended("apply an entry", began_seconds)

    @override
    def apply_membership(self, index: int, term: int, membership: bytes) -> None:
        self._has_work.set()
        self.overlay.apply_membership(index, term, membership)
        for follower in self._followers:
            follower.applied(index, b"")
        self._settle(index, term)

    @override
    def node_state_changed(self, node_state: NodeState, term: int) -> None:
        if node_state is not NodeState.LEADER:
            self.close_entry()
            self.overlay.drop_proposed()
            self._freeze = None
            self._last_row = b""
        self.owner.node_state_changed(node_state, term)

    @override
    async def prepare_replacement(self) -> None:
        self._is_being_replaced = True
        await self._is_idle.wait()

    @override
    def state_replaced(self) -> None:
        """Start again with a state from a snapshot; the outcome of proposals that it covers is unknown."""
        began_seconds = self.monotonic_seconds()
        self._is_being_replaced = False
        self.close_entry()
        self._last_row = b""
        old_index = self.overlay.applied_index
        old_ns = self.overlay.now_ns
        self.overlay.reload()
        # Only a `REWIND` sets the time back. So a snapshot with a later index and an earlier time covers such an entry.
        if self.overlay.applied_index > old_index and self.overlay.now_ns < old_ns:
            self.on_rewind()
        self._report_flush(None)
        self._end_corruption()
        for index in [index for index in self._pending if index <= self.overlay.applied_index]:
            for pending in self._pending.pop(index):
                self._finish(pending.take_all(), ProposalResult.UNKNOWN)
        self._lose_before(self.overlay.applied_term)
        self.owner.state_replaced()
        for follower in self._followers:
            follower.reloaded()
        self.owner.step_ended("open a new state", began_seconds)

    def _settle(self, index: int, term: int) -> None:
        for pending in self._pending.pop(index, ()):
            if pending.term == term:
                self.owner.committed((self.monotonic_seconds() - pending.began_seconds) * 1e3)
            result = ProposalResult.COMMITTED if pending.term == term else ProposalResult.LOST
            self._finish(pending.take_all(), result)
        if term > self._settled_term:
            self._settled_term = term
            self._lose_before(term)

    def _lose_before(self, term: int) -> None:
        """Settle proposals of earlier terms as lost: terms never decrease along the log, so they cannot be committed."""
        for index, several in list(self._pending.items()):
            lost = [pending for pending in several if pending.term < term]
            if len(lost) == len(several):
                del self._pending[index]
            else:
                self._pending[index] = [pending for pending in several if pending.term >= term]
            for pending in lost:
                self._finish(pending.take_all(), ProposalResult.LOST)

    @staticmethod
    def _finish(waiting: Iterable[Callable[[ProposalResult], None]], result: ProposalResult) -> None:
        for done in waiting:
            try:
                done(result)
            except Exception:  # a failing callback must not prevent the log from being applied
                log.exception("a response could not be delivered")

    # -- background --

    def start(self) -> None:
        """Start to flush and to check deadlines."""
        self._flusher = asyncio.get_running_loop().create_task(self._maintain(), name="store")

    async def stop(self) -> None:
        """Stop the background work; unflushed effects are replayed from the log."""
        if self._flusher is not None:
            self._flusher.cancel()
            await asyncio.gather(self._flusher, return_exceptions=True)
        self._flush_thread.shutdown(wait=True)
        self._read_thread.shutdown(wait=True)

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        """Run one step of reading or writing a snapshot file; steps run in order, one at a time."""
        return await asyncio.get_running_loop().run_in_executor(self._read_thread, work)

    def in_thread_later(self, work: Callable[[], object]) -> None:
        """Run a step after the earlier ones, without waiting for it; `stop` waits."""
        self._read_thread.submit(work)

    async def flush_up_to(self, index: int) -> None:
        """Write committed effects to the state environment until it includes this entry.

        Raises:
            StorageError: they could not be written.
            Unavailable: the state is being replaced.
        """
        while self.overlay.durable_index < index:
            if self._is_being_replaced:
                raise Unavailable("the state of this node is being replaced; try again")
            await self._is_idle.wait()
            await self.flush()

    async def flush(self) -> None:
        """Write all committed effects to the state environment; does nothing during another flush.

        Raises:
            StorageError: they could not be written.
        """
        job = None if self._is_being_replaced else self.overlay.begin_flush()
        if job is None:
            return
        self._is_idle.clear()
        try:
            # A cancelled caller must not leave an unfinished flush behind, because no other could ever start.
            await to_the_end(asyncio.get_running_loop().run_in_executor(self._flush_thread, job.run))
        finally:
            if not job.has_failed:
                self.overlay.finish_flush(job)
            self._is_idle.set()

    async def _maintain(self) -> None:
        while True:
            await asyncio.sleep(FLUSH_POLL_SECONDS)
            self._expire_pending()
            if self._flush_due():
                await self._flush_watched()
            if not self._pending and self.overlay.durable_index == self.overlay.applied_index:
                self._has_work.clear()
                await self._has_work.wait()

    def _flush_due(self) -> bool:
        now = self.monotonic_seconds()
        if self._flush_fault is not None:
            # Only a full disk is retried. After any other fault, these periodic flushes stop until `state_replaced`.
            may_retry = isinstance(self._flush_fault, Full) and now >= self._flush_again_seconds
            if not may_retry:
                return False
        return self.overlay.flush_due(now)

    async def _flush_watched(self) -> None:
        """Flush. If the state environment fails, the node continues with log and overlay, and reports it."""
        try:
            await self.flush()
        except Full as error:
            if self._flush_fault is None:
                log.error("cannot flush the state", extra={"reason": str(error)})  # noqa: TRY400  (its text says it all)
            self._report_flush(error)
        except Corrupt as error:
            self._flush_fault = error
            self.note_corruption(error)
        except Exception as error:  # the edge of the loop: this node must not ignore unexpected errors
            log.exception("cannot flush the state")
            self._report_flush(error)
        else:
            if self._flush_fault is not None:
                log.info("the state can be flushed again")
            self._report_flush(None)

    def _report_flush(self, error: Exception | None) -> None:
        self._flush_fault = error
        self._health.report(Check.DATA_DISK, "" if error is None else f"cannot flush the state: {error}")
        self._flush_again_seconds = self.monotonic_seconds() + FULL_RETRY_SECONDS

    def _expire_pending(self) -> None:
        now = self.monotonic_seconds()
        if self._pending and self.owner.store_fault():
            # While an external store is failing, this shortens every wait to `STORE_HOLD_SECONDS_MAX`.
            now += SETTLE_SECONDS_MAX - STORE_HOLD_SECONDS_MAX
        for pending in [each for at_index in self._pending.values() for each in at_index]:
            self._finish(pending.take_late(now), ProposalResult.UNKNOWN)


async def result_of(propose: Callable[[Callable[[ProposalResult], None]], object]) -> ProposalResult:
    """Call `propose` with a callback, and return the outcome; a cancelled waiter gets none.

    Raises:
        the exceptions of `propose`: then nothing was proposed.
    """
    settled: asyncio.Future[ProposalResult] = asyncio.get_running_loop().create_future()
    propose(lambda result: None if settled.done() else settled.set_result(result))
    return await settled
