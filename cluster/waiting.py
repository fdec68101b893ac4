"""Coroutines that wait: for a condition, with a timeout; or for work in a thread, without one."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

from conclave.cluster.errors import ClusterError

Condition = Callable[[], bool]


class Watch:
    """Waits for conditions. Code that changes a condition's input must call `notify` afterwards."""

    def __init__(self) -> None:
        self._waiting: list[tuple[Condition, asyncio.Future[None]]] = []

    async def until(self, condition: Condition, *, timeout_seconds: float) -> bool:
        """Wait until a condition holds; return False after the timeout.

        Raises:
            ClusterError: the argument of `close`.
        """
        if condition():
            return True
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((condition, future))
        try:
            async with asyncio.timeout(timeout_seconds):
                await future
        except TimeoutError:
            return False
        finally:
            self._waiting = [waiting for waiting in self._waiting if waiting[1] is not future]
        return True

    def notify(self) -> None:
        """Wake the waiters whose conditions hold."""
        for condition, future in self._waiting:
            if not future.done() and condition():
                future.set_result(None)

    def close(self, error: ClusterError) -> None:
        """Fail every wait with an error."""
        for _, future in self._waiting:
            if not future.done():
                future.set_exception(error)


async def to_the_end[T](work: Awaitable[T]) -> T:
    """Await work in a thread. If this task is cancelled, wait all the same, because the thread still uses its data."""
    running = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        while not running.done():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait([running])
        if not running.cancelled():
            running.exception()  # retrieved, so that it is not logged as lost
        raise
