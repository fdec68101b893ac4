"""Keeps costly writes from delaying reads on the leader.

A certificate takes ten times as long as a read. Their clients send in bursts, because one commit answers them all, and a read
would wait for the whole burst. So while the leader serves reads, it starts one costly write per turn of the event loop.
Otherwise it starts them at once, because a burst shares one append to the log.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

READING_NS: Final = 100_000_000
"""How long after a read more reads are expected."""


class Pacer:
    """The waiting writes, in order; each connection has one at most.

    Attributes:
        last_read_ns: when the leader last answered a read.
    """

    def __init__(self) -> None:
        self.last_read_ns = 0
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
