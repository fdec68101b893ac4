"""The writer of one archive, on the active node.

An *archive* is a continuous backup in a bucket or directory. It has *bases*, which are snapshots of the whole state, and
numbered *segments* with the log entries that follow. Each segment names the newest base. With a `sync_interval` of 0, the
archive is "without segments": it gets no entries, and each base is a reset. One cluster *owns* an archive, and another takes
it over with a segment called a *claim*. Secondaries replay their primary's archive.

Three tasks run beside each other, and no request waits for them:

    segments    find the end of the archive ▸ reset it if the buffer does not continue there ▸ append the buffered entries
    bases       due ▸ save ▸ verify ▸ let the next segment name it
    upkeep      list the objects ▸ update the status ▸ delete the old ones (`upkeep.py`)

A *reset* is a base that does not follow from earlier segments: the first one, and one after a claim, a restore, an import,
lost entries or damage. The entries after it stay in the buffer until it is stored.

A segment promises all writes that were acknowledged before its last date. So the writer reads the clock, then confirms its
leadership. Once it has stopped leading, it appends only committed entries, with their own dates.

The *buffer* holds the applied log entries that wait for a segment (`buffer.py`). The *head* is the last stored segment. The
*tip* is the last one that was made, and may still await its upload (`chain.py`).
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct, structs

from conclave.core.background.comparison import Match
from conclave.core.node.vault import Vault
from conclave.core.scope import Scope
from conclave.core.standing import BEHIND, EMPTIED, Look
from conclave.core.state.loss import Lack
from conclave.formats.durations import NANOSECONDS
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.epochs import epoch_of, is_authentic_since
from conclave.storage.archive.objects import PIECE_BYTES
from conclave.storage.archive.segment import Base, Entry, Header, Position, Segment, claim_after, next_segment
from conclave.storage.barrier.keyring import unwrap_keyring
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.errors import Corrupt, ObjectStoreError, SnapshotMismatch, WrongKey
from conclave.storage.state.writeset import WriteSet
from conclave.system.backup.archive_settings import Mark, read_pairings
from conclave.system.backup.archiving.bases import Bases
from conclave.system.backup.archiving.buffer import Buffer, position_of
from conclave.system.backup.archiving.chain import Chain, TakenOver
from conclave.system.backup.archiving.evidence import proven_lack, reaches
from conclave.system.backup.archiving.history import is_ahead, stored_breaks
from conclave.system.backup.archiving.ownership import HEARTBEAT_SECONDS, PRIMARY_HEARTBEAT_SECONDS
from conclave.system.backup.archiving.retention import announced_retention
from conclave.system.backup.archiving.status import LOST, Status
from conclave.system.backup.archiving.upkeep import Upkeep
from conclave.system.backup.schedule import LOOK_SECONDS, RETRY_SECONDS, Timer, failure_of
from conclave.system.backup.snapshots import Snapshots

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 10.0
"""How often to look for a claim. An idle cluster also notices a failing store that way."""
SLOW_SECONDS: Final = 10.0
"""An archive whose uploads take longer than this counts as failing."""
SEGMENT_RETRY_SECONDS: Final = 3.0
"""The longest pause after a failed segment."""
CLOCK_STEP_NS_MAX: Final = 60 * NANOSECONDS
"""If the wall clock goes back further, a reset lets the archive's dates go back, too."""
SLOW: Final = f"the newest writes are not archived, because an upload takes more than {SLOW_SECONDS:.0f} seconds"


class _Swap(Struct, frozen=True):
    """The last entry of a restore or an import, with the first date after the old state's segments."""

    index: int
    date_ns: int


class _Appended(NamedTuple):
    """The last segment that a writer has made, and the secondaries' keyrings that apply there."""

    checksum: bytes
    keyrings: dict[bytes, bytes]


class Writer:
    """Writes one archive with unchanged settings, during one term of leadership.

    Args:
        open_archive: repeated until it succeeds.
        has_readers: tells whether retention has to wait.
        on_paused: called once it has found another owner or history in the archive.
        is_final: whether it ends once the archive has all entries, for a demotion.

    Attributes:
        needed_index: the buffer must keep the entries after this one.
        is_known: set once the status describes the archive, or a fault.
        committed_keyring: the keyring after the buffer's last entry. The node's own may have a proposed key term.
        root_keys: those that may open a keyring which a buffered entry stores.
        known_checksum: of the last segment that is known to be genuine; at first, the one that the previous writer knew.
        keyrings: the keyring, encrypted for each paired secondary. They go into this writer's first segment, the next after
            a change, and each with a new base.
        is_replicated: whether this is the archive of replication.
        final_segment: with `is_final`, the last segment, once it is stored.
        look: how far it has come with the comparison of the archive and the log; `on_looked` follows a change, or a new mark.
        lack: set with the pause, if this cluster has gone back in time.

    `archiver.py` creates the writers, and sets their keys, `is_replicated` and `on_looked` from outside.
    """

    def __init__(
        self,
        vault: Vault,
        scope: Scope,
        snapshots: Snapshots,
        buffer: Buffer,
        status: Status,
        open_archive: Callable[[], Awaitable[Archive]],
        has_readers: Callable[[], bool],
        on_paused: Callable[[], None],
        *,
        is_final: bool,
    ) -> None:
        self.scope = scope
        self.status = status
        self.is_final = is_final
        self.is_replicated = False
        # The *look* is the first read of the archive after a start, for which requests wait (`core/standing.py`).
        # `LOOK_SECONDS` is unrelated: it is the pause between two steps of a task.
        self.look = Look.SILENT
        self.on_looked: Callable[[], None] = lambda: None
        self.lack: Lack | None = None
        self.final_segment: Segment | None = None
        self.keyrings: dict[bytes, bytes] = {}
        self._appended = _Appended(b"", self.keyrings)
        self.needed_index = 0
        self.known_checksum = b""
        self.root_keys: Sequence[bytes] = ()
        self.is_known = asyncio.Event()
        self._vault = vault
        self._snapshots = snapshots
        self._buffer = buffer
        self._open_archive = open_archive
        self._has_readers = has_readers
        self._on_paused = on_paused
        self._settings = status.settings
        self._barrier = vault.serving_keys().barrier  # The node drops its keys before the last segment is made.
        self.committed_keyring = self._barrier.keyring
        self._timer = Timer(self._settings.interval_seconds, vault.store.monotonic_seconds)
        self._is_open = False  # `_chain`, `_bases`, `_upkeep` and `_breaks` exist only after `_open`.
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._wake = asyncio.Event()
        self._waiters: list[asyncio.Event] = []  # of `flush`
        self._next_base: Base | None = None  # verified, and not named yet
        # The *mark* is a segment that the cluster remembers in the archive's settings. An archive that ends earlier has
        # lost objects.
        self._marked_base: Base | None = None  # of the last segment that it has written and marked
        self._swap: _Swap | None = None
        # The monotonic times of the last search for a claim, and of the last segment of `_catch_up`.
        self._checked_seconds = self._appended_seconds = float("-inf")
        # A *heartbeat* is a segment that is written without new changes, only to advance the archive's last date.
        self._wants_heartbeat = True
        # With `is_final`, a segment completes the demotion once it reaches this index.
        self._start_index = vault.store.overlay.applied_index

    @property
    def writes_segments(self) -> bool:
        """Whether it needs the buffer."""
        return bool(self._settings.sync_interval_seconds) and not (self.status.pause or self.final_segment)

    @property
    def keeps_up(self) -> bool:
        """Whether a write can be expected to be archived soon."""
        return self.writes_segments and not self.status.faults.get("segments")

    @property
    def lacks_new_base(self) -> bool:
        """Whether no base is known from after the start of the last full rotation."""
        head = self.status.head
        return (head.base.key_term if head else 0) < self.committed_keyring.full_term

    def is_ahead(self, header: Header) -> bool:
        """See `history.is_ahead`. An archive without segments promises no writes."""
        # A segment is *ahead* if this cluster wrote it, but the log lacks its last entry, as after a start on old disks.
        settings = self._settings
        return bool(settings.sync_interval_seconds) and is_ahead(self._vault, self._buffer, settings, header)

    def must_await_operator(self, last: Header | None) -> bool:
        """Tell whether only an operator can decide that this primary may continue; `last` is the archive's last segment.

        A primary is *in doubt* from a start or a long stall until it has read its archive. If the archive has then lost this
        primary's segments, it may also have lost the claim of a secondary that was promoted meanwhile.
        """
        if not (self.is_replicated and self._vault.role_gate.doubt):
            return False
        if last and last.owner == self._settings.owner:
            return False
        return self._vault.role_gate.standing.has_secondaries

    def start(self) -> None:
        """Start, unless the archive is paused or complete."""
        if self.status.pause or self.final_segment:
            self.is_known.set()
        else:
            self._start("segments", self._sync, SEGMENT_RETRY_SECONDS if self.writes_segments else RETRY_SECONDS)

    def stop(self) -> Chain | None:
        """Stop all work; return the chain if its last segments are worth an upload."""
        self._end()
        if not (self._is_open and self.keeps_up):
            return None
        self._append_rest()
        return self._chain

    def state_dropped(self) -> None:
        """Before a restore or an import replaces the state, make the last segments from its entries and its keyring."""
        self._cancel(*self._tasks)
        tip = self._append_rest() if self._is_open else None
        self._swap = _Swap(self._vault.store.overlay.swapped_at, tip.until_ns + 1) if tip else None
        self.start()

    async def flush(self) -> None:
        """Wait for an attempt to archive everything up to now."""
        if not self._tasks:  # It has stopped since the caller chose it.
            return
        self._waiters.append(waiter := asyncio.Event())
        self._wake.set()
        await waiter.wait()

    async def reach_present(self, seconds_max: float) -> Header | None:
        """Flush; return the last stored segment if it has all entries up to this call, and no restore has followed."""
        index = self._buffer.last_index
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.flush(), seconds_max)
        head = self.status.head
        return head if head and head.last.index >= index and self._buffer.continues(head.last) else None

    # -- the tasks --

    def _start(self, work: str, step: Callable[[], Awaitable[None]], retry_seconds: float = RETRY_SECONDS) -> None:
        if work not in self._tasks:
            self._tasks[work] = self.scope.spawn(self._repeat(work, step, retry_seconds))

    def _end(self) -> None:
        self._cancel(*self._tasks)
        for waiter in (self.is_known, *self._waiters):
            waiter.set()

    def _cancel(self, *works: str) -> None:
        self._next_base = None
        for work in works:
            if task := self._tasks.pop(work, None):
                task.cancel()

    async def _repeat(self, work: str, step: Callable[[], Awaitable[None]], retry_seconds: float) -> None:
        """Run one of the three tasks. The failure of its last step is in `Status.faults`, under the name `work`."""
        status = self.status
        pause_seconds = LOOK_SECONDS
        while True:
            fault = status.faults[work] = await failure_of(step(), "archiving failed", status.faults.get(work, ""))
            if not status.fault:
                status.consecutive_errors = 0
            elif fault:
                status.consecutive_errors += 1
            if status.pause or self.final_segment:
                self._end()  # This cancels the present task, too, so the loop ends at its next wait.
            if fault:
                self._note_look(Look.FAILED)
                self.is_known.set()
                await asyncio.sleep(pause_seconds)
                pause_seconds = min(2 * pause_seconds, retry_seconds)
            else:
                await self._await_next_step(work)
                pause_seconds = LOOK_SECONDS

    async def _await_next_step(self, work: str) -> None:
        if work != "segments":
            await asyncio.sleep(LOOK_SECONDS)
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(min(self._settings.sync_interval_seconds or LOOK_SECONDS, LOOK_SECONDS)):
                await self._wake.wait()  # `flush` ends the pause early.

    # -- segments --

    async def _sync(self) -> None:
        """Take one step of the task "segments". Whatever its outcome, the earlier calls of `flush` then return."""
        self._wake.clear()
        waiters, self._waiters = self._waiters, []
        slow = asyncio.get_running_loop().call_later(SLOW_SECONDS, self._note_slowness)
        try:
            # After a restore or an import, the reset comes first, because a base with later writes would leave a gap.
            if self._swap:
                await self._reset()
            await self._find_end()
            # Paired secondaries need their keyring in the claim, and only a reset brings it. So with them, the reset claims.
            if self.is_replicated and not self.keyrings:
                await self._claim()
            await self._write_due(is_awaited=bool(waiters))
        except TakenOver as error:
            await self._pause(str(error))
            raise
        finally:
            slow.cancel()
            for waiter in waiters:
                waiter.set()

    async def _write_due(self, *, is_awaited: bool) -> None:
        """Write what is due: the last segments of a demotion, the next segments, or a base of an archive without segments."""
        if self.is_final:
            await self._catch_up(is_forced=True)
            self.final_segment = self._chain.head
        elif self.writes_segments:
            await self._catch_up(is_forced=is_awaited)
            self._start("bases", self._renew_base)
        # The other cases are for an archive without segments.
        elif self._own_tip() is None:
            await self._reset()
        elif self._is_base_due():
            self.status.faults["verification"] = ""
            await self._reset()
        elif is_awaited:
            # Nothing is uploaded, so no conflict can reveal another cluster's claim. Only a listing does.
            await self._chain.refresh(is_forced=True)

    async def _pause(self, reason: str) -> None:
        """Stop writing, because the archive has another owner or history. Only a confirmed leader may conclude that."""
        await self._confirmed_date_ns()
        # With `BEHIND`, the archive's last segment is ahead. `proven_lack` then finds the writes that this cluster has lost.
        if reason == BEHIND:
            pairings = read_pairings(self._vault.reading()) if self.is_replicated else {}
            self.lack = await proven_lack(
                self._chain.archive, pairings, self.is_ahead, self._proves_loss, self._buffer.inherited_ns
            )
            await self._confirmed_date_ns()
        self.status.pause = reason
        self.on_looked()
        self._on_paused()

    def _proves_loss(self, segment: Segment) -> bool:
        """Tell whether a segment that is ahead shows that this very cluster has lost writes.

        Without a `known_checksum`, the cluster has not matched the archive since its start, so it has started on old disks.
        If it has matched, the segment normally comes from a second cluster that runs on a copy of a disk. But such a copy
        begins a new Raft term. So if the segment has the same term as this writer's head, this machine has gone back in time
        together with its memory.
        """
        head = self.status.head
        is_own = not self.known_checksum or (head is not None and head.last.term == segment.header.last.term)
        return is_own and self._is_authentic(segment)

    def _note_look(self, look: Look) -> None:
        if self.look not in (look, Look.DONE):  # `DONE` is final.
            self.look = look
            self.on_looked()

    def _note_slowness(self) -> None:
        if self.keeps_up:
            log.warning("archiving is slow", extra={"url": self._settings.url})
            self.status.faults["segments"] = SLOW

    async def _find_end(self) -> None:
        """Learn the archive's head, report lost objects, and upload the segments that still wait."""
        if not self._is_open:
            await self._open()
        now_seconds = self._vault.store.monotonic_seconds()
        if self.is_replicated and now_seconds - self._checked_seconds >= CHECK_SECONDS:
            self._checked_seconds = now_seconds
            await self._chain.check()
        await self._chain.refresh(is_forced=self.is_replicated and bool(self._vault.role_gate.doubt))
        self._note_look(Look.DONE)
        if self.must_await_operator(self._chain.head.header if self._chain.head else None):
            raise ObjectStoreError(EMPTIED)
        if self._chain.is_broken or await self._has_lost_end():
            self.status.report_loss()
        await self._send()

    async def _open(self) -> None:
        archive = await self._open_archive()
        self._chain = Chain(archive, self._settings, self.is_ahead, self._is_authentic)
        self._chain.on_reached = partial(self._note_look, Look.RESPONDING)
        self._bases = Bases(self._vault, self._snapshots.spool_directory, archive, self.status)
        clock = self._vault.store.monotonic_seconds
        self._upkeep = Upkeep(self._chain, self._bases, self.status, clock, self.flush, self._has_readers)
        self._breaks = stored_breaks(self._vault)
        self._is_open = True

    async def _has_lost_end(self) -> bool:
        """Tell whether the archive ends before its mark.

        An older head alone proves nothing, because the listing of a network share can lag.
        """
        head = self._chain.head
        mark = self.status.mark
        if mark is None or (head and head.header.until_ns >= mark.until_ns):
            return False
        return not await reaches(self._chain.archive, mark)

    def _is_authentic(self, segment: Segment) -> bool:
        # A *tag* authenticates a segment with the key of one key term. Each header has the checksum of the previous segment,
        # so a tag also vouches for all earlier segments.
        #
        # A new *epoch* begins with each rotation that locks out the holders of earlier keys. The archive then needs a tag
        # with a key of that epoch (docs/internals/adr/0047-key-epochs.md).
        keyring = self.committed_keyring
        return segment.checksum == self.known_checksum or is_authentic_since(segment, keyring, epoch_of(keyring))

    def _is_before_epoch(self, key_term: int) -> bool:
        epoch = epoch_of(self.committed_keyring)
        return epoch is not None and key_term < epoch.term

    async def _send(self) -> bool:
        """Like `Chain.send`, and note how far the archive has come."""
        try:
            is_sent = await self._chain.send()
            await self._chain.refresh()
            return is_sent
        finally:
            self._note_head(self._chain.head)

    def _note_head(self, head: Segment | None) -> None:
        if head is not None and head is not self._chain.unverified:
            self.known_checksum = head.checksum
        if head is None or head.header.owner != self._settings.owner:
            self.status.head = None
            return
        self.status.head = head.header
        if self._buffer.continues(head.header.last):
            self.needed_index = head.header.last.index
        if not self._chain.is_broken:
            self.status.note_written(head.header)
            self._renew_mark(head)
        is_running = bool(self._tasks)
        if is_running:
            self._start("upkeep", self._keep_up, SEGMENT_RETRY_SECONDS)

    def _renew_mark(self, head: Segment) -> None:
        """Mark this writer's first segment, and the first of each base. Without a mark, take the one that it has found."""
        has_written_head = bool(self._chain.written_sizes)
        base = head.header.base if has_written_head else None
        has_written_new_base = base not in (None, self._marked_base)
        mark = self.status.mark
        # A mark with the number 0 has only a date, and names no segment.
        has_mark = mark is not None and mark.number != 0
        if not self.is_final and (has_written_new_base or not has_mark):
            self.status.mark = Mark(head.header.until_ns, head.header.number, head.checksum)
            self._marked_base = base
            self.on_looked()

    async def _claim(self) -> None:
        """Stop the previous owner at once, by a claim without a new base. The loop repeats while that owner's segments win.

        The claim is tagged with the same key as the tip, so that the previous owner's secondaries can check it. If this
        cluster cannot do that, nothing is written here, and the next reset is the claim.
        """
        keyring = self._barrier.keyring
        owner = self._settings.owner
        while (tip := self._chain.tip) and tip.header.owner != owner:
            # The claim's tag would have this key term. With a newer key than the tip's, it would vouch for the tip.
            key_term = max(tip.header.next_key_term, tip.header.base.key_term)
            if key_term != tip.header.key_term or not tip.is_authentic(keyring):
                return
            await self._confirmed_date_ns()
            self._chain.unsent.append(
                claim_after(tip, keyring, owner=owner, generation=self._settings.generation, is_forced=True)
            )
            await self._send()

    async def _catch_up(self, *, is_forced: bool) -> None:
        """Append segments until the archive has the entries that were applied before this call, and a tag of their epoch."""
        wanted_index = self._buffer.last_index
        while True:
            tip = self._continued_tip()
            if tip is not None and not is_forced and not self._is_segment_due(tip):
                return
            is_forced = True  # Once it has begun, it goes on until the archive has `wanted_index`.
            until_ns = await self._confirmed_date_ns()
            tip = self._continued_tip()  # again, because the confirmation may have waited
            if tip is None or _has_clock_gone_back(tip, until_ns) or self._has_missed_epoch(tip):
                await self._reset()
                continue
            # A heartbeat follows the last write, so that the moment after it can be restored.
            self._wants_heartbeat = self._buffer.changed_index > tip.last.index
            self._appended_seconds = self._vault.store.monotonic_seconds()
            entries, last = self._buffer.read(tip.last.index)
            # The segment that brings a new epoch's keyring, and those before it, are still tagged with an earlier key. A
            # restore would reject such a tag for later dates. So they end at their last entry's date, and another follows.
            has_ended_key = self._is_before_epoch(tip.next_key_term)
            if has_ended_key:
                # `next_segment` raises a date of 0 to that of the last entry.
                until_ns = 0
            with self._appending(entries, last, until_ns, self._next_base) as encode:
                is_large = sum(len(it.data) for it in entries) > PIECE_BYTES  # Hashing it would hold up requests.
                self._chain.unsent.append(await asyncio.to_thread(encode) if is_large else encode())
            is_sent = await self._send()
            if is_sent and last.index >= wanted_index and not has_ended_key:
                return

    def _has_missed_epoch(self, tip: Header) -> bool:
        """Tell whether the tags need a new key, although no buffered entry can bring it."""
        return self._is_before_epoch(tip.next_key_term) and tip.last.index == self._buffer.last_index

    def _is_segment_due(self, tip: Header) -> bool:
        if self._is_before_epoch(tip.key_term):
            return True
        has_news = self._wants_heartbeat or self._buffer.changed_index > tip.last.index
        idle_seconds = PRIMARY_HEARTBEAT_SECONDS if self.is_replicated else HEARTBEAT_SECONDS
        pause_seconds = max(self._settings.sync_interval_seconds, 0 if has_news else idle_seconds)
        elapsed_seconds = self._vault.store.monotonic_seconds() - self._appended_seconds
        # The task itself makes a pause of up to `LOOK_SECONDS` between its steps, so such a pause needs no check here.
        return pause_seconds <= LOOK_SECONDS or pause_seconds <= elapsed_seconds

    def _own_tip(self) -> Header | None:
        """Return the last segment, if it is this cluster's and its base is intact."""
        tip = self._chain.tip
        return tip.header if tip and tip.header.owner == self._settings.owner and not self._chain.is_broken else None

    def _continued_tip(self) -> Header | None:
        """Return the last segment, if buffered entries may follow it."""
        if self._chain.tip is self._chain.unverified:  # There is no tip, or it may be forged.
            return None
        tip = self._own_tip()
        return tip if tip and self.writes_segments and self._buffer.continues(tip.last) else None

    async def _confirmed_date_ns(self) -> int:
        """Read the wall clock, confirm that this node still leads, and return that date. Some callers only need the check."""
        date_ns = self._vault.store.wall_ns()
        if not self._vault.replica.has_read_lease():
            await self._vault.replica.read_barrier()  # The loss of leadership cancels this task.
        return date_ns

    def _append_rest(self) -> Header | None:
        """Turn all buffered entries into segments, and return the last; None if they do not continue the archive."""
        try:
            while tip := self._continued_tip():
                has_all_entries = tip.last.index >= self._buffer.last_index
                if has_all_entries and not self._owes_tag_of_epoch(tip):
                    break
                entries, last = self._buffer.read(tip.last.index)
                with self._appending(entries, last, self._buffer.last_date_ns, self._next_base) as encode:
                    self._chain.unsent.append(encode())
        except Exception:  # This runs while the log is applied, which an archive must not stop.
            log.exception("archiving failed")
            return None
        return tip

    def _owes_tag_of_epoch(self, tip: Header) -> bool:
        """The next writer needs a tag of its epoch. Tell whether the tip lacks one, and a newer key is there."""
        return self._is_before_epoch(tip.key_term) and tip.key_term < tip.next_key_term

    @contextlib.contextmanager
    def _appending(
        self, entries: Sequence[Entry], last: Position, until_ns: int, base: Base | None, *, is_reset: bool = False
    ) -> Iterator[Callable[[], Segment]]:
        """Yield a pure function that makes the next segment, so that the caller can run it in a thread.

        The caller must append the result to `_chain.unsent` within the block. Only then does this note which keyrings and
        base the segment has, so a cancellation changes nothing.
        """
        tip = self._chain.tip
        keyrings = self.keyrings
        tip_has_these_keyrings = tip is not None and self._appended == _Appended(tip.checksum, keyrings)
        sends_keyrings = base is not None or not tip_has_these_keyrings
        # A date promises all writes before it, so a segment that leaves entries in the buffer cannot have `until_ns`.
        reaches_date = is_reset or last.index == self._buffer.last_index
        try:
            yield partial(
                next_segment,
                tip,
                entries,
                self._barrier.keyring,
                owner=self._settings.owner,
                version=self._vault.membership.cluster_version(),
                until_ns=until_ns if reaches_date else 0,
                last=last,
                base=base,
                reset_ns=until_ns if is_reset else None,
                keyrings=keyrings if sends_keyrings else None,
                generation=self._settings.generation,
                is_primary=self.is_replicated and not self.is_final,
                is_final=self.is_final and last.index >= self._start_index,
                # A *break* is a period of the cluster's time in which the log has no entry (`history.py`).
                breaks=(self._breaks | self._buffer.breaks) if base and keyrings else None,
                retention=announced_retention(self._settings, tip.header if tip else None),
                active_term=self._term_of(entries[-1]) if entries else 0,
            )
        except WrongKey:
            self._chain.is_broken = True
            raise
        self._appended = _Appended(self._chain.unsent[-1].checksum, keyrings)
        if base is self._next_base:
            self._next_base = None

    def _term_of(self, entry: Entry) -> int:
        """Return the active key term of the keyring that an entry stores, or 0. Its records can have the previous one."""
        if KEYRING_KEY in entry.data and (wrapped := dict(WriteSet.decode(entry.data).puts).get(KEYRING_KEY)):
            for root_key in self.root_keys:
                with contextlib.suppress(WrongKey):
                    return unwrap_keyring(root_key, wrapped).active
            raise WrongKey("no root key of this cluster opens a keyring in its log")
        return 0

    # -- bases --

    async def _reset(self) -> None:
        """Upload the present state as a base, and append a segment without entries that continues the archive from there."""
        self._cancel("bases")
        # Without segments, each base is verified below. `check_failures` raises if too many have failed that.
        if self._is_open and not self.writes_segments:
            self._bases.check_failures()
        store = self._vault.store
        swap, self._swap = self._swap, None
        self.needed_index = self._buffer.last_index
        date_ns = store.wall_ns()
        ahead_ns = store.ahead_ns
        with contextlib.closing(await self._snapshots.save()) as saved:
            await self._find_end()
            await self._chain.refresh(is_forced=self._chain.is_broken)
            head = self._chain.head
            applied = saved.applied
            base = await self._bases.upload(saved, head.header if head else None)
        # The base's date is not before that of its last entry. The cluster's time minus `ahead_ns` is the wall clock.
        date_ns = max(date_ns, applied.time_ns - ahead_ns)
        if swap and swap.index == applied.index:  # No state lies between the last segment and this base.
            date_ns = min(date_ns, swap.date_ns)
        if not self.writes_segments:
            await self._bases.verify_new(base)
        last = position_of(applied.index, applied.term, applied.time_ns)
        while True:  # If this reset is a claim, the previous owner's next segment may take its number first.
            await self._chain.refresh(is_forced=True)
            await self._confirmed_date_ns()
            # If the archive is empty or has no restorable times, perhaps no other object tells which times it has lost. So
            # the base records where that gap began.
            if not (self._chain.head and self.status.periods):
                base = structs.replace(base, gap_since_ns=self.status.first_promised_ns or self._lost_since_ns(date_ns))
            with self._appending([], last, date_ns, base, is_reset=True) as encode:
                self._chain.unsent.append(encode())
            if await self._send():
                break
        self._timer.restart()

    def _lost_since_ns(self, date_ns: int) -> int:
        """Estimate the oldest time of an archive that this writer has found without segments; 0 if none is lost."""
        retained_ns = self._settings.interval_seconds * self._settings.retain * NANOSECONDS
        if self.status.mark and not self._chain.head:  # Only an archive without a mark may be empty.
            return max(1, date_ns - retained_ns)
        return 0

    def _is_base_due(self) -> bool:
        head = self.status.head
        age_seconds = (self._vault.store.wall_ns() - head.base.since_ns) / 1e9 if head else None
        return self.lacks_new_base or self._timer.is_due(age_seconds)

    async def _renew_base(self) -> None:
        """Take one step of the task "bases": add a base if one is due, or else check the base of a reset.

        That base is first verified, and in a later step compared with the state. Damage leads to a reset, and is reported
        until a later comparison succeeds.
        """
        head = self.status.head
        faults = self.status.faults
        if head is None or self._chain.is_broken or not self.keeps_up or self._upkeep.is_damaged(head.base):
            return
        try:
            if self._is_base_due() or self._upkeep.wants_base:
                await self._add_base(head)
                self._upkeep.wants_base = False
                is_loss_unresolved = faults.get("verification") and self._may_lack_share()
                faults["verification"] = LOST if is_loss_unresolved else ""
            elif head.base.is_reset and head.base.name != self._bases.verified_name:
                await self._bases.verify(head.base)
            elif head.base.is_reset and head.base.name != self._bases.matched_name:
                await self._compare_reset(head.base)
        except (Corrupt, SnapshotMismatch, WrongKey) as error:
            faults["verification"] = (
                f"the archive failed its verification, and starts again with a new base snapshot: {error}"
            )
            self._upkeep.note_damage(self.status.head or head)
            raise

    def _may_lack_share(self) -> bool:
        """Tell whether lost objects can mean that this node has not mounted the shared directory, and writes to its own disk.

        A new base does not rule that out. Only a trial of the directory by all members does.
        """
        return self._settings.storage_type == "local" and len(self._vault.membership.peers()) > 1

    async def _compare_reset(self, base: Base) -> None:
        # The archive's replay must give the present state. That is compared only once this state equals another member's.
        if await self._vault.comparison.match_member() is not Match.EQUAL:
            return
        with contextlib.closing(await self._snapshots.save()) as saved:
            index = saved.applied.index
            digest = await self._bases.digest(piece async for piece in saved)
        await self._bases.compare(await self._flush_until(lambda it: it.last.index >= index), index, digest)
        self._bases.matched_name = base.name

    async def _add_base(self, head: Header) -> None:
        self._bases.check_failures()
        with contextlib.closing(await self._snapshots.save()) as saved:
            base = await self._bases.upload(saved, head)
        await self._bases.verify_new(base, await self._flush_until(lambda it: it.last.index >= base.index))
        self._next_base = base  # The next segment names it, and `_appending` then clears this.
        await self._flush_until(lambda _: self._next_base is None and not self._chain.unsent)
        self._timer.restart()

    async def _flush_until(self, is_reached: Callable[[Header], bool]) -> Header:
        while not (self.status.head and is_reached(self.status.head)):
            await self.flush()
        return self.status.head

    # -- upkeep --

    async def _keep_up(self) -> None:
        await self._upkeep.inspect()
        if self._upkeep.is_listed:
            self.is_known.set()
            await self._upkeep.retain()


def _has_clock_gone_back(tip: Header, date_ns: int) -> bool:
    return date_ns < tip.until_ns - CLOCK_STEP_NS_MAX
