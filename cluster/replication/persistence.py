"""The Raft log on disk: `DurableLog` lets the Raft core (`cluster/raft/`) read it, `Writer` owns the thread that writes it.

Besides entries, the log's store has the *hard state* (term, vote and commit index) and the *identity* record, which says
whose log it is. A *job* is one change of the store: `Append`, `Compact`, `Reset` or `SaveIdentity`.

Jobs are written in the order of their submission. Appends that arrive during a sync are merged into one transaction, so the
size of a batch follows the load without a timer. A job's `done` is called on the event loop once it and all earlier jobs are
durable.

* A failed sync is never retried: the writer is *fenced*, which means that it writes and completes no further job.
  It reports the fault once (`on_fault`).
* A full disk or a lack of file descriptors is different, because nothing was written: the writer reports it, and retries
  the same batch every second.
* `oldest_pending_seconds` tells how long a write has been pending, so that the leader can detect a hanging disk.

`storage.wal` uses plain tuples and knows no Raft rules; only this module connects the two.
"""

import queue
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Final, Protocol, override

from msgspec import Struct

from conclave.cluster import raft
from conclave.cluster.raft import ConfState, Entry, EntryKind, HardState, Snapshot
from conclave.storage.errors import Compacted, Corrupt, Full, NotInLog
from conclave.storage.wal.store import EntryTuple, HardStateRecord, LogStore

BATCH_BYTES_MAX: Final = 4 * 1024 * 1024
BATCH_JOBS_MAX: Final = 1024
FULL_RETRY_SECONDS: Final = 1.0
SIZES_ENTRIES: Final = 64
"""Number of entries that `newest_sizes` reads at a time."""


class DurableLog(raft.LogStorage):
    """`raft.LogStorage` over a `LogStore`.

    Args:
        conf_state: the configuration at the applied index.
        applied_index: of the state machine. The commit index is never below it, although a commit index alone is not synced.
        take_snapshot: called when a peer needs one.
    """

    def __init__(
        self, store: LogStore, conf_state: ConfState, applied_index: int, take_snapshot: Callable[[], Snapshot]
    ) -> None:
        self._store = store
        self._conf_state = conf_state
        self._applied_index = applied_index
        self._take_snapshot = take_snapshot

    @override
    def initial_state(self) -> tuple[HardState, ConfState]:
        term, vote, commit = self._store.hard_state
        return HardState(term, vote, max(commit, self._applied_index)), self._conf_state

    @override
    def entries(self, lo: int, hi: int, max_bytes: int) -> Sequence[Entry]:
        try:
            stored = self._store.read(lo, hi, max_bytes)
        except Compacted as error:
            raise raft.Compacted(str(error)) from error
        except NotInLog as error:
            raise raft.NotInLog(str(error)) from error
        return [Entry(term, index, EntryKind(kind), data) for term, index, kind, data in stored]

    @override
    def term(self, index: int) -> int:
        try:
            return self._store.term(index)
        except Compacted as error:
            raise raft.Compacted(str(error)) from error
        except NotInLog as error:
            raise raft.NotInLog(str(error)) from error

    @override
    def first_index(self) -> int:
        return self._store.first_index

    @override
    def last_index(self) -> int:
        return self._store.last_index

    @override
    def snapshot(self) -> Snapshot:
        return self._take_snapshot()


def newest_sizes(store: LogStore, *, entries_max: int, bytes_max: int) -> Iterator[tuple[int, int]]:
    """Yield the index and size of the newest stored entries, in order, to fill `compaction.RetainedBytes` after a start.

    The first pair has size 0, and marks where these entries begin. For entries 8 and 9: (7, 0), (8, 120), (9, 64).

    Args:
        entries_max: approximate limit of their number.
        bytes_max: approximate limit of their total size.

    Raises:
        CorruptLog: one of them is corrupt.
    """
    # The log is read backwards, in pieces, until a limit is reached.
    pieces: list[list[tuple[int, int]]] = []
    end = store.last_index + 1
    first = end  # the oldest entry that was read so far
    total = 0
    while first > max(store.first_index, end - entries_max) and total < bytes_max:
        low = max(store.first_index, first - SIZES_ENTRIES)
        try:
            entries = store.read(low, first, sys.maxsize)
        except Corrupt as error:
            raise raft.CorruptLog(str(error)) from error
        pieces.append([(index, len(data)) for _, index, _, data in entries])
        first = low
        total = total + sum(size for _, size in pieces[-1])
    return chain([(first - 1, 0)], *reversed(pieces))


class Append(Struct, frozen=True):
    """A job: make entries and hard state durable. An empty one writes nothing, and only keeps its place in the order."""

    hard_state: HardStateRecord | None
    entries: list[EntryTuple]


class Compact(Struct, frozen=True):
    """A job: drop the entries up to `index`."""

    index: int


class Reset(Struct, frozen=True):
    """A job: restart the log after a snapshot, with the given identity."""

    index: int
    term: int
    hard_state: HardStateRecord
    identity: bytes


class SaveIdentity(Struct, frozen=True):
    """A job: replace the identity record."""

    identity: bytes


Job = Append | Compact | Reset | SaveIdentity
Done = Callable[[], None]
type _Submitted = tuple[Job, Done]


def append_record(job: raft.AppendJob) -> Append:
    """Return the write for a job of the Raft core that has no snapshot: its entries, and the full hard state.

    The write is empty if at most the commit index has changed, because that alone need not be durable.
    """
    if not job.entries and not job.must_sync:
        return Append(None, [])
    hard = job.hard_state
    return Append(
        (hard.term, hard.vote, hard.commit),
        [(entry.term, entry.index, int(entry.kind), entry.data) for entry in job.entries],
    )


def merge(appends: Sequence[Append]) -> Append:
    """Merge several appends into one with the same effect; later ones replace what they overwrite.

    For example, the entries with the indexes 5 to 8, followed by new ones for 7 and 8, give the old 5 and 6, and the new 7
    and 8.
    """
    if len(appends) == 1:
        return appends[0]
    hard_state: HardStateRecord | None = None
    entries: list[EntryTuple] = []
    for append in appends:
        hard_state = append.hard_state or hard_state
        if not append.entries:
            continue
        if entries:
            _, first_new_index, _, _ = append.entries[0]
            _, first_index, _, _ = entries[0]
            _, last_index, _, _ = entries[-1]
            if first_new_index <= last_index:
                # The replaced entries were never durable, so nobody was told of them.
                del entries[max(0, first_new_index - first_index) :]
        entries.extend(append.entries)
    return Append(hard_state, entries)


class Writer(Protocol):
    """Writes jobs in order."""

    def submit(self, job: Job, done: Done) -> None:
        """Queue a job; `done` is called on the event loop once it and all earlier jobs are durable."""

    def oldest_pending_seconds(self, now: float) -> float:
        """Return how long the oldest unfinished job has been pending; 0.0 if there is none."""

    def close(self) -> None:
        """Finish the queued jobs (unless the disk hangs) and stop; no jobs may follow."""


class InlineWriter(Writer):
    """A `Writer` without a thread, for logs in memory and for tests with virtual time.

    `ThreadWriter` explains the arguments. Here every fault is permanent, even a full disk.
    """

    def __init__(
        self, store: LogStore, call_soon: Callable[[Done], object], on_fault: Callable[[str, bool], None]
    ) -> None:
        self._store = store
        self._call_soon = call_soon
        self._on_fault = on_fault
        self._is_fenced = False

    @override
    def submit(self, job: Job, done: Done) -> None:
        if self._is_fenced:
            return
        try:
            perform(self._store, job)
        except Exception as error:  # noqa: BLE001  # whatever it was, the store's content is unknown from here on
            self._is_fenced = True
            text = f"cannot write the log: {error}"
            self._call_soon(lambda: self._on_fault(text, True))
            return
        self._call_soon(done)

    @override
    def oldest_pending_seconds(self, now: float) -> float:
        del now
        return 0.0

    @override
    def close(self) -> None:
        pass


class ThreadWriter(Writer):
    """A `Writer` with its own thread, so that no sync ever runs on the event loop.

    Args:
        store: the log; only this thread writes it.
        call_soon: schedules a call on the event loop from a thread.
        on_fault: called on the event loop with a message and whether the fault is permanent; with an empty message when a
            full disk has space again.
        clock: seconds, monotone.
    """

    def __init__(
        self,
        store: LogStore,
        call_soon: Callable[[Done], object],
        on_fault: Callable[[str, bool], None],
        clock: Callable[[], float],
    ) -> None:
        self._store = store
        self._call_soon = call_soon
        self._on_fault = on_fault
        self._clock = clock
        self._queue: queue.SimpleQueue[_Submitted | None] = queue.SimpleQueue()  # None ends the thread
        self._pending: deque[float] = deque()  # submission times, oldest first; event loop only
        self._is_fenced = False
        self._closing = threading.Event()
        # A daemon thread: a hanging disk must not prevent the process from ending.
        self._thread = threading.Thread(target=self._run, name="log-writer", daemon=True)
        self._thread.start()

    @override
    def submit(self, job: Job, done: Done) -> None:
        if isinstance(job, Append) and not job.entries and job.hard_state is None and not self._pending:
            if not self._is_fenced:
                done()  # nothing to write or to wait for: skip the thread
            return
        self._pending.append(self._clock())
        self._queue.put((job, done))

    @override
    def oldest_pending_seconds(self, now: float) -> float:
        return now - self._pending[0] if self._pending else 0.0

    @override
    def close(self) -> None:
        self._closing.set()
        self._queue.put(None)
        self._thread.join(timeout=5)

    # -- on the thread --

    def _run(self) -> None:
        while (first := self._queue.get()) is not None:
            batch, separate = self._collect(first)
            if not self._write_batch(batch):
                return
            if separate is not None and not self._write_batch([separate]):
                return

    def _collect(self, first: _Submitted) -> tuple[list[_Submitted], _Submitted | None]:
        """Return the jobs to write in one transaction, beginning with `first`. Only appends share a transaction.

        A job of another kind ends the search. It has then left the queue, so it is returned as the second value.
        """
        batch = [first]
        job, _ = first
        if not isinstance(job, Append):
            return batch, None
        size = _size(job)
        while len(batch) < BATCH_JOBS_MAX and size < BATCH_BYTES_MAX:
            try:
                following = self._queue.get_nowait()
            except queue.Empty:
                break
            if following is None:
                self._queue.put(None)  # read too early: the marker ends the loop after this batch
                break
            job, _ = following
            if not isinstance(job, Append):
                return batch, following
            size += _size(job)
            batch.append(following)
        return batch, None

    def _write_batch(self, batch: list[_Submitted]) -> bool:
        """Make jobs durable together, and have the event loop complete them; return False if that has become impossible."""
        if not self._write(_merged([job for job, _ in batch])):
            return False
        self._tell(partial(self._finished, [done for _, done in batch]))
        return True

    def _write(self, job: Job) -> bool:
        """Make a job durable; return False if that has become impossible."""
        is_full = False
        while True:
            try:
                perform(self._store, job)
            except Full as error:
                if not is_full:
                    is_full = True
                    self._report(f"no space for the log: {error}", is_final=False)
                if self._closing.wait(FULL_RETRY_SECONDS):
                    return False
            except Exception as error:  # noqa: BLE001  # whatever it was, the disk's content is unknown from here on
                self._is_fenced = True
                self._report(f"cannot write the log: {error}", is_final=True)
                return False
            else:
                if is_full:
                    self._report("", is_final=False)
                return True

    def _report(self, text: str, *, is_final: bool) -> None:
        self._tell(lambda: self._on_fault(text, is_final))

    def _tell(self, call: Done) -> None:
        try:
            self._call_soon(call)
        except RuntimeError:
            # After a long hang, the event loop may have ended; then nobody waits for the result.
            if not self._closing.is_set():
                raise

    # -- on the event loop --

    def _finished(self, done: Sequence[Done]) -> None:
        for _ in done:
            self._pending.popleft()
        for call in done:
            call()


def _size(job: Append) -> int:
    return sum(len(data) for _, _, _, data in job.entries)


def _merged(jobs: Sequence[Job]) -> Job:
    """Return one job for a batch, which has only appends, or a single job of another kind."""
    appends = [job for job in jobs if isinstance(job, Append)]
    return merge(appends) if appends else jobs[0]


def perform(store: LogStore, job: Job) -> None:
    """Make a job durable; raises as the store does."""
    match job:
        case Append(hard_state, entries):
            if entries or hard_state is not None:
                store.append(hard_state, entries)
        case Compact(index):
            store.compact(index)
        case Reset(index, term, hard_state, identity):
            store.reset(index, term, hard_state)
            store.set_identity(identity)
        case SaveIdentity(identity):
            store.set_identity(identity)
