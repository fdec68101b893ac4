"""The replicated log as an append-only file: one write and one sync make a batch durable.

`FileLog` is a `LogStore` in a directory of numbered files, the *segments*. Besides the entries, it stores Raft's *hard state*
(term, vote and commit index), and the *identity*, a record that says which node's log this is. A batch is *torn* if a crash
has left only a part of it on disk. A *fenced* log rejects all further writes. Rules it enforces:

* One `append` is one *batch*. Truncation, entries and hard state share the batch's checksum, so they take effect together
  or not at all.
* A batch is written only after the previous one was synced. So after a crash, only the last batch of the last segment can be
  torn; it was never acknowledged, and is removed. Any other fault is corruption: the log raises `Corrupt` and removes nothing
  (Alagappan et al., "Protocol-Aware Recovery", FAST 2018). `is_torn` distinguishes the two.
* Space is filled with zeros before it is used, normally by a thread. So a sync has no metadata to write, a full disk is
  noticed before a batch begins, and the part that a torn batch did not reach is zero.
* A new segment gets its name only when it is complete and synced; then the directory is synced. A segment is deleted
  only after a synced batch has recorded the compaction of its entries.
* At the start, the log is synced before it is used, because the previous process may have ended before its sync. The last
  batch is also written again, because a sync after a failed one may succeed without writing anything.
* A failed write or sync fences the log. It is never repeated, because the content of the disk is unknown.
* The directory and all segments stay open. So only a new segment needs a free descriptor; without one, the log is `Full`.

Layout of a body (docs/internals/storage.md), integers big endian. `batches.py` has files and batches; ADR 0008 has the
decision.

    body    kind (1), then by kind:
            BASE, first in each segment: is a reset (1) · before index, before term, last index (8 each) · hard state
            APPEND: has a hard state (1) · hard state · index of the first entry (8) · entries
            COMPACT: index (8) · term (8)
            IDENTITY: the record, as it is from here on; repeated behind each BASE
    entry   length of data (4) · CRC-32C of index (8), term, kind and data (4) · term (8) · kind (1) · data
"""

import contextlib
import enum
import errno
import os
import struct
import threading
from array import array
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, NoReturn, override

from msgspec import Struct, field

from conclave.storage.checksums import checksum
from conclave.storage.environment import LMDB_FILE
from conclave.storage.errors import Corrupt, Fenced, Full, UnsupportedFormat
from conclave.storage.wal.batches import (
    BATCH_HEAD_BYTES,
    FILE_HEAD_BYTES,
    batch_bytes,
    body_checksum,
    encode_batch,
    file_head,
    is_torn,
    open_batch,
    open_file_head,
)
from conclave.storage.wal.files import Files, SystemFiles
from conclave.storage.wal.store import DATA, INDEX, TERM, EntryTuple, HardStateRecord, LogStore, LogView, check_append

SEGMENT_BYTES_MAX: Final = 16 << 20
"""At this size a new segment begins; compaction deletes whole segments."""
FILL_BYTES: Final = 1 << 18
"""Zeros that an append writes if there are too few after its batch."""
FILL_AHEAD_BYTES: Final = 4 << 20
"""Zeros that a thread keeps ready after the last batch."""
FILL_STEP_BYTES: Final = 1 << 20
"""Zeros that this thread writes at a time."""
CLOSE_SECONDS_MAX: Final = 5.0
"""How long closing waits for this thread, so that a hanging disk does not prevent the process from ending."""
PAGE_BYTES: Final = 4096
"""Zeros in one write. Larger writes make larger units in the kernel's memory, and each later sync then writes and counts
the whole unit: 1 MiB and 1.2 ms instead of 4 KiB and 0.3 ms, on Linux 6.18."""

# The module's docstring has these layouts. The *before index* and *before term* are those of the last compacted entry.
# A hard state takes three of the 8-byte fields.
_BASE: Final = struct.Struct(">B?QQQQQQ")
_APPEND: Final = struct.Struct(">B?QQQQ")
_COMPACT: Final = struct.Struct(">BQQ")
_ENTRY: Final = struct.Struct(">IIQB")
_ENTRY_NAME: Final = struct.Struct(">QQB")  # index, term and kind: what an entry's checksum covers besides its data
_POSITION_BITS: Final = 32
_OFFSET_MASK: Final = (1 << _POSITION_BITS) - 1
_SHORTAGES: Final = {
    errno.ENOSPC: "no space left on the device",
    errno.EDQUOT: "no space left on the device",
    errno.EMFILE: "too many open files",
    errno.ENFILE: "too many open files in the system",
}


class _Kind(enum.IntEnum):
    """The kind of a batch's body."""

    BASE = 1
    APPEND = 2
    COMPACT = 3
    IDENTITY = 4


class _Positions(Struct, frozen=True):
    """The position of each entry: segment number << 32 | offset in the file.

    Immutable but for additions at the end, because another thread may be reading it.
    """

    before: int  # `places[0]` is the position of the entry with the index `before + 1`
    places: array[int]

    def extended(self, first: int, places: Sequence[int]) -> _Positions:
        """Return the positions with those of the entries from index `first` on replaced."""
        keep = first - self.before - 1
        if keep == len(self.places):
            self.places.extend(places)
            return self
        if keep < 0:  # At recovery: the new entries replace some that were in a segment that has been deleted.
            return _Positions(first - 1, array("Q", places))
        return _Positions(self.before, self.places[:keep] + array("Q", places))

    def compacted(self, index: int) -> _Positions:
        """Return the positions without those of the entries up to `index`."""
        return _Positions(index, self.places[index - self.before :])


class _Contents(Struct):
    """The content of a log, built by `_replay_body` from the batches in order."""

    view: LogView = field(default_factory=LogView)
    hard_state: HardStateRecord = (0, 0, 0)
    identity: bytes = b""
    positions: _Positions = field(default_factory=lambda: _Positions(0, array("Q")))


class _Segment(Struct):
    """A file of batches."""

    number: int
    path: Path
    last_index: int = 0  # the highest index of any entry in it, even if truncated later


class _Filling(threading.Thread):
    """A thread that writes and syncs zeros from `start` to `end`. It starts when it is created.

    It opens the file again, because the kernel reports a failed write only once for each open file. With a shared descriptor,
    this thread's sync could receive the error of a batch, and the batch's own sync would succeed.
    """

    def __init__(self, files: Files, path: Path, start: int, end: int) -> None:
        super().__init__(name="log-filler", daemon=True)
        self.filled = start  # the end of the zeros, valid once the thread has ended
        self._files = files
        self._path = path
        self._end = end
        self.start()

    def run(self) -> None:
        # An error here occurs again, and is reported, when a batch needs the space.
        with contextlib.suppress(OSError):
            file = self._files.open(self._path, writable=True)
            try:
                _write_zeros(self._files, file, self.filled, self._end)
                self._files.sync(file)
                self.filled = self._end
            finally:
                self._files.close(file)


class FileLog(LogStore):
    """A `LogStore` in a directory of append-only segments."""

    def __init__(
        self,
        directory: Path,
        *,
        segment_bytes_max: int = SEGMENT_BYTES_MAX,
        fill_bytes: int = FILL_BYTES,
        fill_ahead_bytes: int = FILL_AHEAD_BYTES,
        files: Files | None = None,
    ) -> None:
        """Open the log in `directory`, creating it if it is missing, and check all of it.

        Args:
            directory: its parent must exist.
            segment_bytes_max: see `SEGMENT_BYTES_MAX`.
            fill_bytes: see `FILL_BYTES`.
            fill_ahead_bytes: see `FILL_AHEAD_BYTES`; 0 starts no thread.
            files: defaults to the operating system's.

        Raises:
            Corrupt: something is missing or corrupt, or the directory has another format.
            InUse: the directory is already open.
            Full: the disk has no space for an empty log.
            Fenced: the disk failed.
        """
        self._directory = directory
        self._files = files or SystemFiles()
        self._segment_bytes_max = segment_bytes_max
        self._fill_bytes = fill_bytes
        self._fill_ahead_bytes = fill_ahead_bytes
        self._fenced = ""  # the reason, once the log is fenced
        self._contents = _Contents()
        self._segments: list[_Segment] = []
        self._descriptors: dict[int, int] = {}  # by segment number
        self._reading = threading.Lock()  # no descriptor is closed during a read
        self._file = -1  # of the last segment
        self._offset = 0  # the position of the next batch in it
        self._filled = 0  # the end of the zeros in it
        self._filling: _Filling | None = None  # while it runs, it owns the file from `_filled` on
        self._sequence = 1  # the number of the next batch
        self._chained = 0  # the checksum of the last batch, which seeds that of the next
        self._lock = self._files.own(directory)  # the directory's descriptor: it holds the lock, and serves to sync it
        try:
            self._recover()
        except BaseException:
            self.close()
            raise

    @property
    @override
    def first_index(self) -> int:
        return self._contents.view.before_index + 1

    @property
    @override
    def last_index(self) -> int:
        return self._contents.view.last_index

    @property
    @override
    def hard_state(self) -> HardStateRecord:
        return self._contents.hard_state

    @override
    def append(self, hard_state: HardStateRecord | None, entries: Sequence[EntryTuple]) -> None:
        contents = self._contents
        before = contents.view
        if entries:
            check_append(before, entries)
        self._roll_segment()
        offset = self._offset  # of this batch; `_roll_segment` may have changed it, and `_write` advances it
        body, starts = _append_body(hard_state, entries)
        # The new entries replace all entries from their first index on.
        kept = before.cut(entries[0][INDEX] - 1) if entries else before
        # Readers on other threads must never see deleted entries, so the view shrinks before the write.
        contents.view = kept
        try:
            self._write(body)
        except BaseException:
            contents.view = before
            raise
        if hard_state is not None:
            contents.hard_state = hard_state
        if entries:
            # The position of the batch's body, in the form of `_Positions`.
            origin = (self._segments[-1].number << _POSITION_BITS) | (offset + BATCH_HEAD_BYTES)
            contents.positions = contents.positions.extended(entries[0][INDEX], [origin + start for start in starts])
            self._segments[-1].last_index = max(self._segments[-1].last_index, entries[-1][INDEX])
            # The view grows last, so a reader on another thread finds a position for each entry that it sees.
            contents.view = kept.extended(entries)

    @override
    def read(self, low: int, high: int, bytes_max: int) -> list[EntryTuple]:
        while True:
            view = self._contents.view
            view.check_range(low, high)
            if low >= view.tail_first:  # The newest entries are in memory.
                return view.take_newest(low, high, bytes_max)
            try:
                return self._read_disk(view, low, high, bytes_max)
            except Corrupt:
                if self._contents.view is view:
                    raise
                # The log was truncated during the read: check again with the new view.

    @override
    def term(self, index: int) -> int:
        return self._contents.view.term(index)

    @override
    def compact(self, index: int) -> None:
        """Write one batch, then delete whole segments."""
        contents = self._contents
        before = contents.view
        assert index <= before.last_index, "only entries of the log can be compacted"
        if index <= before.before_index:
            return
        self._roll_segment()
        contents.view = before.compacted(index)
        try:
            self._write(_COMPACT.pack(_Kind.COMPACT, index, contents.view.before_term))
        except BaseException:
            contents.view = before
            raise
        contents.positions = contents.positions.compacted(index)
        self._remove_compacted()

    @override
    def reset(self, index: int, term: int, hard_state: HardStateRecord | None = None) -> None:
        """Begin a new segment that records the reset, then delete the older ones."""
        contents = self._contents
        before = contents.view
        # The view changes first, because `_begin_segment` writes it to the new segment's BASE.
        contents.view = LogView(index, term, index)
        try:
            self._begin_segment(hard_state or contents.hard_state, is_reset=True)
        except BaseException:
            contents.view = before
            raise
        contents.hard_state = hard_state or contents.hard_state
        contents.positions = _Positions(index, array("Q"))
        self._remove_compacted()

    @override
    def get_identity(self) -> bytes:
        return self._contents.identity

    @override
    def set_identity(self, identity: bytes) -> None:
        self._roll_segment()
        self._write(bytes([_Kind.IDENTITY]) + identity)
        self._contents.identity = identity

    @override
    def close(self) -> None:
        if self._filling is not None:
            self._filling.join(CLOSE_SECONDS_MAX)
        self._file = -1
        for number in list(self._descriptors):
            self._close_segment(number)
        if self._lock >= 0:
            self._files.close(self._lock)
            self._lock = -1

    # -- writing --

    def _write(self, body: bytes) -> None:
        """Write and sync one batch.

        Raises:
            Full: no space; nothing was written.
            Fenced: this or an earlier write failed.
        """
        if self._fenced:
            raise Fenced(self._fenced)
        batch, chained = encode_batch(body, self._sequence, self._chained)
        self._fill(self._offset + len(batch))
        with self._failing():
            _write_all(self._files, self._file, batch, self._offset)
            self._sync()
        self._offset += len(batch)
        self._sequence += 1
        self._chained = chained
        self._fill_ahead()

    def _sync(self) -> None:
        """Sync. The only place where an append waits for the disk, so that tests can make it fail."""
        self._files.sync_data(self._file)

    def _fill(self, end: int) -> None:
        """Write zeros where the next batch will be. On a full disk, the next append tries again."""
        if end > self._filled and self._filling is not None:
            self._end_filling(self._filling)
        if end <= self._filled:
            return
        target = -(-end // self._fill_bytes) * self._fill_bytes  # `end`, rounded up
        try:
            _write_zeros(self._files, self._file, self._filled, target)
        except OSError as error:
            self._rejected(error)
        self._filled = target

    def _fill_ahead(self) -> None:
        """Start a thread that writes more zeros, if few are left."""
        if self._filling is not None and not self._filling.is_alive():
            self._end_filling(self._filling)
        target = min(self._offset + self._fill_ahead_bytes, self._segment_bytes_max)
        if self._filling is None and self._filled < target:
            self._filling = _Filling(self._files, self._segments[-1].path, self._filled, self._filled + FILL_STEP_BYTES)

    def _end_filling(self, filling: _Filling) -> None:
        filling.join()
        self._filled = filling.filled
        self._filling = None

    def _roll_segment(self) -> None:
        """Begin a new segment if this one is full."""
        if self._offset >= self._segment_bytes_max:
            self._begin_segment(self._contents.hard_state, is_reset=False)

    def _begin_segment(self, hard_state: HardStateRecord, *, is_reset: bool) -> None:
        """Begin a new segment, whose first batch repeats the log's whole state except the entries.

        Raises:
            Full: no space, or no free descriptor; nothing has changed.
            Fenced: this or an earlier write failed.
        """
        if self._fenced:
            raise Fenced(self._fenced)
        number = self._segments[-1].number + 1 if self._segments else 1
        view = self._contents.view
        base = _BASE.pack(_Kind.BASE, is_reset, view.before_index, view.before_term, view.last_index, *hard_state)
        batch, chained = encode_batch(base, self._sequence, self._chained)
        identity, chained = encode_batch(bytes([_Kind.IDENTITY]) + self._contents.identity, self._sequence + 1, chained)
        content = file_head(number, self._sequence, self._chained) + batch + identity
        path = self._directory / f"{number:016x}.log"
        file = self._create(path, content)
        # The thread fills the old segment, and `_end_filling` sets `_filled`. So it must end before that is set below.
        if self._filling is not None:
            self._end_filling(self._filling)
        self._descriptors[number] = file
        self._file = file
        self._offset = len(content)
        self._filled = len(content)
        self._sequence += 2  # BASE and IDENTITY
        self._chained = chained
        self._segments.append(_Segment(number, path))

    def _create(self, path: Path, content: bytes) -> int:
        """Create a file atomically: with all its content, or not at all."""
        draft = path.with_suffix(".new")
        files = self._files
        file = -1
        is_named = False
        try:
            file = files.create(draft)
            _write_all(files, file, content, 0)
            files.sync(file)
            files.rename(draft, path)
            is_named = True
            files.sync_directory(self._lock)
        except OSError as error:
            # A shortage before the rename has changed nothing, so it raises `Full`. Any other failure fences the log.
            with self._failing():
                if file >= 0:
                    files.close(file)
                if error.errno in _SHORTAGES and not is_named:
                    files.unlink(draft)
                    self._rejected(error)
            self._fence(error)
        return file

    def _remove_compacted(self) -> None:
        """Delete the oldest segments, as long as all their entries are compacted or truncated."""
        before_index = self._contents.view.before_index
        while len(self._segments) > 1 and self._segments[0].last_index <= before_index:
            segment = self._segments.pop(0)
            with self._failing():
                self._close_segment(segment.number)
                self._files.unlink(segment.path)

    def _close_segment(self, number: int) -> None:
        with self._reading:
            file = self._descriptors.pop(number)
        self._files.close(file)

    @contextlib.contextmanager
    def _failing(self) -> Iterator[None]:
        """Fence the log if the disk fails."""
        try:
            yield
        except OSError as error:
            self._fence(error)

    def _rejected(self, error: OSError) -> NoReturn:
        """Raise `Full` if only space or descriptors are lacking; otherwise fence the log."""
        if error.errno in _SHORTAGES:
            raise Full(f"{self._directory.name}: {_SHORTAGES[error.errno]}") from error
        self._fence(error)

    def _fence(self, error: OSError) -> NoReturn:
        self._fenced = f"{self._directory.name}: {os.strerror(error.errno or errno.EIO)}"
        raise Fenced(self._fenced) from error

    # -- reading --

    def _read_disk(self, view: LogView, low: int, high: int, bytes_max: int) -> list[EntryTuple]:
        positions = self._contents.positions
        first = max(0, low - positions.before - 1)
        entries: list[EntryTuple] = []
        total = 0
        with self._reading:
            for index, position in enumerate(positions.places[first : first + high - low], low):
                file = self._descriptors.get(position >> _POSITION_BITS)
                if file is None:
                    raise Corrupt(f"log: the segment of entry {index} is missing")
                entry = _read_entry(self._files, file, position & _OFFSET_MASK, index)
                if entry[TERM] != view.term(index):
                    raise Corrupt(f"log: entry {index} is of another term")
                total += len(entry[DATA])
                if total > bytes_max and entries:
                    break
                entries.append(entry)
        if not entries:
            raise Corrupt(f"log: entry {low} is missing")
        return entries

    # -- recovering --

    def _recover(self) -> None:
        """Read all segments, and prepare to write after the last complete batch."""
        self._segments = self._find_segments()
        if not self._segments:
            self._begin_segment((0, 0, 0), is_reset=True)
            return
        for segment in self._segments:
            self._replay(segment, is_first=segment is self._segments[0], is_last=segment is self._segments[-1])
        contents = self._contents
        before_index = contents.view.before_index
        # Every entry after the last compaction must have a position.
        if contents.positions.before > before_index:
            raise Corrupt(f"log: entry {before_index + 1} is missing: a segment is not there")
        contents.positions = contents.positions.compacted(before_index)
        with self._failing():
            for path in self._find("*.log"):
                if path < self._segments[0].path:  # left by a crash during a compaction
                    self._files.unlink(path)
        self._remove_compacted()

    def _find_segments(self) -> list[_Segment]:
        if self._find(LMDB_FILE):
            raise UnsupportedFormat(
                f"{self._directory.name}/{LMDB_FILE} is the log of a development version before 0.1.0; "
                "save a snapshot with the version that wrote it, and restore that into a new data directory"
            )
        for draft in self._find("*.new"):
            self._files.unlink(draft)
        segments = [_Segment(int(path.stem, 16), path) for path in self._find("*.log")]
        for place in range(len(segments) - 1, 0, -1):
            if segments[place - 1].number != segments[place].number - 1:
                # A crash during a compaction may leave some of the old segments, so those before a gap are ignored. If the
                # gap has another cause, `_recover` finds that entries are missing.
                return segments[place:]
        return segments

    def _find(self, pattern: str) -> list[Path]:
        return [self._directory / name for name in self._files.names(self._directory) if fnmatchcase(name, pattern)]

    def _replay(self, segment: _Segment, *, is_first: bool, is_last: bool) -> None:
        content = self._files.read(segment.path)
        number, sequence, chained = open_file_head(content)
        if is_first:
            self._sequence = sequence
            self._chained = chained
        if (number, sequence, chained) != (segment.number, self._sequence, self._chained):
            raise Corrupt(f"log: segment {segment.number:016x} does not follow the one before it")
        last_batch_offset = offset = FILE_HEAD_BYTES
        while (body := open_batch(content, offset, self._sequence, self._chained)) is not None:
            _replay_body(self._contents, body, segment, offset + BATCH_HEAD_BYTES)
            self._chained = body_checksum(content, offset)
            self._sequence += 1
            last_batch_offset = offset
            offset += batch_bytes(len(body))
        # Each segment has at least one batch. Only zeros follow its batches, except for a torn batch in the last segment.
        has_no_batch = offset == FILE_HEAD_BYTES
        ends_with_zeros = content.count(0, offset) >= len(content) - offset
        if has_no_batch or not (ends_with_zeros or is_last):
            raise Corrupt(f"log: segment {segment.number:016x} is corrupt at {offset}")
        self._descriptors[number] = self._files.open(segment.path, writable=is_last)
        if is_last:
            self._continue(segment, content, last_batch_offset, offset)

    def _continue(self, segment: _Segment, content: bytes, last_batch_offset: int, offset: int) -> None:
        """Prepare to write at `offset`: the end of the last complete batch, which begins at `last_batch_offset`."""
        self._file = self._descriptors[segment.number]
        self._offset = offset
        self._filled = len(content)
        try:
            # The previous process may have ended before its sync, or the sync failed: then only the page cache has the data.
            _write_all(self._files, self._file, content[last_batch_offset:offset], last_batch_offset)
            self._sync()
            self._files.sync_directory(self._lock)
        except OSError as error:
            self._rejected(error)
        rest = content[offset:]
        if rest.count(0) == len(rest):
            return
        if not is_torn(content, offset, self._sequence):
            raise Corrupt(f"log: segment {segment.number:016x} is corrupt at {offset}")
        # Remove the rest of a torn batch: the next batch may be shorter.
        with self._failing():
            _write_zeros(self._files, self._file, offset, len(content))
            self._files.sync(self._file)


# -- bodies --


def _append_body(hard_state: HardStateRecord | None, entries: Sequence[EntryTuple]) -> tuple[bytes, list[int]]:
    """Return the body of an APPEND, and the offset of each entry in it."""
    first = entries[0][INDEX] if entries else 0
    parts = [_APPEND.pack(_Kind.APPEND, hard_state is not None, *(hard_state or (0, 0, 0)), first)]
    starts = []
    position = _APPEND.size
    for term, index, kind, data in entries:
        starts.append(position)
        stored = checksum(data, checksum(_ENTRY_NAME.pack(index, term, kind)))
        parts += (_ENTRY.pack(len(data), stored, term, kind), data)
        position += _ENTRY.size + len(data)
    return b"".join(parts), starts


def _replay_body(contents: _Contents, body: bytes, segment: _Segment, origin: int) -> None:
    """Apply a batch to the content so far; `origin` is the offset of its body in the segment."""
    match body[0]:
        case _Kind.BASE:
            _replay_base(contents, body)
        case _Kind.APPEND:
            _replay_append(contents, body, segment, origin)
        case _Kind.COMPACT:
            _, index, term = _COMPACT.unpack(body)
            # The term comes from the batch, because the segment with the entry at `index` may have been deleted.
            contents.view = contents.view.compacted(index, term)
        case _Kind.IDENTITY:
            contents.identity = body[1:]
        case kind:
            raise UnsupportedFormat(f"log: a batch is of kind {kind}: a newer version wrote it")


def _replay_base(contents: _Contents, body: bytes) -> None:
    _, is_reset, before_index, before_term, last_index, term, vote, commit = _BASE.unpack(body)
    # An empty view means that nothing has been replayed yet. If this BASE is no reset, the earlier segments were then deleted
    # by a compaction. Their entries up to `last_index` get no positions; `_recover` checks that none of them is still needed.
    if is_reset or contents.view == LogView():
        contents.view = LogView(before_index, before_term, last_index)
        contents.positions = _Positions(last_index, array("Q"))
    elif (contents.view.before_index, contents.view.last_index) != (before_index, last_index):
        raise Corrupt("log: a segment does not go on where the one before it ended")
    contents.hard_state = (term, vote, commit)


def _replay_append(contents: _Contents, body: bytes, segment: _Segment, origin: int) -> None:
    _, has_hard_state, term, vote, commit, first = _APPEND.unpack_from(body)
    if has_hard_state:
        contents.hard_state = (term, vote, commit)
    entries: list[EntryTuple] = []
    positions: list[int] = []
    offset = _APPEND.size
    while offset < len(body):
        length, _, entry_term, kind = _ENTRY.unpack_from(body, offset)
        data = body[offset + _ENTRY.size : offset + _ENTRY.size + length]
        entries.append((entry_term, first + len(entries), kind, data))
        positions.append((segment.number << _POSITION_BITS) | (origin + offset))
        offset += _ENTRY.size + length
    if entries:
        contents.positions = contents.positions.extended(first, positions)
        contents.view = contents.view.cut(first - 1).extended(entries)
        segment.last_index = max(segment.last_index, entries[-1][INDEX])


# -- files --


def _read_entry(files: Files, file: int, offset: int, index: int) -> EntryTuple:
    head = files.pread(file, _ENTRY.size, offset)
    if len(head) < _ENTRY.size:
        raise Corrupt(f"log: entry {index} is cut short")
    length, stored, term, kind = _ENTRY.unpack(head)
    data = files.pread(file, length, offset + _ENTRY.size)
    if checksum(data, checksum(_ENTRY_NAME.pack(index, term, kind))) != stored:
        raise Corrupt(f"log: entry {index} has a wrong checksum")
    return term, index, kind, data


def _write_zeros(files: Files, file: int, start: int, end: int) -> None:
    """Write zeros to [start, end), a page at a time."""
    while start < end:
        stop = min(end, (start // PAGE_BYTES + 1) * PAGE_BYTES)
        _write_all(files, file, bytes(stop - start), start)
        start = stop


def _write_all(files: Files, file: int, content: bytes, offset: int) -> None:
    """Write all of `content`; a disk may take less at a time."""
    written = files.pwrite(file, content, offset)
    while written < len(content):
        written += files.pwrite(file, content[written:], offset + written)
