"""Batches responses: those of one event loop iteration are written together at its end.

The first response wakes up a sleeping client, which takes longer than writing the response itself. So the responses of
one iteration are written one right after the other, instead of between two requests: a client with many connections wakes up
only once. In exchange, a response may wait until the loop has handled the requests that had already arrived. If iterations
have only one response each, it is written at once.

The data of one connection stays in order. Code that writes to a transport directly, or closes it, must call `flush` first.
"""

import asyncio
import logging
from typing import Final

log = logging.getLogger(__name__)

BYTES_MAX: Final = 64 * 1024
"""Batches above this size are written at once, so that a connection whose buffers are full is noticed."""


class Outgoing:
    """The responses of one listener that were not written yet."""

    __slots__ = ("_bytes", "_count", "_count_before", "_responses")

    def __init__(self) -> None:
        self._responses: list[tuple[asyncio.Transport, bytes]] = []
        self._bytes = 0
        self._count = 0  # responses in this iteration
        self._count_before = 0  # responses in the last iteration that had any

    def write(self, transport: asyncio.Transport, data: bytes, loop: asyncio.AbstractEventLoop) -> None:
        """Send bytes on an open connection: at the end of the iteration, or at once if they are large or probably alone."""
        self._count += 1
        if self._count == 1:
            loop.call_soon(self._end_iteration)
        self._responses.append((transport, data))
        self._bytes += len(data)
        is_probably_alone = self._count == 1 and self._count_before <= 1
        if is_probably_alone or self._bytes > BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        """Write the waiting responses, except to connections that have been closed."""
        responses, self._responses, self._bytes = self._responses, [], 0
        for transport, data in responses:
            if transport.is_closing():
                continue
            try:
                transport.write(data)
            except Exception:  # a fault of one connection must affect neither the others nor the caller
                log.exception("a response could not be written")
                transport.abort()

    def _end_iteration(self) -> None:
        self._count_before, self._count = self._count, 0
        self.flush()
