"""Connections to one database that are reused, for any driver.

`max_open` at most are open at once, `max_idle` of them stay open unused, none longer than `lifetime_seconds`. A connection
is closed after an error, because its state is then unknown.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final, Generic, TypeVar

from msgspec import Struct

from conclave.sdk import CALL_SECONDS_MAX, InvalidRequest, Unavailable
from conclave.sdk.formats import parse_seconds

C = TypeVar("C")
OPEN_MAX: Final = 100
WAIT_SECONDS_MAX: Final = CALL_SECONDS_MAX
"""The longest wait for a connection. A request is cancelled by then, unless its process could not run at all."""
CLOSED: Final = "this request waited too long for a connection to the database; try again"


class Limits(Struct, frozen=True):
    """How many connections there may be, and how old they may become; 0 seconds: any age."""

    max_open: int = 4
    max_idle: int = 4
    lifetime_seconds: int = 0


def limits(details: dict[str, Any]) -> Limits:
    """Return the limits that the fields of a connection set.

    Raises:
        InvalidRequest: the lifetime is not a duration.
    """
    max_open = int(details.get("max_open_connections") or 4)
    max_idle = int(details.get("max_idle_connections") or 0)
    try:
        lifetime = parse_seconds(details.get("max_connection_lifetime") or 0)
    except ValueError as error:
        raise InvalidRequest(f"invalid max_connection_lifetime: {error}") from None
    max_open = OPEN_MAX if max_open < 0 else min(max_open, OPEN_MAX)  # a negative number means no limit
    return Limits(max_open, max_open if max_idle == 0 else max(0, min(max_idle, max_open)), lifetime)


class Pool(Generic[C]):
    """Connections of a driver.

    Args:
        connect: opens one.
        close: closes one, at once.
        bounds: how many.
        is_lost: tells whether the database has closed one that was idle.
    """

    def __init__(
        self,
        connect: Callable[[], Awaitable[C]],
        close: Callable[[C], Awaitable[None]],
        bounds: Limits,
        is_lost: Callable[[C], bool] = lambda _: False,
    ) -> None:
        self._connect, self._close, self._bounds, self._is_lost = connect, close, bounds, is_lost
        self._free = asyncio.Semaphore(bounds.max_open)
        self._idle: list[tuple[C, float]] = []
        self._is_closed = False

    @contextlib.asynccontextmanager
    async def connection(self, *, is_fresh: bool = False) -> AsyncIterator[C]:
        """Yield a connection; `is_fresh`: one that was just opened.

        Raises:
            Unavailable: it is too late to send a statement. The pool was closed meanwhile, perhaps because another node
                leads, or this process was frozen for longer than a request can last.
        """
        requested_at = time.monotonic()
        async with self._free:
            held, opened_at = await self._take(is_fresh=is_fresh)
            if self._is_closed or time.monotonic() - requested_at > WAIT_SECONDS_MAX:
                await self._dropped(held)
                raise Unavailable(CLOSED)
            try:
                yield held
            except BaseException:
                await self._dropped(held)
                raise
            if self._is_closed or len(self._idle) >= self._bounds.max_idle:
                await self._dropped(held)
            else:
                self._idle.append((held, opened_at))

    async def _take(self, *, is_fresh: bool) -> tuple[C, float]:
        while self._idle and not is_fresh:
            held, opened_at = self._idle.pop()
            lifetime_seconds = self._bounds.lifetime_seconds
            if not self._is_lost(held) and (not lifetime_seconds or time.monotonic() - opened_at < lifetime_seconds):
                return held, opened_at
            await self._dropped(held)
        return await self._connect(), time.monotonic()

    async def _dropped(self, held: C) -> None:
        with contextlib.suppress(Exception):  # a driver may complain about a connection that is broken already
            await self._close(held)

    async def aclose(self) -> None:
        """Close the idle connections, and those in use once they are given back."""
        self._is_closed = True
        while self._idle:
            await self._dropped(self._idle.pop()[0])
