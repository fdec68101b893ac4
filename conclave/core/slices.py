"""Runs searches, reports and index updates in slices, so that other requests hardly wait for them.

On an idle node, a slice is about as long as a read. On a busy one, a turn of the event loop takes longer, and slices grow
with it; otherwise a search would take seconds there. Concurrent searches share the time.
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
        self._running = 0

    async def run(self, steps: Iterable[object]) -> None:
        """Take all steps. Each should be shorter than `SLICE_SECONDS_MIN`."""
        self._running += 1
        try:
            until = perf_counter() + SLICE_SECONDS_MIN
            for _ in steps:
                paused = perf_counter()
                if paused >= until:
                    await asyncio.sleep(0)
                    resumed = perf_counter()
                    seconds = min(max(SLICE_SECONDS_MIN, SHARE_OF_OTHERS * (resumed - paused)), SECONDS_AT_ONCE)
                    until = resumed + seconds / self._running
        finally:
            self._running -= 1
