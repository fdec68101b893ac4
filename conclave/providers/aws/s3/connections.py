"""One shared HTTP client for each S3 endpoint and event loop.

A *store*, the object through which callers reach a bucket, borrows the client for each call. So a store owns no connections,
is cheap to create, and needs no closing. A task closes the client when it has not been used for a while, or when its event
loop ends.
"""

import asyncio
import contextlib
import contextvars
from collections.abc import Iterator
from typing import Final

from conclave.sdk.connectors.http_client import HttpClient, HttpSettings

IDLE_SECONDS: Final = 90.0
"""Longer than the pauses between the calls of an idle archive, because each new client reads the system's CAs again."""


class _Shared:
    def __init__(self, settings: HttpSettings) -> None:
        self.client = HttpClient(settings)
        self.calls = 0  # in progress
        self.was_used = True  # since the task's last check
        # A task copies its creator's context variables, which can refer to a request, and so to keys. This task outlives
        # the request, and must not keep those in memory, so it gets an empty context.
        self._task = asyncio.create_task(self._close_when_idle(settings), context=contextvars.Context())

    async def _close_when_idle(self, settings: HttpSettings) -> None:
        loop = asyncio.get_running_loop()
        try:
            while self.calls or self.was_used:
                self.was_used = False
                await asyncio.sleep(IDLE_SECONDS)
        finally:
            del _open[loop, settings]
            await self.client.aclose()


_open: Final[dict[tuple[asyncio.AbstractEventLoop, HttpSettings], _Shared]] = {}


@contextlib.contextmanager
def shared_client(settings: HttpSettings) -> Iterator[HttpClient]:
    """Yield the client of an endpoint, for one call."""
    key = asyncio.get_running_loop(), settings
    shared = _open.get(key)
    if shared is None:
        shared = _open[key] = _Shared(settings)
    shared.calls += 1
    try:
        yield shared.client
    finally:
        shared.calls -= 1
        shared.was_used = True
