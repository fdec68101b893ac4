"""The time that a request or job has left for its calls to external systems.

    async with external_call("broker", "create"), asyncio.timeout(seconds_left()):
        ...

The server sets the deadline: a request has its listener's `max_request_duration`. It is a context variable, so it also
holds in the tasks of a request, and in the threads of `ctx.call`.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from typing import Final

from msgspec import Struct

DEFAULT_SECONDS: Final = 8.0
"""The limit of a call that belongs to no request or job."""
MARGIN_SECONDS: Final = 2.0
"""Calls end this long before their request, so that the client gets the cause. The margin is at most a fifth of the
request's time."""


class Clock:
    """The time of deadlines and of the pauses between calls. `testing/contract/` has a clock that skips the pauses."""

    def now(self) -> float:
        """Return monotonic seconds."""
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        """Pause the current task."""
        await asyncio.sleep(seconds)


clock: ContextVar[Clock] = ContextVar("clock", default=Clock())  # noqa: B039  # it has no state


class _Deadline(Struct):
    ends_at: float
    confirm: Callable[[], Awaitable[None]] | None
    # False after its block has ended. A task that outlives its request still sees this deadline, and must ignore it.
    is_open: bool = True


_current: ContextVar[_Deadline | None] = ContextVar("deadline", default=None)


def seconds_left() -> float:
    """Return how long a call, a pause or the wait for a lock may take from now on; 0 if the time is over."""
    deadline = _open_deadline()
    return DEFAULT_SECONDS if deadline is None else max(0.0, deadline.ends_at - clock.get().now())


def has_deadline() -> bool:
    """Tell whether the current task must end by a deadline."""
    return _open_deadline() is not None


@contextmanager
def within(seconds: float) -> Iterator[None]:
    """Give the enclosed calls at most this time together, for example to leave some for a second address."""
    outer = _open_deadline()
    confirm = None
    if outer is not None:
        seconds = min(seconds, seconds_left())
        confirm = outer.confirm
    with _entered(seconds, confirm):
        yield


@asynccontextmanager
async def time_limit(seconds: float, confirm: Callable[[], Awaitable[None]] | None = None) -> AsyncIterator[None]:
    """Run a request or job with its own deadline; for the server.

    With 90 seconds, calls must end after 88, which leaves the handler time to report why. If it is still running after 89,
    it is cancelled, and `TimeoutError` is raised.

    Args:
        seconds: the whole time of the request or job.
        confirm: awaited before each call; raises `Unavailable` if another node may have taken over the work.
    """
    margin = min(MARGIN_SECONDS, seconds / 5)
    with _entered(seconds - margin, confirm):
        async with asyncio.timeout(seconds - margin / 2):
            yield


async def confirm_leadership() -> None:
    """Raise `Unavailable` if another leader may be finishing or undoing the current work. `external_call` does this."""
    deadline = _open_deadline()
    if deadline is not None and deadline.confirm is not None:
        await deadline.confirm()


@contextmanager
def _entered(seconds: float, confirm: Callable[[], Awaitable[None]] | None) -> Iterator[None]:
    deadline = _Deadline(clock.get().now() + seconds, confirm)
    outer = _current.get()
    _current.set(deadline)
    try:
        yield
    finally:
        deadline.is_open = False
        deadline.confirm = None  # It refers to the request, and so to keys.
        _current.set(outer)


def _open_deadline() -> _Deadline | None:
    deadline = _current.get()
    return deadline if deadline is not None and deadline.is_open else None
