"""Shares the leader among background jobs, for `job_runner.py`.

Many jobs can be due at once, for example when many leases expire together. One mount's jobs must not keep the others waiting,
so `Turns` decides which queue of jobs is next. And the jobs must not block the event loop, so `TimeSlices` decides when each
may run.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

SLICE_SECONDS: Final = 0.01
"""After this time, the remaining jobs wait for the next iteration of the event loop, so that heartbeats stay on time."""
AWAKE_MAX: Final = 16
"""This many waiting tasks try again in each iteration of the event loop; the others sleep, and cost nothing."""


class Turns:
    """Round-robin at each level of a tree, so that a group gains no turns by having more members.

    The leaves are queues of jobs, and the groups above them are their namespaces and mounts. If the group A has the leaves
    a1, a2 and a3, and the group B has only b1, then `take` returns a1, b1, a2, a3.

    Attributes:
        waiting: the members of this group by name, in the order of their turns; empty in a leaf.
    """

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
        if member.waiting:  # A group that still has leaves goes to the end of the line.
            self.waiting[name] = member
        return leaf


class TimeSlices:
    """Spreads tasks that are ready at once over iterations of the event loop, in order of arrival.

    Each iteration has one *slice* of `SLICE_SECONDS`, which starts when the first task enters. The time that tasks use after
    `enter` has returned counts against it. Once it is used up, the remaining tasks wait for the next iteration.
    """

    def __init__(self, now_seconds: Callable[[], float]) -> None:
        self._now_seconds = now_seconds
        self._awake = asyncio.Semaphore(AWAKE_MAX)
        self._waiting: deque[object] = deque()  # a ticket for each task that is awake, the oldest first
        self._end_seconds: float | None = None  # of the current slice; None until a task starts one

    async def enter(self) -> None:
        """Return in an iteration whose slice has time left."""
        async with self._awake:
            self._waiting.append(ticket := object())
            try:
                while self._waiting[0] is not ticket or not self._join_slice():  # noqa: ASYNC110  # it yields to other work
                    await asyncio.sleep(0)
            finally:
                self._waiting.remove(ticket)

    def _join_slice(self) -> bool:
        # Start a slice if there is none, and return whether it has time left. `call_soon` ends it in the next iteration.
        now_seconds = self._now_seconds()
        if self._end_seconds is None:
            self._end_seconds = now_seconds + SLICE_SECONDS
            asyncio.get_running_loop().call_soon(self._end_slice)
        return now_seconds <= self._end_seconds

    def _end_slice(self) -> None:
        self._end_seconds = None
