"""Runs searches, reports and index updates in slices, so that other requests hardly wait for them.

Such work runs on the event loop, as a generator that yields after each small step. A *slice* is the time for which it takes
steps before it lets other tasks run.

On an idle node, a slice is about as long as a read. On a busy node, the other tasks take longer between two slices, so with
slices that short, a search would take seconds. A slice therefore grows with that pause: if the others have run for 4 ms, the
next slice has 2 ms. Concurrent searches divide that time among them.
"""

import asyncio
from collections.abc import Iterable
from time import perf_counter
from typing import Final

from conclave.sdk.cooperative import SECONDS_AT_ONCE

SLICE_SECONDS_MIN: Final = 0.00006
SHARE_OF_OTHERS: Final = 0.5
"""The length of a slice, relative to the time that other work has taken since the last one."""


class Slices:
    """The share of the event loop for all searches of a node."""

    def __init__(self) -> None:
        self._running = 0  # the number of concurrent calls of `run`

    async def run(self, steps: Iterable[object]) -> None:
        """Iterate over `steps`, which does the work; its items are ignored. A step should be below `SLICE_SECONDS_MIN`."""
        self._running += 1
        try:
            until = perf_counter() + SLICE_SECONDS_MIN
            for _ in steps:
                paused = perf_counter()
                if paused >= until:
                    await asyncio.sleep(0)
                    resumed = perf_counter()
                    share_seconds = SHARE_OF_OTHERS * (resumed - paused)
                    seconds = min(max(SLICE_SECONDS_MIN, share_seconds), SECONDS_AT_ONCE)
                    until = resumed + seconds / self._running
        finally:
            self._running -= 1
