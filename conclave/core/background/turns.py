"""Shares the leader among jobs: `Turns` decides which one is next, and `TimeSlices` when it may use the event loop."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

SLICE_SECONDS: Final = 0.01
"""After this time, the remaining jobs wait for the next iteration of the event loop, so that heartbeats stay on time."""
AWAKE_MAX: Final = 16
"""Waiting tasks that try again in each iteration; the others sleep, and cost nothing."""


class Turns:
    """Round-robin at each level of a tree, so that a group gains no turns by having more members."""

    def __init__(self) -> None:
        self.waiting: dict[bytes, Turns] = {}

    def add(self, *path: bytes) -> None:
        """Let a leaf wait. Its path begins with its largest group, and ends with its own name."""
        group = self
        for name in path:
            group = group.waiting.setdefault(name, Turns())

    def take(self) -> bytes:
        """Remove the next leaf, and return its name."""
        name = next(iter(self.waiting))
        member = self.waiting.pop(name)
        leaf = member.take() if member.waiting else name
        if member.waiting:
            self.waiting[name] = member
        return leaf


class TimeSlices:
    """Spreads tasks that are ready at once over iterations of the event loop, in order of arrival."""

    def __init__(self, now_seconds: Callable[[], float]) -> None:
        self._now_seconds = now_seconds
        self._awake = asyncio.Semaphore(AWAKE_MAX)
        self._waiting: deque[object] = deque()
        self._end_seconds: float | None = None

    async def enter(self) -> None:
        """Return in an iteration whose slice has time left."""
        async with self._awake:
            self._waiting.append(ticket := object())
            try:
                while self._waiting[0] is not ticket or not self._has_time():  # noqa: ASYNC110  # it yields to other work
                    await asyncio.sleep(0)
            finally:
                self._waiting.remove(ticket)

    def _has_time(self) -> bool:
        now_seconds = self._now_seconds()
        if self._end_seconds is None:
            self._end_seconds = now_seconds + SLICE_SECONDS
            asyncio.get_running_loop().call_soon(self._end_slice)
        return now_seconds <= self._end_seconds

    def _end_slice(self) -> None:
        self._end_seconds = None
