"""Long work in steps that yield to the event loop, so that other requests run in between."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from time import perf_counter
from typing import Final

from conclave.tasks import together as together  # noqa: PLC0414  (engines import only the SDK)

SECONDS_AT_ONCE: Final = 0.005
"""A step ends after this time. It may block the event loop for as long as a whole ordinary handler may."""


async def cooperatively[T](items: Iterable[T], at_once: int) -> AsyncIterator[T]:
    """Yield items, and let other requests run after each step.

    Args:
        items: may be lazy. A step's time includes both computing the items and the caller's work on them.
        at_once: the most items in one step. A step has fewer if it reaches `SECONDS_AT_ONCE` first.
    """
    began = perf_counter()
    count = 0
    for item in items:
        yield item
        count += 1
        if count >= at_once or perf_counter() - began > SECONDS_AT_ONCE:
            await asyncio.sleep(0)
            began = perf_counter()
            count = 0
