"""The lease page: shared memory that tells workers whether their state is the newest one.

A worker may serve a read by itself while the leader's *read lease* holds, and once it has applied the commit index. The page
has both. It also has the positions in the *ring* (`ring.py`), the shared memory with the entries that LMDB still lacks.
`workers/pool/feed.py` writes the page and the ring.

Only the main process writes the page. It has no lock, so no worker can block consensus. A checksum detects a *torn* page,
one that was read during a write, whatever the processor's memory order. The page contains only numbers.

The *boot clock* is a monotone clock that all processes share, and that goes on while the machine is suspended.
"""

import struct
from mmap import mmap
from typing import Final, NamedTuple

from conclave.storage.checksums import checksum

type Memory = mmap | bytearray

_FIELDS: Final = struct.Struct("=d9q")  # `Status`: one float and nine integers
_CHECKSUM_BYTES: Final = 4
PAGE_BYTES: Final = _FIELDS.size + _CHECKSUM_BYTES
TRIES_MAX: Final = 100
"""Reads of a torn page before the reader gives up: the writer may be stopped."""


class Status(NamedTuple):
    """The content of the page."""

    lease_until_seconds: float = 0.0  # by the boot clock; before this time, no other node can lead
    commit_index: int = 0  # no client or node knows of a later commit while the read lease holds
    durable_index: int = 0  # LMDB includes this entry
    start: int = 0  # position in the ring of the oldest entries that LMDB lacks
    end: int = 0  # position after the newest applied entry
    epoch: int = 0  # counts replacements of the LMDB environment; after one, a worker opens it again
    generation: int = 0  # the number of the newest configuration that was sent to the workers (`config_sync.py`)
    clock_offset_ns: int = 0  # the cluster's time minus the boot clock
    ahead_ns: int = 0  # the cluster's time minus the wall clock
    # The wall clock minus the boot clock, as the main process last accepted it (`ClockGate.origin_ns`). A worker that
    # measures another value knows that the wall clock has jumped, and leaves the request to the main process. 0 turns that
    # check off.
    origin_ns: int = 0


class Page:
    """The page at the start of some memory."""

    __slots__ = ("_memory", "_seen", "_status")

    def __init__(self, memory: Memory) -> None:
        self._memory = memory
        self._seen: bytes | bytearray = b""  # the last valid page, which `_status` was decoded from
        self._status = Status()

    def write(self, status: Status) -> None:
        """Replace the content."""
        fields = _FIELDS.pack(*status)
        self._memory[:PAGE_BYTES] = fields + checksum(fields).to_bytes(_CHECKSUM_BYTES)

    def read(self) -> Status | None:
        """Return the content; None if it is being written."""
        if self._memory[:PAGE_BYTES] == self._seen:
            return self._status
        for _ in range(TRIES_MAX):
            copy = self._memory[:PAGE_BYTES]
            if checksum(copy[:-_CHECKSUM_BYTES]).to_bytes(_CHECKSUM_BYTES) == copy[-_CHECKSUM_BYTES:]:
                self._seen, self._status = copy, Status(*_FIELDS.unpack_from(copy))
                return self._status
        return None
