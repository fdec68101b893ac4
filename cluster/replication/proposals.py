"""Proposals: the entries that a leader wants to append, collected so that they share one disk sync and one message.

The driver (`driver.py`) adds each proposal to the current batch. It calls `is_growing` once per iteration of the event loop,
and flushes the batch into the Raft log when it has stopped growing.

Rules enforced here:

* The proposer is told the index of its entry at once, before the entry is in the log. So Raft must append nothing else before
  the batch: the driver flushes first.
* Uncommitted entries are limited by bytes and by number; a proposal beyond that is rejected before it gets an index.

The driver decides whether this node may propose at all.
"""

import logging
from collections.abc import Callable
from typing import Final

from conclave.cluster.entry_queue import EntryQueue, known_bytes
from conclave.cluster.errors import Overloaded
from conclave.cluster.raft import ProposalDropped, Raft
from conclave.cluster.replica import LogPosition, OpenEntry

log = logging.getLogger(__name__)

UNCOMMITTED_BYTES_MAX: Final = 64 << 20
UNCOMMITTED_ENTRIES_MAX: Final = 16_384
BATCH_SECONDS_MAX: Final = 0.01
"""How long a growing batch stays open. Each batch costs every node a sync and several messages."""


class Proposals:
    """The current batch of one `Raft`. Nothing else may be appended to its log until the batch is flushed."""

    __slots__ = ("_clock", "_count_before", "_count_seen", "_entries", "_opened_seconds", "_raft")

    def __init__(self, raft: Raft, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._opened_seconds = 0.0
        self._raft = raft
        self._entries = EntryQueue()
        self._count_seen = 0  # writes in the batch at the last call of `is_growing`
        self._count_before = 0  # writes in the previous batch

    def is_growing(self) -> bool:
        """Tell whether the batch has grown since the last call, and may wait for further proposals.

        Each call records the batch's size for the next one.
        """
        count = self._entries.write_count
        has_grown = count > self._count_seen
        self._count_seen = count
        # Waiting pays only with concurrent writers: this batch or the previous one must have more than one write.
        is_busy = has_grown and max(count, self._count_before) > 1
        return is_busy and self._clock() - self._opened_seconds < BATCH_SECONDS_MAX

    def add(self, data: bytes | OpenEntry, applied_index: int) -> LogPosition:
        """Add an entry to the batch, and return its future position in the log.

        Raises:
            Overloaded: too many entries wait to be committed or applied; nothing was proposed.
        """
        raft = self._raft
        entries = self._entries
        index = raft.last_index + len(entries) + 1
        if (
            raft.uncommitted_bytes + entries.size_bytes + known_bytes(data) > UNCOMMITTED_BYTES_MAX
            or index - applied_index > UNCOMMITTED_ENTRIES_MAX
        ):
            raise Overloaded("too many writes wait to be committed")
        if not entries:
            self._opened_seconds = self._clock()
        entries.add(data)
        return LogPosition(raft.term, index)

    def flush(self) -> None:
        """Append the proposals collected since the last call."""
        if not self._entries:
            return
        entries, self._entries = self._entries, EntryQueue()
        datas = entries.take_all()
        self._count_before = entries.write_count
        self._count_seen = 0
        try:
            self._raft.propose(datas)
        except ProposalDropped as dropped:
            # The proposers need no notice. Each waits for the index that `add` has returned. When another entry is applied
            # at that index, it learns that its write did not happen.
            log.warning("proposals were dropped", extra={"reason": str(dropped), "count": len(datas)})
