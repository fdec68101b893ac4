"""Reads the state that a backup file holds, as a stream of encrypted records. The file is a plain snapshot or a bundle.

A *bundle* (`bundle.py`) has a snapshot, its *base*, and *segments* with the log entries after that (`segment.py`). It also
names the *cut*: the date and the index up to which those entries count. Its state is the base with the changes of these
entries. The base's records are sorted by key, so the changes are sorted too (`sorting.py`), and then merged with them.

Reading needs no keys, and detects damage, but not forgery. So a caller that has the keys must also call `authenticate`, with
the keyring that is stored among the resulting records. This one keyring can check the whole file, because it still has the
*key terms*, or numbered keys, of the base: a rotation or rekeying only adds key terms. A restore can drop some, but after a
restore the archive starts from a new base.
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
"""While it sorts a bundle's changes, `Replay.records` yields an empty step after about this many bytes of segments."""


class Replayed(Struct, frozen=True):
    """A description of the state that a file holds.

    Attributes:
        meta: the metadata of the plain snapshot, or of the bundle's base.
        count: the number of records.
        index, term: those of the last entry that the state includes.
        time_ns: the cluster's time at that entry.
        date_ns: the date of the bundle's cut, by the wall clock; `time_ns` for a plain snapshot.
        version: the highest cluster version among the snapshot and the segments.
        segments: the number of segments; 0 for a plain snapshot.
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

    A *pass* is one iteration of `records` to its end. `result`, `last_segment` and `authenticate` need a finished pass.

    Args:
        source: stays open, and must not change. A pipe can hold only a plain snapshot, for one pass.
        directory: for a temporary file, which is at most as large as the segments.
    """

    def __init__(self, source: IO[bytes], directory: Path) -> None:
        self._source = source
        self._directory = directory
        # `_sort` sets the next four for a bundle, and later passes reuse them.
        self._changes = SortedChanges(directory)
        self._applied = Applied()  # the last entry in the base or in `_changes`
        self._segments_version = 0  # the highest cluster version among the segments
        self._last_segment: Segment | None = None  # None until all changes are sorted
        self._finished: _Pass | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._changes.close()

    def records(self) -> Iterator[Pairs]:
        """Yield the records in the order of their keys, in lists that each take a short time to read.

        Some lists are empty, so that no step of the iteration takes long. The checksums are compared at the end, so the
        records are valid only if the iteration ends without an error.

        Raises:
            Corrupt, SnapshotMismatch: the file is damaged, or not a snapshot.
            Full: the temporary file cannot be written.
        """
        contents = read_contents(self._source)
        if contents is None:  # The file is no bundle.
            self._finished = yield from self._snapshot_records()
        else:
            self._finished = yield from self._bundle_records(contents)

    def _snapshot_records(self) -> Generator[Pairs, None, _Pass]:
        checking = Checking(self._source)
        count = yield from _counted(pairs for _, pairs in checking.records())
        meta, manifest = checking.result()
        applied = manifest.applied
        result = Replayed(
            meta=meta,
            count=count,
            index=applied.index,
            term=applied.term,
            time_ns=applied.time_ns,
            date_ns=applied.time_ns,
            version=meta.version,
            segments=0,
        )
        return _Pass(checking, result)

    def _bundle_records(self, contents: Contents) -> Generator[Pairs, None, _Pass]:
        """Yield the records of the base with the changes of the segments. Only the first pass sorts these changes."""
        if self._last_segment is None:
            yield from self._sort(contents)
            read_contents(self._source)  # This seeks back to the base.
        assert self._last_segment is not None, "a bundle has at least one segment"
        base = _Part(self._source, contents.base_bytes)
        checking = Checking(base)
        base_records = (pairs for _, pairs in checking.records())
        count = yield from _counted(self._changes.applied_to(base_records))
        meta, _ = checking.result()
        # `authenticate` checks the last segment. That covers the base only if it is the one that this segment names.
        named_base = self._last_segment.header.base
        check_base(named_base, base.digest.digest())
        if meta.index != named_base.index:
            raise SnapshotMismatch(
                f"the base snapshot does not end at the entry that segment {contents.last_segment} names"
            )
        applied = self._applied
        result = Replayed(
            meta=meta,
            count=count,
            index=applied.index,
            term=applied.term,
            time_ns=applied.time_ns,
            date_ns=contents.date_ns,
            version=max(meta.version, self._segments_version),
            segments=contents.last_segment - contents.first_segment + 1,
        )
        return _Pass(checking, result)

    def result(self) -> Replayed:
        """Describe the state, after a whole pass through `records`."""
        assert self._finished is not None, "the records come first"
        return self._finished.result

    @property
    def last_segment(self) -> Segment | None:
        """The last segment of a bundle, after a whole pass through `records`; None for a plain snapshot.

        Its *tag*, a MAC, authenticates the base and all segments, because each header has the checksums of the base and of
        the previous segment.
        """
        return self._last_segment

    def authenticate(self, keyring: Keyring) -> None:
        """Check that the holder of a keyring wrote the file, after a whole pass through `records`.

        Args:
            keyring: the one that is stored in the file's own records.

        Raises:
            WrongKey, SnapshotMismatch: the file was changed.
        """
        assert self._finished is not None, "the records come first"
        checking = self._finished.checking
        last = self._last_segment
        # A snapshot's "seal" is its checksums, encrypted by the barrier. `for_backups` also accepts ended key terms.
        try:
            checking.check_keys(lambda sealed: Barrier(keyring.for_backups()).decrypt_record(SEAL_LOCATION, sealed))
        except Corrupt as error:
            raise WrongKey("the snapshot's seal does not open") from error
        if last is None:
            return
        # The keyring also has keys that were rotated out before the base was saved. Somebody with such a key must not be able
        # to add segments to the base. So the tag's key must be at least as new as the key of the base's seal.
        is_key_retired = last.header.key_term < key_term_of(checking.encrypted_sums)
        if is_key_retired or not last.is_authentic(keyring):
            raise SnapshotMismatch(f"segment {last.header.number} has a wrong tag: it or an earlier object was changed")

    def _sort(self, contents: Contents) -> Iterator[Pairs]:
        """Collect the changes of all segments in `_changes`. This yields only empty steps."""
        # Only the first chunk of the base is read here. It is the manifest, which names the base's last entry.
        base = _Part(self._source, contents.base_bytes)
        progress, _ = next(Checking(base).records())
        assert progress.manifest is not None, "the first chunk is the manifest"
        self._changes.close()  # An earlier pass may have stopped while it was sorting.
        self._changes = SortedChanges(self._directory)
        self._applied = progress.manifest.applied
        step_bytes = 0
        for segment in read_segments(self._source, contents):
            self._add(segment, contents)
            step_bytes += len(segment.encoded)
            if step_bytes >= STEP_BYTES:
                step_bytes = 0
                yield []
        self._last_segment = segment

    def _add(self, segment: Segment, contents: Contents) -> None:
        """Add the changes of a segment's entries that lie after the base, up to the cut."""
        index = self._applied.index
        term = self._applied.term
        time_ns = self._applied.time_ns
        for entry in segment.entries:
            is_after_cut = entry.date_ns > contents.date_ns or entry.index > contents.last_index
            if is_after_cut:
                break
            if entry.index > index:  # The segments can start with entries that the base already includes.
                write_set = WriteSet.decode(entry.data)
                self._changes.add(write_set, len(entry.data))
                index = entry.index
                term = entry.term
                time_ns = max(time_ns, write_set.time_ns)
        self._applied = Applied(index, term, time_ns)
        self._segments_version = max(self._segments_version, segment.header.version)


def _counted(steps: Iterator[Pairs]) -> Generator[Pairs, None, int]:
    """Yield the steps, and return the number of their records."""
    count = 0
    for pairs in steps:
        count += len(pairs)
        yield pairs
    return count


class _Part:
    """The next `size_bytes` of a file as a file of their own. `digest` is the SHA-256 of the bytes read so far."""

    def __init__(self, source: IO[bytes], size_bytes: int) -> None:
        self._source = source
        self._left_bytes = size_bytes
        self.digest = hashlib.sha256()

    def read(self, count: int, /) -> bytes:
        piece = self._source.read(min(count, self._left_bytes))
        self._left_bytes -= len(piece)
        self.digest.update(piece)
        return piece
