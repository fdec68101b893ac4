"""Reads the state that a snapshot file or a bundle holds. It needs no keys, but a caller that has them must `authenticate`.

The keyring of the resulting state authenticates the whole file. A rotation or rekeying only adds key terms, and a restore,
which can drop some, starts from a new base.
"""

import hashlib
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import IO, Final, NamedTuple, Self

from msgspec import Struct

from conclave.storage.archive.bundle import Contents, check_base, read_contents, read_segments
from conclave.storage.archive.segment import Segment
from conclave.storage.archive.sorting import SortedChanges
from conclave.storage.barrier.cipher import Barrier, key_term_of
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.errors import Corrupt, SnapshotMismatch, WrongKey
from conclave.storage.snapshot.archive import SEAL_LOCATION, Checking, Meta
from conclave.storage.snapshot.stream import Pairs
from conclave.storage.state.store import Applied
from conclave.storage.state.writeset import WriteSet

STEP_BYTES: Final = 256 << 10
"""Segments of about this size are read in one step."""


class Replayed(Struct, frozen=True):
    """The state of a file.

    Attributes:
        meta: of the base.
        count: the number of records.
        index, term, time_ns: of the last entry, with the cluster's time.
        date_ns: the date that was fetched; `time_ns` for a plain snapshot.
        version: the highest cluster version of its parts.
        segments: their number; 0 for a plain snapshot.
    """

    meta: Meta
    count: int
    index: int
    term: int
    time_ns: int
    date_ns: int
    version: int
    segments: int


class _Pass(NamedTuple):
    """A finished pass through the records."""

    checking: Checking  # of the snapshot, or of a bundle's base
    result: Replayed


class Replay:
    """The records of a file. It blocks on the disk, and one thread at a time uses it.

    Args:
        source: stays open, and must not change. A pipe can hold only a plain snapshot, for one pass.
        directory: for a temporary file, which is at most as large as the segments.
    """

    def __init__(self, source: IO[bytes], directory: Path) -> None:
        self._source = source
        self._directory = directory
        self._changes = SortedChanges(directory)
        self._last: Segment | None = None  # once all changes are sorted
        self._applied = Applied()
        self._version = 0
        self._finished: _Pass | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._changes.close()

    def records(self) -> Iterator[Pairs]:
        """Yield the records in order, in short steps, some of them empty. They are valid only if the iteration ends.

        Raises:
            Corrupt, SnapshotMismatch: the file is damaged, or not a snapshot.
            Full: the temporary file cannot be written.
        """
        contents = read_contents(self._source)
        if contents is None:
            self._finished = yield from self._snapshot_records()
        else:
            self._finished = yield from self._bundle_records(contents)

    def _snapshot_records(self) -> Generator[Pairs, None, _Pass]:
        checking = Checking(self._source)
        count = yield from _counted(pairs for _, pairs in checking.records())
        meta, manifest = checking.result()
        applied = manifest.applied
        result = Replayed(
            meta,
            count,
            applied.index,
            applied.term,
            applied.time_ns,
            date_ns=applied.time_ns,
            version=meta.version,
            segments=0,
        )
        return _Pass(checking, result)

    def _bundle_records(self, contents: Contents) -> Generator[Pairs, None, _Pass]:
        """Yield the records of the base with the changes of the segments. Only the first pass sorts these changes."""
        if self._last is None:
            yield from self._sort(contents)
            read_contents(self._source)  # This seeks back to the base.
        assert self._last is not None, "a bundle has at least one segment"
        base = _Part(self._source, contents.base_bytes)
        checking = Checking(base)
        count = yield from _counted(self._changes.applied_to(pairs for _, pairs in checking.records()))
        meta, _ = checking.result()
        check_base(self._last.header.base, base.digest.digest())
        if meta.index != self._last.header.base.index:
            raise SnapshotMismatch(
                f"the base snapshot does not end at the entry that segment {contents.last_segment} names"
            )
        applied = self._applied
        result = Replayed(
            meta,
            count,
            applied.index,
            applied.term,
            applied.time_ns,
            date_ns=contents.date_ns,
            version=max(meta.version, self._version),
            segments=contents.last_segment - contents.first_segment + 1,
        )
        return _Pass(checking, result)

    def result(self) -> Replayed:
        """Describe the state, after a whole pass through `records`."""
        assert self._finished is not None, "the records come first"
        return self._finished.result

    @property
    def last_segment(self) -> Segment | None:
        """The one whose tag covers a bundle, after a whole pass through `records`."""
        return self._last

    def authenticate(self, keyring: Keyring) -> None:
        """Check that the holder of a keyring wrote the file, after a whole pass through `records`.

        Args:
            keyring: the one among these records.

        Raises:
            WrongKey, SnapshotMismatch: the file was changed.
        """
        assert self._finished is not None, "the records come first"
        checking = self._finished.checking
        last = self._last
        try:
            checking.check_keys(lambda sealed: Barrier(keyring.for_backups()).decrypt_record(SEAL_LOCATION, sealed))
        except Corrupt as error:
            raise WrongKey("the snapshot's seal does not open") from error
        # A key that was retired before the base must not add to it.
        if last and (last.header.key_term < key_term_of(checking.encrypted_sums) or not last.is_authentic(keyring)):
            raise SnapshotMismatch(f"segment {last.header.number} has a wrong tag: it or an earlier object was changed")

    def _sort(self, contents: Contents) -> Iterator[Pairs]:
        progress, _ = next(Checking(_Part(self._source, contents.base_bytes)).records())
        assert progress.manifest is not None, "the first chunk is the manifest"
        self._changes.close()  # of a pass that did not end
        self._changes = SortedChanges(self._directory)
        self._applied = progress.manifest.applied
        step_bytes = 0
        for segment in read_segments(self._source, contents):
            self._add(segment, contents)
            step_bytes += len(segment.encoded)
            if step_bytes >= STEP_BYTES:
                step_bytes = 0
                yield []
        self._last = segment

    def _add(self, segment: Segment, contents: Contents) -> None:
        index = self._applied.index
        term = self._applied.term
        time_ns = self._applied.time_ns
        for entry in segment.entries:
            if entry.date_ns > contents.date_ns or entry.index > contents.last_index:
                break
            if entry.index > index:
                write_set = WriteSet.decode(entry.data)
                self._changes.add(write_set, len(entry.data))
                index = entry.index
                term = entry.term
                time_ns = max(time_ns, write_set.time_ns)
        self._applied = Applied(index, term, time_ns)
        self._version = max(self._version, segment.header.version)


def _counted(steps: Iterator[Pairs]) -> Generator[Pairs, None, int]:
    """Yield the steps, and return the number of their records."""
    count = 0
    for pairs in steps:
        count += len(pairs)
        yield pairs
    return count


class _Part:
    """The next bytes of a file as a file of their own, with their SHA-256."""

    def __init__(self, source: IO[bytes], size_bytes: int) -> None:
        self._source = source
        self._left_bytes = size_bytes
        self.digest = hashlib.sha256()

    def read(self, count: int, /) -> bytes:
        piece = self._source.read(min(count, self._left_bytes))
        self._left_bytes -= len(piece)
        self.digest.update(piece)
        return piece
