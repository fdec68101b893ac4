"""Keeps costly writes and background work from delaying reads on the leader.

A certificate takes ten times as long as a read. Their clients send in bursts, because one commit answers them all, and a read
would wait for the whole burst. So while the leader serves reads, it starts one costly write per turn of the event loop.
Otherwise it starts them at once, because a burst shares one append to the log.

Thousands of leases can expire at once. While the leader is busy with reads, it ends them one by one, with pauses.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

READING_NS: Final = 100_000_000
"""How long after a read more reads are expected."""
BUSY_READS: Final = 200
"""A leader that answers this number of reads within `READING_NS` is busy."""
PAUSE_SECONDS: Final = 0.004
"""The pause between two shares of background work on a busy leader."""
ITEM_NS: Final = 8_000_000
"""A share has one more item for this much waiting, so that long turns of the event loop do not starve the work."""
PATIENCE_NS: Final = 60 * 10**9
"""Work that has not caught up within this time runs at full speed until it has."""


class Pacer:
    """The waiting writes, in order; each connection has one at most.

    Attributes:
        last_read_ns: when the leader last answered a read.
        read_count: the number of these reads.
    """

    def __init__(self) -> None:
        self.last_read_ns = 0
        self.read_count = 0
        self._waiting: deque[Callable[[], None]] = deque()

    def start(self, write: Callable[[], None], now_ns: int) -> None:
        """Start a write now, or in a turn of its own."""
        if now_ns - self.last_read_ns > READING_NS:
            write()
            return
        if not self._waiting:
            asyncio.get_running_loop().call_soon(self._next)
        self._waiting.append(write)

    def _next(self) -> None:
        write = self._waiting.popleft()
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._next)
        write()


class Throttle:
    """Slows one kind of background work down while the leader is busy with reads."""

    def __init__(self, pacer: Pacer) -> None:
        self._pacer = pacer
        self._counted = self._counted_ns = self._shared_ns = 0
        self._is_busy = self._is_slowed = False
        self._behind_since_ns: int | None = None

    def share(self, limit: int, now_ns: int) -> int:
        """Return how many items, up to `limit`, the work may take now."""
        if now_ns - self._counted_ns >= READING_NS:
            reads = self._pacer.read_count - self._counted
            self._is_busy = reads * READING_NS >= BUSY_READS * (now_ns - self._counted_ns)
            self._counted, self._counted_ns = self._pacer.read_count, now_ns
        if self._behind_since_ns is None:
            self._behind_since_ns = self._shared_ns = now_ns
        self._is_slowed = self._is_busy and now_ns - self._behind_since_ns < PATIENCE_NS
        waited_ns, self._shared_ns = now_ns - self._shared_ns, now_ns
        return min(limit, 1 + waited_ns // ITEM_NS) if self._is_slowed else limit

    @property
    def pause_seconds(self) -> float:
        """The time to wait after the last share."""
        return PAUSE_SECONDS if self._is_slowed else 0

    def caught_up(self) -> None:
        """Record that no work is waiting."""
        self._behind_since_ns = None
