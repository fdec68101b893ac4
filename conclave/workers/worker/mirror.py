"""A worker's copy of the committed state: the main process's LMDB environment, and above it the entries of the ring.

LMDB lags behind the log, because the main process flushes entries in groups. So the main process also writes each applied
entry to the *ring*, a circular buffer in shared memory. The *lease page* beside it has a `Status` with the ring's positions,
the last flushed index (`durable_index`), and an `epoch` that counts the replacements of the LMDB environment.

The mirror applies the ring's entries to an `Overlay` of its own, but never writes to LMDB. It uses a `FlushJob` only to free
memory. For example, `trim` sets the entries up to 100 aside as a job, which is never run. Once the page shows a durable index
of 100 or more, `trim` finishes the job: the overlay drops these entries, and reads the newer state of LMDB instead.

* Between two calls, an open mirror shows exactly the state at one log index.
* A mirror that cannot follow closes itself: the ring has overtaken it, or a snapshot has replaced the state. It starts again
  from LMDB.
* A closed mirror costs nothing, and holds no LMDB pages.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from conclave.storage.errors import StorageError
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.overlay import FLUSH_BYTES, FlushJob, Overlay
from conclave.storage.state.store import StateStore
from conclave.workers.ipc.lease_page import Memory, Page, Status
from conclave.workers.ipc.ring import Ring

STEP_ENTRIES: Final = 512
STEP_BYTES: Final = 512 << 10
"""Limits of the entries applied without a pause: a few milliseconds."""
PENDING_BYTES_MAX: Final = 4 * FLUSH_BYTES
"""Limit of the entries in memory, for a main process that cannot flush."""
JOB_SHARE: Final = 0.8
"""A job begins when the unflushed entries reach this share of the number in the main process's last flush.

The next flush then probably covers the job, and frees most entries. Entries after the job stay in memory for another flush.
"""
LARGE_FLUSH_ENTRIES: Final = 32
"""After a smaller flush, entries are set aside at once, because their memory does not matter."""

_decode = msgspec.msgpack.Decoder(list[tuple[int, bytes]]).decode


class Mirror:
    """The reader of page and ring.

    Args:
        memory: shared with the main process.
        open_state: opens the main process's state for reading.

    Attributes:
        resets: counts the times that the state has changed other than by a write set: the mirror has closed, or an entry has
            swapped in a restored state.
        on_reset: called each time; cached records are invalid.
    """

    def __init__(self, memory: Memory, open_state: Callable[[], StateStore]) -> None:
        self.page = Page(memory)
        self.overlay = Overlay(MemoryState(), keeps_outcomes=False)
        self.resets = 0
        self.on_reset: Callable[[], None] = lambda: None
        self._ring = Ring(memory)
        self._open_state = open_state
        self._state: StateStore | None = None
        self._epoch = self._position = -1  # the page's epoch, and the next position in the ring; -1 while closed
        self._job: FlushJob | None = None
        self._last_flush_index = 0  # the newest durable index that `trim` has seen
        self._previous_flush_index = 0  # the one before it
        self._failed_at: tuple[int, int] | None = None  # the epoch and durable index at which opening has failed

    @property
    def is_open(self) -> bool:
        """Whether it has a state."""
        return self._state is not None

    def has_read_lease(self, status: Status, now_seconds: float) -> bool:
        """Tell whether this state is the newest of the cluster. The clock must be read after the page."""
        return now_seconds < status.lease_until_seconds and self.overlay.applied_index >= status.commit_index

    def follow(self, status: Status) -> bool:
        """Apply a limited number of entries; return whether all those of `status` are applied."""
        if status.end == self._position and status.epoch == self._epoch:
            return True
        if self._failed_at == (status.epoch, status.durable_index):
            return False  # another attempt needs the next flush
        is_opening = status.epoch != self._epoch
        try:
            if is_opening:
                self._open(status)
            self._apply(status.end)
        except StorageError, OSError:
            # A mirror that was open has only fallen behind. LMDB may have the missed entries already, so the next call may
            # open it again at once. If opening itself has failed, the same attempt would fail again until the next flush.
            if is_opening:
                self._failed_at = (status.epoch, status.durable_index)
            self.close()
        # A mirror that has closed is at -1, so the result is then False.
        return self._position >= status.end

    def _open(self, status: Status) -> None:
        self.close()
        self._state = self._open_state()
        self.overlay.reload(self._state)
        self._epoch = status.epoch
        # `status.start` is the ring's position of the oldest entries that LMDB lacks. `status.end` is that after the newest.
        self._position = status.start

    def _apply(self, end: int) -> None:
        overlay = self.overlay
        last_index = overlay.applied_index + STEP_ENTRIES
        swapped_at = overlay.swapped_at
        end = min(end, self._position + STEP_BYTES)
        while self._position < end and overlay.applied_index < last_index:
            found = self._ring.read(self._position)
            if found is None:
                raise StorageError("the entries were overwritten")
            record, self._position = found
            for index, data in _decode(record):
                if index > overlay.applied_index + 1:
                    raise StorageError("entries are missing between LMDB and the ring")
                if index > overlay.applied_index:  # An earlier entry is in LMDB already.
                    overlay.apply(index, term=0, data=data)  # The ring has no Raft terms.
        if overlay.swapped_at != swapped_at:
            self._reset()

    def trim(self, status: Status) -> None:
        """Drop the entries that the main process has flushed, and release old LMDB pages; after a complete `follow`."""
        if status.durable_index != self._last_flush_index:
            self._previous_flush_index = self._last_flush_index
            self._last_flush_index = status.durable_index
        if self._job is None and not self._is_early():
            self._job = self.overlay.begin_flush()
        if self._job is not None and self._job.applied.index <= status.durable_index:
            if not self._advance_state(self._job):
                self.close()
        elif self.overlay.pending_bytes > PENDING_BYTES_MAX:
            self.close()

    def _is_early(self) -> bool:
        """Tell whether the next flush will probably include many more entries, so that a job should wait for them."""
        # For example, the last two flushes ended at 100 and 200, so the next will probably end near 300. A job at 210 would
        # leave the next 90 entries in memory for another flush. So the job waits until 280 (`JOB_SHARE`), unless the
        # overlay still has entries up to 100.
        has_missed_a_flush = self.overlay.durable_index < self._previous_flush_index
        unflushed = self.overlay.applied_index - self._last_flush_index
        flushed = self._last_flush_index - self._previous_flush_index
        return not has_missed_a_flush and flushed >= LARGE_FLUSH_ENTRIES and 0 < unflushed < JOB_SHARE * flushed

    def _advance_state(self, job: FlushJob) -> bool:
        """Finish a job, so that the overlay reads LMDB's newest state; return False if the mirror must close.

        That state may be ahead of the overlay's entries. Reads would then mix two log indexes, so the overlay
        catches up here.
        """
        self._job = None
        try:
            self.overlay.finish_flush(job)
        except StorageError:
            return False
        status = self.page.read()
        if status is not None:
            self.follow(status)
        if self._state is None:  # `follow` has closed the mirror.
            return False
        state_index, _ = self._state.applied
        # LMDB must have the job's entries, which the overlay has dropped. It may lack them after a snapshot: the page may
        # show the new durable index before the new epoch, while this mirror still reads the replaced environment.
        # LMDB must not be ahead of the overlay either, as it is if `follow` has stopped at its limit of entries.
        return job.applied.index <= state_index <= self.overlay.applied_index

    def close(self) -> None:
        """Release the state; the next `follow` opens it again."""
        if self._state is not None:
            self.overlay.reload(MemoryState())
            self._state.close()
            self._state = self._job = None
            self._epoch = self._position = -1
            self._reset()

    def _reset(self) -> None:
        self.resets += 1
        self.on_reset()
