"""Connections to one database that are reused, for any driver.

`max_open` at most are open at once, `max_idle` of them stay open unused, none longer than `lifetime_seconds`. A connection
is closed after an error, because its state is then unknown.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final, NamedTuple

from msgspec import Struct

from conclave.sdk import CALL_SECONDS_MAX, InvalidRequest
from conclave.sdk.connectors.deadlines import confirm_leadership, seconds_left
from conclave.sdk.databases import NotAdmitted, NotReady
from conclave.sdk.formats import parse_seconds

OPEN_MAX: Final = 100
"""The highest `max_open`, whatever the configuration says."""
WAIT_SECONDS_MAX: Final = CALL_SECONDS_MAX
"""The longest wait for the response to a ping."""
IDLE_SECONDS_MAX: Final = 1.0
"""A connection that was idle for longer is pinged first: a firewall may have dropped it without notice."""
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
    if max_idle == 0:  # not set
        return Limits(max_open, max_open, lifetime)
    return Limits(max_open, max(0, min(max_idle, max_open)), lifetime)


class _Idle[C](NamedTuple):
    """An unused connection; the times are those of `time.monotonic`."""

    connection: C
    opened_at: float
    used_at: float


class Pool[C]:
    """Connections of a driver.

    Args:
        connect: opens one.
        close: closes one, at once.
        bounds: how many.
        is_lost: tells whether the database has closed one that was idle.
        ping: sends a request without an effect.
    """

    def __init__(
        self,
        connect: Callable[[], Awaitable[C]],
        close: Callable[[C], Awaitable[None]],
        bounds: Limits,
        is_lost: Callable[[C], bool] = lambda _: False,
        ping: Callable[[C], Awaitable[object]] | None = None,
    ) -> None:
        self._connect = connect
        self._close = close
        self._bounds = bounds
        self._is_lost = is_lost
        self._permits = asyncio.Semaphore(bounds.max_open)  # Each user of a connection holds one.
        self._idle: list[_Idle[C]] = []  # the most recently used one last
        self._ping = ping
        self._is_closed = False

    @contextlib.asynccontextmanager
    async def connection(self, *, is_fresh: bool = False) -> AsyncIterator[C]:
        """Yield a connection; `is_fresh`: one that was just opened.

        Raises:
            NotReached: there is none before the request's deadline (`NotAdmitted`), or the pool was closed meanwhile
                (`NotReady`).
            Unavailable: this node no longer leads.
        """
        seconds = seconds_left()
        ends_at = time.monotonic() + seconds
        has_permit = False
        try:
            try:
                async with asyncio.timeout(seconds):
                    has_permit = await self._permits.acquire()
                    self._check_usable(ends_at)
                    held, opened_at = await self._take(is_fresh=is_fresh)
            except TimeoutError:
                raise NotAdmitted(CLOSED) from None
            try:
                # During the wait, this node may have lost its leadership, and another leader may have taken the work over.
                await confirm_leadership()
                self._check_usable(ends_at)
                yield held
            except BaseException:
                await self._close_quietly(held)
                raise
            if self._is_closed or len(self._idle) >= self._bounds.max_idle:
                await self._close_quietly(held)
            else:
                self._idle.append(_Idle(held, opened_at, used_at=time.monotonic()))
        finally:
            if has_permit:
                self._permits.release()

    def _check_usable(self, ends_at: float) -> None:
        if self._is_closed:
            raise NotReady(CLOSED)
        # If this process was frozen, the deadline may have passed although no timeout has fired yet.
        if time.monotonic() >= ends_at:
            raise NotAdmitted(CLOSED)

    async def _take(self, *, is_fresh: bool) -> tuple[C, float]:
        """Return a connection, and the time of its opening."""
        if is_fresh:
            if self._idle:  # Close the one that was idle longest, so that the new one does not exceed `max_open`.
                await self._close_quietly(self._idle.pop(0).connection)
        elif idle := await self._take_idle():
            return idle.connection, idle.opened_at
        return await self._connect(), time.monotonic()

    async def _take_idle(self) -> _Idle[C] | None:
        """Return the most recently used connection that still works, and close those that do not."""
        while self._idle:
            idle = self._idle.pop()
            if self._is_lost(idle.connection) or self._is_too_old(idle):
                await self._close_quietly(idle.connection)
            elif time.monotonic() - idle.used_at < IDLE_SECONDS_MAX or await self._ping_or_close(idle.connection):
                return idle
            else:
                await self._drop_idle()  # The ping has failed, and the remaining connections were idle for even longer.
        return None

    def _is_too_old(self, idle: _Idle[C]) -> bool:
        lifetime_seconds = self._bounds.lifetime_seconds
        return lifetime_seconds > 0 and time.monotonic() - idle.opened_at >= lifetime_seconds

    async def _ping_or_close(self, held: C) -> bool:
        """Ping a connection, and return whether it responds. One that does not is closed."""
        try:
            if self._ping is not None:
                # Half of the request's time is left for opening a new connection, and for its use.
                async with asyncio.timeout(min(WAIT_SECONDS_MAX, seconds_left() / 2)):
                    await self._ping(held)
        except BaseException as error:  # any error of any driver
            await self._close_quietly(held)
            if not isinstance(error, Exception):  # such as a cancellation
                raise
            return False
        return True

    async def _close_quietly(self, held: C) -> None:
        with contextlib.suppress(Exception):  # a driver may complain about a connection that is broken already
            await self._close(held)

    async def aclose(self) -> None:
        """Close the idle connections, and those in use once they are given back."""
        self._is_closed = True
        await self._drop_idle()

    async def _drop_idle(self) -> None:
        while self._idle:
            await self._close_quietly(self._idle.pop().connection)
