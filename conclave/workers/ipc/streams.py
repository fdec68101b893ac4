"""Uploads and downloads between a worker and the main process, through their channel (`channel.py`).

The sender adds a stream to its `Offers`, and passes the stream's number to the receiver in a request or a reply. The receiver
reads it as a `Pulled`, which sends one `Pull` for each piece. So a slow client fills no buffer. A reply with a piece repeats
the stream's number; a reply without that number is the end, or an error. The sender keeps the stream until it is dropped.
"""

import asyncio
import logging
from collections.abc import AsyncIterable, AsyncIterator, Callable
from typing import NamedTuple

from conclave.core.request import outcomes
from conclave.sdk.errors import InternalError, RequestError
from conclave.workers.ipc.channel import GONE, Channel, Replied, rejection
from conclave.workers.ipc.messages import DONE, Drop, Pull, Reply, Verdict

log = logging.getLogger(__name__)


class _Offer(NamedTuple):
    pieces: AsyncIterator[bytes]
    close: Callable[[], None]


class Offers:
    """The streams that one end of a channel sends."""

    def __init__(self) -> None:
        self._open: dict[int, _Offer] = {}
        self._pulling: dict[int, asyncio.Task[bytes | None]] = {}  # the last pull of each stream, for `drop` to cancel
        self._number = 0  # of the last stream; numbers start at 1, because 0 in a message means no stream

    def add(self, pieces: AsyncIterable[bytes], close: Callable[[], None] = lambda: None) -> int:
        """Offer a stream until it is dropped, and return its number. Dropping it calls `close`."""
        self._number += 1
        self._open[self._number] = _Offer(aiter(pieces), close)
        return self._number

    def pull(self, number: int, reply: Replied) -> None:
        """Reply with the next piece."""
        if number not in self._open:
            reply(GONE)
            return
        task = self._pulling[number] = asyncio.create_task(_next_piece(self._open[number].pieces))
        task.add_done_callback(lambda _: reply(_reply_of(task, number)))

    def drop(self, number: int) -> None:
        """Close a stream, if it is open."""
        if number in self._pulling:
            self._pulling.pop(number).cancel()
        if number in self._open:
            self._open.pop(number).close()

    def close(self) -> None:
        for number in list(self._open):
            self.drop(number)


async def _next_piece(pieces: AsyncIterator[bytes]) -> bytes | None:
    return await anext(pieces, None)


def _reply_of(task: asyncio.Task[bytes | None], number: int) -> Reply:
    if task.cancelled():
        return GONE
    error = task.exception()
    if error is None:
        piece = task.result()
        return DONE if piece is None else Reply(Verdict.DONE, data=piece, stream=number)
    if isinstance(error, RequestError):
        return rejection(error)
    log.error("a stream failed", exc_info=error)
    return rejection(InternalError("internal error"))


class Pulled:
    """A stream that the other end offers; an SDK `Download`."""

    def __init__(self, channel: Channel, number: int) -> None:
        self._channel = channel
        self._number = number

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield the pieces; raise the `RequestError` that interrupts them."""
        while (reply := await self._channel.call(Pull(self._number))).stream:
            yield reply.data
        if reply.verdict is Verdict.REJECTED:
            error = outcomes.decode(reply.data)
            assert isinstance(error, RequestError), "a rejection is an error"
            raise error

    def close(self) -> None:
        """Release the source."""
        self._channel.tell(Drop(self._number))
