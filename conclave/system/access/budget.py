"""The processor time of a dry run's comparison. The client chooses the rules, and one can cost as much as thousands."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import contextmanager
from time import perf_counter, thread_time
from typing import Final, TypeVar

T = TypeVar("T")

SECONDS_MAX: Final = 0.4
"""Enough for about a thousand changed rules."""
TURN_SECONDS: Final = 0.002
"""Added for each holder, so that a usual change is judged for any number of them."""
_STEP_SECONDS: Final = 0.001


class Spent(Exception):
    """The work has reached its limit."""


class Budget:
    """Counts only its own work, so a busy node gives the same answer."""

    def __init__(self) -> None:
        self._left = SECONDS_MAX
        self._began = self._step_ends = 0.0

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Count the work for one holder, which may wait only in `steps`; raises `Spent`."""
        self._resume()
        self._left = min(self._left + TURN_SECONDS, SECONDS_MAX)
        yield
        self._left -= thread_time() - self._began

    async def steps(self, items: Iterable[T]) -> AsyncIterator[T]:
        """Yield items, and let other requests run in between; raises `Spent`."""
        for item in items:
            if perf_counter() > self._step_ends:
                self._left -= thread_time() - self._began
                await asyncio.sleep(0)
                self._resume()
            yield item

    def _resume(self) -> None:
        if self._left <= 0:
            raise Spent
        self._began, self._step_ends = thread_time(), perf_counter() + _STEP_SECONDS
