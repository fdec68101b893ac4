"""Proposals: collected, appended as one batch, and limited while they wait for their commit.

Rules enforced here:

* The index of a proposal is known when it is made. So the batch is appended before the core appends anything else: the driver
  flushes first.
* Uncommitted entries are limited by bytes and by number; a proposal beyond that is rejected before it gets an index.

The driver decides whether this node may propose at all.
"""

import logging
from collections.abc import Callable
from typing import Final

from conclave.cluster.errors import Overloaded
from conclave.cluster.raft import ProposalDropped, Raft
from conclave.cluster.replica import LogPosition

log = logging.getLogger(__name__)

UNCOMMITTED_BYTES_MAX: Final = 64 << 20
UNCOMMITTED_ENTRIES_MAX: Final = 16_384
BATCH_SECONDS_MAX: Final = 0.01
"""How long a growing batch stays open. Each batch costs every node a sync and several messages."""


class Proposals:
    """The current batch of one core. Nothing else may be appended to the core's log until the batch is flushed."""

    __slots__ = ("_bytes", "_clock", "_count_before", "_count_seen", "_datas", "_opened_seconds", "_raft")

    def __init__(self, raft: Raft, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._opened_seconds = 0.0
        self._raft = raft
        self._datas: list[bytes] = []
        self._bytes = 0
        self._count_seen = 0  # size of the batch at the last call of `is_growing`
        self._count_before = 0  # size of the previous batch

    def is_growing(self) -> bool:
        """Tell whether the batch has grown since the last call, and may wait for further proposals."""
        count, before = len(self._datas), self._count_seen
        self._count_seen = count
        is_busy = count > before and max(count, self._count_before) > 1
        return is_busy and self._clock() - self._opened_seconds < BATCH_SECONDS_MAX

    def add(self, data: bytes, applied_index: int) -> LogPosition:
        """Add an entry to the batch, and return its future position in the log.

        Raises:
            Overloaded: too many entries wait to be committed or applied; nothing was proposed.
        """
        raft = self._raft
        index = raft.last_index + len(self._datas) + 1
        size = len(data)
        if (
            raft.uncommitted_bytes + self._bytes + size > UNCOMMITTED_BYTES_MAX
            or index - applied_index > UNCOMMITTED_ENTRIES_MAX
        ):
            raise Overloaded("too many writes wait to be committed")
        if not self._datas:
            self._opened_seconds = self._clock()
        self._datas.append(data)
        self._bytes += size
        return LogPosition(raft.term, index)

    def flush(self) -> None:
        """Append the proposals collected since the last call."""
        if not self._datas:
            return
        datas, self._datas, self._bytes = self._datas, [], 0
        self._count_before, self._count_seen = len(datas), 0
        try:
            self._raft.propose(datas)
        except ProposalDropped as dropped:
            # As for any entry that was never appended, the entry that gets their index decides their result.
            log.warning("proposals were dropped", extra={"reason": str(dropped), "count": len(datas)})
