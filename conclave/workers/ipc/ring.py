"""A ring buffer in shared memory, through which the main process passes the newest log entries to its workers.

Workers read the state from LMDB, which lacks the entries since the last flush. The main process appends those here
(`pool/feed.py`), in *records* of one or more entries. They are encrypted as on the disk.

The writer never waits for readers: it overwrites the oldest records. A position counts all bytes ever written. Each record
contains its position and a checksum, so a reader detects that it was overtaken.

The memory starts with the page of `lease_page.py`, so a position lies at the offset `PAGE_BYTES + position % size_bytes`. A
record that reaches the end of the memory continues right after that page.
"""

import mmap
import struct
from contextlib import suppress
from typing import Final

from conclave.storage.checksums import checksum
from conclave.workers.ipc.lease_page import PAGE_BYTES, Memory

MEMORY_BYTES: Final = 32 << 20
"""Twice the unflushed changes at which a flush is due."""
RELEASE_BYTES: Final = 256 << 10
"""Memory is returned in pieces of this size, a multiple of any page size."""
KEPT_BYTES: Final = 1 << 20
"""Of flushed records, for workers that are slightly behind."""
BUSY_BYTES: Final = 2 << 20
"""After a flush of this size, the memory stays: the ring soon needs it again, and each new page costs a fault."""
# The record's position, length and checksum.
_HEADER: Final = struct.Struct("=qII")


class Ring:
    """One process's view of the ring.

    Attributes:
        end: the position of the next record; only the writer knows it.
    """

    def __init__(self, memory: Memory) -> None:
        self.end = 0
        self.size_bytes = len(memory) - PAGE_BYTES
        self._memory = memory
        self._start = 0  # the argument of the previous `release`
        self._released = 0  # the position up to which `release` has returned memory

    def append(self, record: bytes) -> None:
        """Add a record. One that is larger than the ring cannot be read."""
        data = _HEADER.pack(self.end, len(record), checksum(record)) + record
        if len(data) <= self.size_bytes:
            offset = PAGE_BYTES + self.end % self.size_bytes
            head = data[: len(self._memory) - offset]
            tail = data[len(self._memory) - offset :]
            self._memory[offset : offset + len(head)] = head
            self._memory[PAGE_BYTES : PAGE_BYTES + len(tail)] = tail
        self.end += len(data)

    def release(self, start: int) -> None:
        """Return the memory of old records to the operating system, so that an idle node does not hold the whole ring.

        `start` is the position of the first record that LMDB lacks; it moves with each flush. Workers may still read the
        records of the latest flush. So memory is only returned up to `KEPT_BYTES` before the previous `start`, and only in
        whole pieces of `RELEASE_BYTES`.
        """
        if start == self._start or not isinstance(self._memory, mmap.mmap):
            return
        until = self._start - KEPT_BYTES
        is_busy = start - self._start >= BUSY_BYTES
        self._start = start
        if is_busy:
            return
        # The memory of positions more than one round before the end already holds newer records.
        position = max(self._released, self.end - self.size_bytes)
        while position + RELEASE_BYTES <= until:
            offset = PAGE_BYTES + position % self.size_bytes
            # Only a piece that starts here is returned. The first piece has the lease page, and always stays, because no
            # position has the offset 0.
            if offset % RELEASE_BYTES == 0:
                with suppress(OSError):  # a sandbox may forbid it
                    self._memory.madvise(mmap.MADV_REMOVE, offset, RELEASE_BYTES)
            # Go on to the next piece, or to the end of the memory.
            position += min(RELEASE_BYTES - offset % RELEASE_BYTES, len(self._memory) - offset)
        self._released = position

    def read(self, position: int) -> tuple[bytes, int] | None:
        """Return the record at a position, and the position of the next; None if it was overwritten."""
        written_at, length, expected = _HEADER.unpack(self._copy(position, _HEADER.size))
        if written_at != position or not 0 < length <= self.size_bytes:
            return None
        record = self._copy(position + _HEADER.size, length)
        return (record, position + _HEADER.size + length) if checksum(record) == expected else None

    def _copy(self, position: int, length: int) -> bytes:
        offset = PAGE_BYTES + position % self.size_bytes
        head = bytes(self._memory[offset : offset + length])
        if len(head) < length:  # The rest has wrapped around to the start of the ring.
            return head + self._memory[PAGE_BYTES : PAGE_BYTES + length - len(head)]
        return head
