"""The connections of one `HttpClient`. Each is a transport of httpx with a single connection.

The library's own pool examines all its connections and waiting calls at each event. And while more connections are open than
it may keep, it closes each one after its call.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import httpx

KEPT_MAX: Final = 4
"""Further connections are closed once they have not been needed for `SPARE_SECONDS`."""
SPARE_SECONDS: Final = 5.0


class PoolClosed(Exception):
    """Nothing was sent."""


class ConnectionPool:
    """Opens a connection for each simultaneous call, and reuses the most recent one first."""

    def __init__(self, new_connection: "Callable[[], httpx.AsyncHTTPTransport]") -> None:
        self._new_connection = new_connection
        self._idle = [new_connection()]  # The first one imports modules, so it is made in the caller's thread.
        self._all = set(self._idle)
        self._unused_count = 0  # the fewest idle connections since the last trim
        self._trimming: asyncio.Task[None] | None = None
        self._is_closed = False

    @asynccontextmanager
    async def stream(self, request: "httpx.Request") -> "AsyncIterator[httpx.Response]":
        """Send a request, and yield its response with an unread body. Raises `PoolClosed`, and the errors of httpx."""
        if self._is_closed:
            raise PoolClosed
        connection = self._idle.pop() if self._idle else self._add()
        self._unused_count = min(self._unused_count, len(self._idle))
        try:
            response = await connection.handle_async_request(request)
            try:
                yield response
            finally:
                await response.aclose()
        except BaseException:  # A cancelled call can leave its connection in any state.
            self._all.discard(connection)
            await connection.aclose()
            raise
        self._idle.append(connection)

    def _add(self) -> "httpx.AsyncHTTPTransport":
        connection = self._new_connection()
        self._all.add(connection)
        if len(self._all) > KEPT_MAX and (self._trimming is None or self._trimming.done()):
            self._trimming = asyncio.create_task(self._trim())
        return connection

    async def _trim(self) -> None:
        while len(self._all) > KEPT_MAX:
            self._unused_count = len(self._idle)
            await asyncio.sleep(SPARE_SECONDS)
            unused, self._idle = self._idle[: self._unused_count], self._idle[self._unused_count :]
            for connection in unused:
                await connection.aclose()
                self._all.discard(connection)

    async def aclose(self) -> None:
        """Close all connections, also those in use."""
        self._is_closed = True
        if self._trimming is not None:
            self._trimming.cancel()
        while self._all:
            await self._all.pop().aclose()
