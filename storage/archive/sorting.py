"""Applies any number of changes to sorted records, in bounded memory: an external merge sort.

Storage keys are hashes, so changes in the order of the log would touch the pages of a B-tree at random, and keep all of them
in memory. Instead, changes are collected until they reach `RUN_BYTES`, sorted, and written to a temporary file as one *run*.
A run is stored in *blocks*. `applied_to` merges all runs with the records, and reads each run one block at a time.

Source: Knuth, The Art of Computer Programming, section 5.4.
"""

import contextlib
from bisect import bisect_right
from collections.abc import Iterator
from itertools import accumulate
from pathlib import Path
from typing import IO, Final, NamedTuple

from msgspec import msgpack

from conclave.storage.checksums import checksum
from conclave.storage.errors import Corrupt, Full
from conclave.storage.snapshot.archive import new_spool
from conclave.storage.snapshot.stream import Pairs
from conclave.storage.state.writeset import KEY_BYTES_MIN, WriteSet

RUN_BYTES: Final = 8 << 20
"""Changes of this encoded size are sorted at once, which stops other threads for up to about a tenth of a second."""
BLOCK_BYTES: Final = 64 << 10
"""The merge holds up to two blocks of each run."""

_Block = tuple[list[bytes], list[bytes | None]]
"""Keys and their values; None deletes a record. Two lists are faster than a tuple for each change."""
_decode_block = msgpack.Decoder(_Block).decode


class _StoredBlock(NamedTuple):
    offset: int
    length: int
    checksum: int


class SortedChanges:
    """Changes, as sorted runs in an unnamed file of this directory. Its methods block on the disk, and raise `Full`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file: IO[bytes] | None = None
        self._runs: list[list[_StoredBlock]] = []  # oldest first
        self._newest: dict[bytes, bytes | None] = {}  # the changes that are in no run yet; None deletes a record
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
        base: Iterator[_Block] = (([key for key, _ in pairs], [value for _, value in pairs]) for pairs in records)
        # The oldest come first, so that later changes override them in `merged`.
        cursors = [_Cursor(base), *map(_Cursor, map(self._read_run, self._runs)), _Cursor(self._newest_blocks())]
        while cursors := [cursor for cursor in cursors if cursor.fill()]:
            # Up to this key, every cursor has all its changes in memory.
            last_key = min(cursor.keys[-1] for cursor in cursors)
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
        run = []
        for block in map(msgpack.encode, self._newest_blocks()):
            offset = file.tell()
            length = file.write(block)
            run.append(_StoredBlock(offset, length, checksum(block)))
        self._runs.append(run)
        file.flush()
        self._newest = {}
        self._newest_bytes = 0

    def _newest_blocks(self) -> Iterator[_Block]:
        keys = sorted(self._newest)
        values = list(map(self._newest.__getitem__, keys))
        # For each change, the estimated size of all changes up to and including it. A block has at least one change.
        ends = list(accumulate([KEY_BYTES_MIN + len(value or b"") for value in values]))
        start = 0
        while start < len(keys):
            end = bisect_right(ends, ends[start] + BLOCK_BYTES)
            yield keys[start:end], values[start:end]
            start = end

    def _read_run(self, run: list[_StoredBlock]) -> Iterator[_Block]:
        assert self._file is not None, "runs are in the file"
        for offset, length, expected in run:
            self._file.seek(offset)
            if checksum(block := self._file.read(length)) != expected:
                raise Corrupt(f"the disk of {self._directory} has damaged a temporary file")
            yield _decode_block(block)


class _Cursor:
    """The next changes of one run."""

    def __init__(self, blocks: Iterator[_Block]) -> None:
        self._blocks = blocks
        self._count_min = 0  # half the length of the last block; with no more keys than this, `fill` reads the next
        self.keys: list[bytes] = []
        self._values: list[bytes | None] = []

    def fill(self) -> bool:
        """Read ahead if few changes are in memory, and return whether any are left.

        A round of the merge goes only as far as the cursor whose keys in memory end first. So each cursor keeps at least half
        a block ready, and a round advances all runs.
        """
        while len(self.keys) <= self._count_min and (block := next(self._blocks, None)) is not None:
            keys, values = block
            self.keys += keys
            self._values += values
            self._count_min = len(keys) // 2
        return bool(self.keys)

    def take(self, last_key: bytes) -> Iterator[tuple[bytes, bytes | None]]:
        end = bisect_right(self.keys, last_key)
        taken = zip(self.keys[:end], self._values[:end], strict=True)
        del self.keys[:end], self._values[:end]
        return taken
