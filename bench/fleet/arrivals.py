"""An open loop: operations start at planned moments, whether or not earlier ones have ended.

A time counts from the planned moment, so a stall shows in all operations that it delays (no coordinated omission).
The timers of uvloop and epoll have steps of a millisecond, which is as long as a read. Those of select(2) are finer.
"""

import asyncio
import itertools
import selectors
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from random import Random
from typing import Final, NamedTuple

from bench.fleet.client import run_all

LEAD_SECONDS: Final = 0.05
"""Before the first moment, to create all tasks."""
SPIN_SECONDS: Final = 0.0003
"""The loop stops sleeping this long before a moment, because an idle core wakes up late."""
IN_PROGRESS_MAX: Final = 512
"""Each operation has a socket, and select(2) takes only descriptors below 1024. The wait of further ones counts."""


class Timing(NamedTuple):
    """The milliseconds from an operation's planned moment to its start, and to its end."""

    start_ms: float
    end_ms: float


def poisson(rate: float, count: int, random: Random) -> list[float]:
    """Return the moments of independent arrivals, in seconds from now. `rate` is their mean number per second."""
    return list(itertools.accumulate(random.expovariate(rate) for _ in range(count)))


def run[T](coroutine: Coroutine[None, None, T]) -> T:
    """Run a coroutine on a loop with fine timers."""
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selectors.SelectSelector())) as runner:
        return runner.run(coroutine)


async def start_at(moments: Sequence[float], operation: Callable[[], Awaitable[object]]) -> list[Timing]:
    """Start an operation at each moment, and return the timings in the order of their ends. The first error is raised."""
    began, places = time.monotonic() + LEAD_SECONDS, asyncio.Semaphore(IN_PROGRESS_MAX)
    timings: list[Timing] = []

    async def arrive(planned: float) -> None:
        await asyncio.sleep(planned - SPIN_SECONDS - time.monotonic())
        while time.monotonic() < planned:  # noqa: ASYNC110  # It waits for a time, not for an event.
            await asyncio.sleep(0)
        async with places:
            started = time.monotonic()
            await operation()
            timings.append(Timing((started - planned) * 1e3, (time.monotonic() - planned) * 1e3))

    await run_all(arrive(began + moment) for moment in moments)
    return timings
