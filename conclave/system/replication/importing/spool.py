"""Keeps the received records of an import on disk, so that importers can look them up without holding all in memory.

The client sends the decrypted records of a Vault snapshot as a *stream* of *blocks* (`formats/import_stream.py`). A block
maps paths to values, and the paths ascend across all blocks. So a binary search of the blocks' first paths finds any record.

The records are secrets. So the file has no name, and each block is encrypted with a key that only this process has.
"""

import bisect
import contextlib
import os
from array import array
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from typing import Final, override

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from conclave.formats.import_stream import decode_block
from conclave.sdk.importing.source import SortedRecords
from conclave.storage.snapshot.archive import new_spool

BLOCKS_CACHED_MAX: Final = 64
CACHED_BLOCK_BYTES_MAX: Final = 256 << 10
"""Of the blocks that are larger than this, only the last one that was read is cached."""


class Spool(SortedRecords):
    """Encrypted blocks, as the stream has them; memory holds only the first path of each. One thread at a time may use it.

    Attributes:
        record_count: of all blocks.
        read_count: the records of the blocks that have been read, for progress.
    """

    def __init__(self, directory: Path) -> None:
        self._file = new_spool(directory)
        self._cipher = AESGCM(AESGCM.generate_key(256))
        self._first_paths: list[str] = []
        # In the file, block n lies between `_offsets[n]` and `_offsets[n + 1]`.
        self._offsets = array("Q", [0])
        self._last_path = ""
        self._was_read = bytearray()  # a flag for each block, so that `read_count` counts it only once
        self._small_block = lru_cache(BLOCKS_CACHED_MAX)(self._read_block)
        self._large_block = lru_cache(1)(self._read_block)
        self.record_count = self.read_count = 0

    @property
    def size_bytes(self) -> int:
        return self._offsets[-1]

    def append(self, blocks: list[bytes]) -> None:
        """Add blocks of the stream.

        Raises:
            ValueError: one is not a block, or its paths do not ascend.
            OSError: the disk is full.
        """
        for block in blocks:
            paths = list(decode_block(block))
            if not paths or paths[0] <= self._last_path or paths != sorted(paths):
                raise ValueError("its paths do not ascend")
            number = len(self._first_paths)
            written = self._file.write(self._cipher.encrypt(_nonce(number), block, None))
            self._offsets.append(self._offsets[-1] + written)
            self._first_paths.append(paths[0])
            self._was_read.append(False)
            self._last_path = paths[-1]
            self.record_count += len(paths)
        self._file.flush()

    @override
    def get(self, path: str) -> bytes | None:
        number = bisect.bisect_right(self._first_paths, path) - 1
        return self._block(number).get(path) if number >= 0 else None

    @override
    def scan(self, start: str) -> Iterator[tuple[str, bytes]]:
        first = max(0, bisect.bisect_right(self._first_paths, start) - 1)
        for number in range(first, len(self._first_paths)):
            records = self._block(number).items()
            if number == first:  # Only this block can have paths before `start`.
                yield from ((path, value) for path, value in records if path >= start)
            else:
                yield from records

    def close(self) -> None:
        self._small_block.cache_clear()
        self._large_block.cache_clear()
        with contextlib.suppress(OSError):  # a full disk rejects the buffered rest; the file is closed all the same
            self._file.close()

    def _block(self, number: int) -> dict[str, bytes]:
        is_large = self._offsets[number + 1] - self._offsets[number] > CACHED_BLOCK_BYTES_MAX
        return self._large_block(number) if is_large else self._small_block(number)

    def _read_block(self, number: int) -> dict[str, bytes]:
        start = self._offsets[number]
        end = self._offsets[number + 1]
        encrypted = os.pread(self._file.fileno(), end - start, start)
        block = decode_block(self._cipher.decrypt(_nonce(number), encrypted, None))
        if not self._was_read[number]:
            self._was_read[number] = True
            self.read_count += len(block)
        return block


def _nonce(block_number: int) -> bytes:
    # A counter is enough, because each spool has its own key, and writes each block once.
    return block_number.to_bytes(12)
