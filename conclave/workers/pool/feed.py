"""Publishes the applied entries and the read lease in shared memory. The cost does not depend on the number of workers.

Workers read the state from LMDB, which lacks the newest entries. The *ring* (`ipc/ring.py`) has those entries, in *records*
of several entries each. The *page* (`ipc/lease_page.py`) has the read lease, the commit index and the positions in the ring.

The consensus driver reports read lease and commit index before any frame or response that depends on them leaves this process
(`Driver.on_read_lease`). So a worker that has applied the page's commit index, while the page's read lease holds, has the
newest state. Without the read lease, as on a follower, a worker asks for a read barrier before each read. So entries are
then collected, and published when a barrier needs them.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec

from conclave.storage.state.overlay import Overlay
from conclave.workers.ipc.lease_page import Memory, Page, Status
from conclave.workers.ipc.ring import Ring

RECORD_ENTRIES_MAX: Final = 64
"""A worker applies one record of the ring without a pause."""
COLLECTED_BYTES_MAX: Final = 256 << 10
"""Entries of this size are published even without the read lease, so that no step takes long."""

# The fields of an item of `Feed._records`.
_LAST_INDEX: Final = 0
_POSITION: Final = 1

_encode = msgspec.msgpack.Encoder().encode


class Feed:
    """The writer of page and ring.

    Args:
        memory: shared with the workers.
        overlay: the main process's state, without unflushed entries so far.
        offsets_ns: returns the fields of `Status` from `clock_offset_ns` on.

    Attributes:
        generation: of the newest configuration; shown by the next `publish`.
    """

    def __init__(self, memory: Memory, overlay: Overlay, offsets_ns: Callable[[], tuple[int, ...]]) -> None:
        self.generation = 0
        self._page = Page(memory)
        self._ring = Ring(memory)
        self._overlay = overlay
        self._offsets_ns = offsets_ns
        self._entries: list[tuple[int, bytes]] = []  # index and data of each entry that is not yet in the ring
        self._collected_bytes = 0  # of `_entries`
        self._records: deque[tuple[int, int]] = deque()  # last index and position of each record that LMDB lacks
        self._epoch = 0  # counts the snapshots that have replaced the state
        self._shown = (0.0, 0, 0)  # as of the last `show_read_lease`: the read lease's end, commit index, durable index
        self.publish()

    def applied(self, index: int, data: bytes) -> None:
        """Add an applied entry; one that changes no records is empty."""
        self._entries.append((index, data))
        self._collected_bytes += len(data)

    def reloaded(self) -> None:
        """Make workers open the state again, after a snapshot has replaced it."""
        self._entries.clear()
        self._records.clear()
        self._epoch += 1
        self.publish()

    def show_read_lease(self, until_seconds: float, commit_index: int) -> None:
        """Publish the read lease and the new entries, if workers need them.

        `until_seconds` is 0 without a read lease. While there is one, and when it ends, every change is published. Otherwise
        only a full batch of entries or a flush to LMDB is.
        """
        durable_index = self._overlay.durable_index
        before = self._shown
        self._shown = (until_seconds, commit_index, durable_index)
        until_seconds_before, _, durable_index_before = before
        if until_seconds or until_seconds_before:
            is_due = bool(self._entries) or self._shown != before
        else:
            is_full = len(self._entries) >= RECORD_ENTRIES_MAX or self._collected_bytes >= COLLECTED_BYTES_MAX
            has_flushed = durable_index != durable_index_before
            is_due = is_full or has_flushed
        if is_due:
            self.publish()

    def publish_entries(self) -> None:
        """Publish the collected entries, if there are any."""
        if self._entries:
            self.publish()

    def publish(self) -> None:
        """Write the new entries, then the page."""
        ring = self._ring
        records = self._records
        durable_index = self._overlay.durable_index
        for first in range(0, len(self._entries), RECORD_ENTRIES_MAX):
            entries = self._entries[first : first + RECORD_ENTRIES_MAX]
            last_index, _ = entries[-1]
            records.append((last_index, ring.end))
            ring.append(_encode(entries))
        self._entries.clear()
        self._collected_bytes = 0
        # Forget the records that are overwritten, and then those that LMDB has. The newest record stays even if it is
        # unreadable: an empty ring would mean that LMDB lacks nothing.
        while len(records) > 1 and records[0][_POSITION] < ring.end - ring.size_bytes:
            records.popleft()
        while records and records[0][_LAST_INDEX] <= durable_index:
            records.popleft()
        start = records[0][_POSITION] if records else ring.end
        ring.release(start)
        until_seconds, commit_index, _ = self._shown
        offsets = self._offsets_ns()
        self._page.write(
            Status(until_seconds, commit_index, durable_index, start, ring.end, self._epoch, self.generation, *offsets)
        )
