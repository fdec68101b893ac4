"""The connections to each endpoint, which all its stores share. So a store is cheap, and needs no closing.

A task closes them when they have not been used for a while, or when their event loop ends.
"""

import asyncio
import contextlib
import contextvars
from collections.abc import Iterator
from typing import Final

from conclave.sdk.connectors.http_client import HttpClient, HttpSettings

IDLE_SECONDS: Final = 90.0
"""Longer than the pauses of an idle archive, because a new client reads the system's authorities again."""


class _Shared:
    def __init__(self, settings: HttpSettings) -> None:
        self.client = HttpClient(settings)
        self.calls = 0
        self.was_used = True
        # The context of the first caller can refer to its request, and so to keys.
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
    shared = _open[key] = _open.get(key) or _Shared(settings)
    shared.calls += 1
    try:
        yield shared.client
    finally:
        shared.calls -= 1
        shared.was_used = True
