"""Keeps bursts of writes and background work from delaying reads and commits on the leader.

Writing clients send in bursts, because one commit releases all their responses. If a burst ran in one iteration of the
event loop, reads would wait for all of it, and followers and workers would be idle. So each iteration executes only a
*slice* of the burst, about ten milliseconds of writes (`Pacer`). Issuing a certificate takes several times as long as other
writes, so such *costly* writes have their own queue, with smaller slices. Without that queue, reads beside certificates take
three times as long. No write waits for a timer.

For example, 100 ordinary writes arrive in one iteration, and no reads. The first 3 start at once, and 97 wait. The next three
iterations start 33, 33 and 31 of them: `SLICE_WRITES`, and one more while at least `BACKLOG_PER_WRITE` are waiting.

Thousands of leases can expire at once. While the leader is busy with reads, it revokes them one by one, with pauses
(`Throttle`).
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

FIRST_WRITES: Final = 3
"""The writes of a burst that start at once. The others run together once all are received, which saves processor time."""
SLICE_WRITES: Final = 32
"""The writes of each later slice. A slice has one more for each read that was served since the previous slice began."""
SLICE_COSTLY_WRITES: Final = 1
"""The costly writes of a slice. With more, commits and the writes of workers wait longer, and cores become idle."""
BACKLOG_PER_WRITE: Final = 64
"""A slice has one more write for this number of waiting ones, so that a long queue drains faster."""
SLICE_WRITES_MAX: Final = 64
"""The limit of a slice, however many reads and waiting writes there are, so that heartbeats stay on time."""
SLICE_SECONDS_MAX: Final = 0.025
"""A slice also ends after this time, so that large writes do not delay heartbeats either."""
READING_NS: Final = 100_000_000
"""The shortest period over which a `Throttle` measures the rate of reads."""
BUSY_READS: Final = 200
"""A leader that serves this number of reads within `READING_NS` is busy."""
PAUSE_SECONDS: Final = 0.004
"""The pause between two shares of background work on a busy leader."""
ITEM_NS: Final = 8_000_000
"""A share has one more item for this much waiting, so that long iterations of the event loop do not starve the work."""
PATIENCE_NS: Final = 60 * 10**9
"""Work that has not caught up within this time runs at full speed until it has."""


class Pacer:
    """Decides when the writes of one process start.

    Attributes:
        read_count: the number of reads that the process has served; `reading.py` raises it.
        forwarded: the queue for the requests of standbys. `core/node/execution.py` uses it directly.
    """

    def __init__(self, now_seconds: Callable[[], float]) -> None:
        self.now_seconds = now_seconds
        self.read_count = 0
        self.forwarded = _Queue(self, first_writes=SLICE_WRITES_MAX, writes=SLICE_WRITES_MAX)
        self._usual = _Queue(self, first_writes=FIRST_WRITES, writes=SLICE_WRITES)
        self._costly = _Queue(self, first_writes=SLICE_COSTLY_WRITES, writes=SLICE_COSTLY_WRITES, grows=False)

    def admit(self, *, is_costly: bool) -> bool:
        """Count a write for this iteration's slice; return False if it has to be deferred."""
        return (self._costly if is_costly else self._usual).admit()

    def defer(self, write: Callable[[], None], *, is_costly: bool) -> None:
        """Start a write in a later iteration, after `admit` has just rejected it. It must not raise."""
        (self._costly if is_costly else self._usual).defer(write)

    def start_all(self) -> None:
        """Start all waiting writes at once, so that a node that stops can reject them."""
        self._usual.start_all()
        self._costly.start_all()
        self.forwarded.start_all()


class _Queue:
    """Writes of one kind, in order. A burst lasts until an iteration finds no waiting write.

    Args:
        pacer: counts the reads.
        first_writes, writes: of the first slice of a burst, and of each later one.
        grows: whether a slice has one more write for each read beside it.
    """

    def __init__(self, pacer: Pacer, first_writes: int, writes: int, *, grows: bool = True) -> None:
        self._pacer = pacer
        self._first_writes = first_writes
        self._writes = writes
        self._grows = grows
        self._waiting: deque[Callable[[], None]] = deque()
        self._left: int | None = None  # writes that the current slice may still start; None between bursts
        self._end_seconds = 0.0  # when the current slice ends
        self._counted = 0  # the pacer's `read_count` when the last slice began

    def admit(self) -> bool:
        if self._left is None:
            # A burst begins. Most reads since the previous burst are from earlier iterations, so at most one of them counts.
            self._counted = max(self._counted, self._pacer.read_count - 1)
            self._left = min(self._first_writes, self._begin_slice())
        if self._waiting or not self._left or self._pacer.now_seconds() > self._end_seconds:
            return False
        self._left -= 1
        return True

    def defer(self, write: Callable[[], None]) -> None:
        assert self._left is not None, "admit() has scheduled the next slice"
        self._waiting.append(write)

    def start_all(self) -> None:
        while self._waiting:
            self._waiting.popleft()()

    def _begin_slice(self) -> int:
        """Start a slice's time, schedule the next slice for the next iteration, and return how many writes may start."""
        asyncio.get_running_loop().call_soon(self._next_slice)
        reads = self._pacer.read_count - self._counted
        self._counted = self._pacer.read_count
        self._end_seconds = self._pacer.now_seconds() + SLICE_SECONDS_MAX
        writes = self._writes + reads if self._grows else self._writes
        return min(SLICE_WRITES_MAX, writes + len(self._waiting) // BACKLOG_PER_WRITE)

    def _next_slice(self) -> None:
        if not self._waiting:
            self._left = None
            return
        self._left = self._begin_slice()
        while self._left and self._waiting:
            self._left -= 1
            self._waiting.popleft()()
            if self._pacer.now_seconds() > self._end_seconds:
                break


class Throttle:
    """Slows one kind of background work down while the leader is busy with reads.

    The work asks for a *share* of items before each step. It is *behind* from its first share until it calls `caught_up`. On
    a busy leader, a share is one item, and one more for each `ITEM_NS` since the last share. After `PATIENCE_NS` behind, the
    work gets its full limit again, so that constant reads cannot delay it for ever.
    """

    def __init__(self, pacer: Pacer) -> None:
        self._pacer = pacer
        self._counted = self._counted_ns = 0  # the pacer's `read_count` at the last measurement, and the time of that
        self._shared_ns = 0  # the time of the last share
        self._is_busy = False  # whether the last measurement found at least `BUSY_READS` reads per `READING_NS`
        self._is_slowed = False  # whether the work was slowed down at the last share
        self._behind_since_ns: int | None = None

    def share(self, limit: int, now_ns: int) -> int:
        """Return how many items, up to `limit`, the work may take now."""
        if now_ns - self._counted_ns >= READING_NS:
            reads = self._pacer.read_count - self._counted
            self._is_busy = reads * READING_NS >= BUSY_READS * (now_ns - self._counted_ns)
            self._counted = self._pacer.read_count
            self._counted_ns = now_ns
        if self._behind_since_ns is None:
            self._behind_since_ns = self._shared_ns = now_ns
        self._is_slowed = self._is_busy and now_ns - self._behind_since_ns < PATIENCE_NS
        waited_ns = now_ns - self._shared_ns
        self._shared_ns = now_ns
        return min(limit, 1 + waited_ns // ITEM_NS) if self._is_slowed else limit

    @property
    def pause_seconds(self) -> float:
        """The time to wait after the last share."""
        return PAUSE_SECONDS if self._is_slowed else 0

    def caught_up(self) -> None:
        """Record that no work is waiting."""
        self._behind_since_ns = None
