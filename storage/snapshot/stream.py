"""Snapshots: a state as a stream of checksummed chunks, and its installation. Followers and files get the same stream.

    manifest | records | records | … | end            each chunk: u8 kind | CRC-32C (4, big endian) | msgpack array

The sender has a `Stream`, and the receiver an `Installation`. The receiver requests each chunk with its *progress*, which
tells how much it has installed.

Rules it enforces:

* A chunk's CRC-32C is seeded with the chunk's number, which detects corrupt, repeated and misplaced chunks. A chain of
  SHA-256 digests over all bodies, compared at the end, detects missing chunks and chunks of another snapshot. Both find
  accidents only; against attacks, the records are encrypted and the transport is authenticated.
* Records are in strictly ascending order of their keys. The installation checks this, because it appends them.
* If the sender reads records out of order, or fewer or more than its state's count, it raises `Corrupt` before the end.
* `Stream` has no position. The receiver sends its `progress`, and the same progress always gives the same chunk. A progress
  that does not belong to this stream is rejected, so that the receiver restarts instead of building an invalid state.
* `Installation` stores the progress in the same transaction as its records, and continues there after a crash. The records
  count as a state only after the end of the stream has been checked.

It reads and writes through `StateReader` and `StateInstaller`, and decrypts nothing. `archive.py` has the file
form, `cluster/replication/snapshot_transfer.py` the transfer between nodes.
"""

import hashlib
from collections.abc import Callable, Iterator
from enum import IntEnum
from typing import Final

import msgspec
from msgspec import Struct, structs

from conclave.storage.checksums import checksum
from conclave.storage.errors import Corrupt, SnapshotMismatch
from conclave.storage.state.ranges import RecordSource, check_count, first_records
from conclave.storage.state.store import Applied, StateInstaller

FORMAT_VERSION: Final = 1
CHUNK_BYTES: Final = 256 * 1024
"""The size at which a chunk of records ends; it takes a few milliseconds to read or write."""
CHUNK_BYTES_MAX: Final = 4 * 1024 * 1024
"""The longest accepted chunk; its last record may have the maximum size."""
SNAPSHOT_ID_BYTES: Final = 16
HEAD_BYTES: Final = 5
DIGEST_BYTES: Final = 32

Pairs = list[tuple[bytes, bytes]]
RecordCheck = Callable[[Pairs], None]


class ChunkKind(IntEnum):
    """The kind of a chunk; the numbers never change."""

    MANIFEST = 1
    RECORDS = 2
    END = 3


class Manifest(Struct, frozen=True, array_like=True):
    """The first chunk, which identifies the state.

    Attributes:
        snapshot_id: 16 random bytes, different for each stream.
        applied: the log position, with its clock and membership.
        count: the number of records that follow.
        version: of the stream's format.
    """

    snapshot_id: bytes
    applied: Applied
    count: int
    version: int = FORMAT_VERSION


class End(Struct, frozen=True, array_like=True):
    """The last chunk: the final digest of the chain."""

    digest: bytes


class Position(Struct, frozen=True, array_like=True):
    """A position in a stream; its encoding is the opaque progress that a receiver sends.

    Attributes:
        sequence: the number of chunks received, which is also the number of the next one.
        count: the number of records in them.
        after: the last record's key.
        digest: SHA-256 over the digest before the last chunk and the last chunk's body.
    """

    sequence: int = 0
    count: int = 0
    after: bytes = b""
    digest: bytes = bytes(DIGEST_BYTES)


class Progress(Struct, frozen=True, array_like=True):
    """The progress of an installation, as it is stored with the records."""

    position: Position = Position()
    manifest: Manifest | None = None
    is_complete: bool = False
    version: int = FORMAT_VERSION


_encode = msgspec.msgpack.Encoder().encode
_decode_manifest = msgspec.msgpack.Decoder(Manifest).decode
_decode_pairs = msgspec.msgpack.Decoder(Pairs).decode
_decode_end = msgspec.msgpack.Decoder(End).decode
_decode_position = msgspec.msgpack.Decoder(Position).decode
_decode_progress = msgspec.msgpack.Decoder(Progress).decode


# -- out --


class Stream:
    """A state, chunk by chunk. Used by one thread at a time; the caller closes the reader.

    Args:
        reader: one moment of the state.
        snapshot_id: 16 bytes, unique to this stream.
        check: gets the records of each new chunk, and raises `Corrupt` if one is damaged.
    """

    def __init__(self, reader: RecordSource, snapshot_id: bytes, check: RecordCheck = lambda _: None) -> None:
        assert len(snapshot_id) == SNAPSHOT_ID_BYTES, "a snapshot id has 16 bytes"
        self.manifest = Manifest(snapshot_id, reader.applied, reader.count)
        self._reader = reader
        self._check = check
        # The digests of all positions that this stream has reached, by which it recognises a progress as its own. Each takes
        # 32 bytes, for a chunk of 256 KiB.
        self._digests = {Position().digest}

    def chunk(self, progress: bytes) -> bytes:
        """Return the next chunk for a receiver.

        Args:
            progress: the value of `Installation.progress`; empty at the start.

        Raises:
            SnapshotMismatch: the progress does not belong to this stream.
            Corrupt: the state is damaged.
        """
        position = _position(progress)
        if position.digest not in self._digests:
            raise SnapshotMismatch("the received chunks are not the beginning of this snapshot")
        chunk, _ = self._cut(position)
        return chunk

    def chunks(self) -> Iterator[bytes]:
        """Iterate over all chunks, from the manifest to the end. Each iteration gives the same bytes."""
        position = Position()
        is_end = False
        while not is_end:
            chunk, position = self._cut(position)
            yield chunk
            is_end = chunk[0] == ChunkKind.END

    def _cut(self, position: Position) -> tuple[bytes, Position]:
        """Return the chunk at a position, and the next position."""
        pairs: Pairs = []
        if position.sequence == 0:
            kind = ChunkKind.MANIFEST
            body = _encode(self.manifest)
        elif pairs := self._records_after(position.after):
            kind = ChunkKind.RECORDS
            body = _encode(pairs)
        else:
            check_count(self._reader, position.count)
            kind = ChunkKind.END
            body = _encode(End(position.digest))
        next_position = _moved(position, body, pairs)
        was_checked = next_position.digest in self._digests  # The same bytes were cut before.
        if pairs and not was_checked:
            self._check(pairs)
        self._digests.add(next_position.digest)
        return _head(kind, position.sequence, body) + body, next_position

    def _records_after(self, key: bytes) -> Pairs:
        """Return the records for one chunk; none at the end of the state."""
        # Only the size limits a chunk: each record has at least one byte, so `count_max` is never reached first.
        pairs, _ = first_records(self._reader.pairs(key), key, count_max=CHUNK_BYTES, bytes_max=CHUNK_BYTES)
        return pairs


# -- in --


def advance(progress: Progress, chunk: bytes) -> tuple[Progress, Pairs]:
    """Check the next chunk of a stream. Pure.

    Returns:
        the new progress, and the chunk's records (none in the first and last chunk).

    Raises:
        Corrupt: the chunk is corrupt, or not the next one.
        SnapshotMismatch: the chunk contradicts the earlier ones.
    """
    position = progress.position
    kind, body = _open_chunk(chunk, position.sequence)
    is_manifest = kind is ChunkKind.MANIFEST
    is_first = position.sequence == 0
    if progress.is_complete or is_manifest != is_first:
        raise SnapshotMismatch(f"a snapshot has a misplaced {kind.name} chunk")
    try:
        if is_manifest:
            return _begin(position, body), []
        if kind is ChunkKind.RECORDS:
            pairs = _decode_pairs(body)
            _check_order(position.after, pairs)
            return structs.replace(progress, position=_moved(position, body, pairs)), pairs
        _check_end(progress, _decode_end(body))
        return structs.replace(progress, position=_moved(position, body, []), is_complete=True), []
    except msgspec.DecodeError as error:
        raise Corrupt(f"snapshot: chunk {position.sequence} does not decode") from error


class Installation:
    """Installs a stream's chunks. Every call may block on the disk.

    Attributes:
        is_complete: whether the whole state is durable.
    """

    def __init__(self, installer: StateInstaller, snapshot_id: bytes) -> None:
        """Continue the installer's unfinished installation of this snapshot, or begin one."""
        self._installer = installer
        self._progress = _stored(installer.progress())
        manifest = self._progress.manifest
        if manifest is None or manifest.snapshot_id != snapshot_id:
            self.restart()
        self._snapshot_id = snapshot_id

    @property
    def is_complete(self) -> bool:
        """Whether all chunks have been installed."""
        return self._progress.is_complete

    @property
    def manifest(self) -> Manifest | None:
        """The manifest of the snapshot; None before the first chunk."""
        return self._progress.manifest

    @property
    def progress(self) -> bytes:
        """The progress to pass to `Stream.chunk`."""
        return _encode(self._progress.position)

    def take(self, chunk: bytes) -> None:
        """Check the next chunk and store it durably.

        Raises:
            Corrupt: the chunk is corrupt, or not the next one; request it again.
            SnapshotMismatch: the chunk contradicts the earlier ones; call `restart`.
            Full: nothing of the chunk was stored.
            Fenced: the content of the disk is unknown.
        """
        progress, pairs = advance(self._progress, chunk)
        assert progress.manifest is not None, "nothing comes before the manifest"
        if progress.manifest.snapshot_id != self._snapshot_id:
            raise SnapshotMismatch("the chunk belongs to another snapshot")
        if progress.is_complete:
            self._installer.complete(progress.manifest.applied, _encode(progress))
        else:
            self._installer.put(pairs, _encode(progress))
        self._progress = progress

    def restart(self) -> None:
        """Drop all installed chunks."""
        self._progress = Progress()
        self._installer.start(_encode(self._progress))


def sequence_of(progress: bytes) -> int:
    """Return the number of the next chunk for a progress, from 0.

    Raises:
        SnapshotMismatch: it does not decode.
    """
    return _position(progress).sequence


def _position(progress: bytes) -> Position:
    """Decode a receiver's progress."""
    try:
        return _decode_position(progress) if progress else Position()
    except msgspec.DecodeError as error:
        raise SnapshotMismatch("a snapshot's progress does not decode") from error


def _stored(progress: bytes | None) -> Progress:
    """Decode a stored progress; an empty one if there is none, or if it has another version."""
    try:
        stored = _decode_progress(progress) if progress else Progress()
    except msgspec.DecodeError:
        return Progress()
    return stored if stored.version == FORMAT_VERSION else Progress()


def _begin(position: Position, body: bytes) -> Progress:
    manifest = _decode_manifest(body)
    if manifest.version != FORMAT_VERSION:
        raise SnapshotMismatch(f"snapshot format {manifest.version} is not {FORMAT_VERSION}; a newer version wrote it")
    return Progress(_moved(position, body, []), manifest)


def _check_order(after: bytes, pairs: Pairs) -> None:
    for key, _ in pairs:
        if key <= after:
            raise SnapshotMismatch("a snapshot's records are not in order")
        after = key


def _check_end(progress: Progress, end: End) -> None:
    assert progress.manifest is not None, "nothing comes before the manifest"
    if end.digest != progress.position.digest:
        raise SnapshotMismatch("a snapshot's digest is not that of its chunks")
    if progress.position.count != progress.manifest.count:
        raise SnapshotMismatch(
            f"a snapshot of {progress.manifest.count} records ends after {progress.position.count} of them"
        )


# -- both ways --


def _moved(position: Position, body: bytes, pairs: Pairs) -> Position:
    """Return the position after a chunk."""
    return Position(
        sequence=position.sequence + 1,
        count=position.count + len(pairs),
        after=pairs[-1][0] if pairs else position.after,
        digest=hashlib.sha256(position.digest + body).digest(),
    )


def _head(kind: ChunkKind, sequence: int, body: bytes) -> bytes:
    kind_byte = bytes((kind,))
    seed = checksum(sequence.to_bytes(8, "big") + kind_byte)
    return kind_byte + checksum(body, seed).to_bytes(4, "big")


def _open_chunk(chunk: bytes, sequence: int) -> tuple[ChunkKind, bytes]:
    """Return a chunk's kind and body."""
    if not HEAD_BYTES < len(chunk) <= CHUNK_BYTES_MAX:
        raise Corrupt(f"snapshot: chunk {sequence} has {len(chunk)} bytes")
    body = chunk[HEAD_BYTES:]
    try:
        kind = ChunkKind(chunk[0])
    except ValueError as error:
        raise Corrupt(f"snapshot: chunk {sequence} is of an unknown kind") from error
    if chunk[:HEAD_BYTES] != _head(kind, sequence, body):
        raise Corrupt(f"snapshot: chunk {sequence} has a wrong checksum")
    return kind, body
