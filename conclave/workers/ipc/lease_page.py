"""The lease page: shared memory that tells workers whether their state is the newest one.

Only the main process writes it. It has no lock, so no worker can block consensus. A checksum detects a read during a write,
whatever the processor's memory order. The page contains only numbers.
"""

import struct
from mmap import mmap
from typing import Final, NamedTuple

from conclave.storage.checksums import checksum

type Memory = mmap | bytearray

_FIELDS: Final = struct.Struct("=d9q")
PAGE_BYTES: Final = _FIELDS.size + 4
TRIES_MAX: Final = 100
"""Reads of a torn page before the reader gives up: the writer may be stopped."""


class Status(NamedTuple):
    """The content of the page."""

    lease_until_seconds: float = 0.0  # by the boot clock; before this time, no other node can lead
    commit_index: int = 0  # no client or node knows of a later commit while the read lease holds
    durable_index: int = 0  # LMDB includes this entry
    start: int = 0  # position in the ring of the oldest entries that LMDB lacks
    end: int = 0  # position after the newest applied entry
    epoch: int = 0  # counts replacements of the LMDB environment
    generation: int = 0  # counts configurations
    clock_offset_ns: int = 0  # the core's time minus the boot clock
    ahead_ns: int = 0  # the core's time minus the wall clock
    origin_ns: int = 0  # see `ClockGate.origin_ns`; 0: any


class Page:
    """The page at the start of some memory."""

    __slots__ = ("_memory", "_seen", "_status")

    def __init__(self, memory: Memory) -> None:
        self._memory = memory
        self._seen: bytes | bytearray = b""
        self._status = Status()

    def write(self, status: Status) -> None:
        """Replace the content."""
        fields = _FIELDS.pack(*status)
        self._memory[:PAGE_BYTES] = fields + checksum(fields).to_bytes(4)

    def read(self) -> Status | None:
        """Return the content; None if it is being written."""
        if self._memory[:PAGE_BYTES] == self._seen:
            return self._status
        for _ in range(TRIES_MAX):
            copy = self._memory[:PAGE_BYTES]
            if checksum(copy[:-4]).to_bytes(4) == copy[-4:]:
                self._seen, self._status = copy, Status(*_FIELDS.unpack_from(copy))
                return self._status
        return None
