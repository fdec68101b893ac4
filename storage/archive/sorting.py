"""Applies any number of changes to sorted records, in bounded memory: an external merge sort.

Storage keys are hashes, so changes in the order of the log would touch the pages of a B-tree at random, and keep all of them
in memory. Source: Knuth, The Art of Computer Programming, section 5.4.
"""

import contextlib
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from operator import itemgetter
from pathlib import Path
from typing import IO, Final

from msgspec import msgpack

from conclave.storage.checksums import checksum
from conclave.storage.errors import Corrupt, Full
from conclave.storage.snapshot.archive import new_spool
from conclave.storage.snapshot.stream import Pairs
from conclave.storage.state.writeset import WriteSet

RUN_BYTES: Final = 8 << 20
"""Changes of this encoded size are sorted at once, which stops other threads for some tens of milliseconds."""
BLOCK_BYTES: Final = 64 << 10
"""The merge holds up to two blocks of each run."""

_Change = tuple[bytes, bytes | None]  # None deletes the record
_decode_block = msgpack.Decoder(list[_Change]).decode
_key = itemgetter(0)


class SortedChanges:
    """Changes, as sorted runs in an unnamed file of this directory. Its methods block on the disk, and raise `Full`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file: IO[bytes] | None = None
        self._runs: list[list[tuple[int, int, int]]] = []  # the offset, length and checksum of each block
        self._newest: dict[bytes, bytes | None] = {}
        self._newest_bytes = 0

    def add(self, write_set: WriteSet, size_bytes: int) -> None:
        """Add changes that override all earlier ones."""
        self._newest.update(write_set.puts)
        for key in write_set.deletes:
            self._newest[key] = None
        self._newest_bytes += size_bytes
        if self._newest_bytes >= RUN_BYTES:
            try:
                self._write_run()
            except OSError as error:
                raise Full(f"cannot write a temporary file in {self._directory}: {error.strerror}") from error

    def applied_to(self, records: Iterator[Pairs]) -> Iterator[Pairs]:
        """Yield the records with the changes, in order. Some lists are empty."""
        cursors = [_Cursor(records), *map(_Cursor, map(self._read_run, self._runs)), _Cursor(self._newest_blocks())]
        while cursors := [cursor for cursor in cursors if cursor.fill()]:
            last_key = min(cursor.changes[-1][0] for cursor in cursors)
            merged: dict[bytes, bytes | None] = {}
            for cursor in cursors:
                merged.update(cursor.take(last_key))
            yield [(key, value) for key in sorted(merged) if (value := merged[key]) is not None]

    def close(self) -> None:
        self._newest = {}
        if self._file is not None:
            with contextlib.suppress(OSError):  # On a full disk, the buffer cannot be written.
                self._file.close()

    def _write_run(self) -> None:
        file = self._file = self._file or new_spool(self._directory)
        blocks = map(msgpack.encode, self._newest_blocks())
        self._runs.append([(file.tell(), file.write(block), checksum(block)) for block in blocks])
        file.flush()
        self._newest, self._newest_bytes = {}, 0

    def _newest_blocks(self) -> Iterator[list[_Change]]:
        block, size_bytes = [], 0
        for key in sorted(self._newest):
            value = self._newest[key]
            block.append((key, value))
            size_bytes += len(key) + len(value or b"")
            if size_bytes >= BLOCK_BYTES:
                yield block
                block, size_bytes = [], 0
        yield block

    def _read_run(self, run: list[tuple[int, int, int]]) -> Iterator[list[_Change]]:
        assert self._file is not None, "runs are in the file"
        for offset, length, expected in run:
            self._file.seek(offset)
            if checksum(block := self._file.read(length)) != expected:
                raise Corrupt(f"the disk of {self._directory} has damaged a temporary file")
            yield _decode_block(block)


class _Cursor:
    """The next changes of one run."""

    def __init__(self, blocks: Iterator[Sequence[_Change]]) -> None:
        self._blocks = blocks
        self._count_min = 0
        self.changes: list[_Change] = []

    def fill(self) -> bool:
        """Return whether changes are left. It keeps half a block ready, so that a step of the merge advances all runs."""
        while len(self.changes) <= self._count_min and (block := next(self._blocks, None)) is not None:
            self.changes += block
            self._count_min = len(block) // 2
        return bool(self.changes)

    def take(self, last_key: bytes) -> list[_Change]:
        end = bisect_right(self.changes, last_key, key=_key)
        taken = self.changes[:end]
        del self.changes[:end]
        return taken
