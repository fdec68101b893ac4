"""The calls to one holder: each has a time limit, their number is bounded, and anonymous clients get a small share."""

import asyncio
from collections import Counter
from typing import Final

from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.errors import Unavailable
from conclave.system.external_keys.calls import Call, Holder

CALLS_MAX: Final = 512
"""Calls that wait or run."""
ANONYMOUS_CALLS_MAX: Final = 32
"""The same for anonymous clients, in addition. One of them runs at a time."""
ANONYMOUS_PAUSE_FACTOR: Final = 3
"""After such a call, the next waits this many times its duration: anonymous clients get a quarter of one session's time."""
ANONYMOUS_PAUSE_SECONDS_MAX: Final = 2.0


class LimitedHolder:
    """A holder behind its limits; a resource of the leader."""

    def __init__(self, client: Holder) -> None:
        self.client = client
        self.next_warning_at = 0.0
        self._counts: Counter[bool] = Counter()
        self._anonymous_lock = asyncio.Lock()
        self._next_anonymous_at = 0.0

    async def call(self, call: Call, *, is_anonymous: bool = False) -> bytes:
        """Like `Holder.call`, by the current deadline."""
        if self._counts[is_anonymous] >= (ANONYMOUS_CALLS_MAX if is_anonymous else CALLS_MAX):
            raise Unavailable("too many calls are waiting for the holder; try again")
        self._counts[is_anonymous] += 1
        try:
            async with asyncio.timeout(seconds_left()):
                return await (self._call_throttled(call) if is_anonymous else self.client.call(call))
        except TimeoutError:
            raise Unavailable("the holder does not respond in time") from None
        finally:
            self._counts[is_anonymous] -= 1

    async def _call_throttled(self, call: Call) -> bytes:
        now = asyncio.get_running_loop().time
        async with self._anonymous_lock:
            await asyncio.sleep(max(0, self._next_anonymous_at - now()))
            began = now()
            try:
                return await self.client.call(call)
            finally:
                pause_seconds = min(ANONYMOUS_PAUSE_FACTOR * (now() - began), ANONYMOUS_PAUSE_SECONDS_MAX)
                self._next_anonymous_at = now() + pause_seconds

    async def aclose(self) -> None:
        await self.client.aclose()
