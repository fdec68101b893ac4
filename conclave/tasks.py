"""Runs several coroutines at once, so that the first failure ends the others.

`asyncio.gather` leaves the others running without an owner: they could write or call another system after their request has
failed. A bare task group raises an `ExceptionGroup`, which callers that catch a `RequestError` would miss.
Where each task must run to its end, use `each_to_its_end`, or `gather` with `return_exceptions`.
"""

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any


async def together[T](coroutines: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Return the results in order. At a failure, cancel the others, wait for their end, and raise that failure."""
    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(each) for each in coroutines]
    except ExceptionGroup as failures:
        first = failures.exceptions[0]
    else:
        return [task.result() for task in tasks]
    try:
        raise first  # Outside the handler, it keeps its own cause and context.
    finally:
        del first  # Its traceback refers to this frame, so the variable would close a reference cycle.


async def each_to_its_end(coroutines: Iterable[Coroutine[Any, Any, None]]) -> None:
    """Run all of them, whatever the others do. Then raise the first failure in their order."""
    for failure in await asyncio.gather(*coroutines, return_exceptions=True):
        if failure is not None:
            raise failure
