"""RPCs between the main process and a worker, over a private socket pair. Either end can send the requests of `messages.py`.

The messages of one iteration of the event loop leave as one frame: length (8 bytes) + a msgpack list of (number, message)
pairs. Each end numbers its requests from 1, and a reply has the number of its request. A message without a reply has 0.

The queue has no limit of its own. Each HTTP connection of a client has one open request at most, so the limit of those
connections bounds the queue.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, cast

import msgspec

from conclave.core.request import outcomes
from conclave.sdk.errors import InternalError, RequestError, Unavailable
from conclave.workers.ipc.messages import Message, Reply, Verdict

log = logging.getLogger(__name__)

type Replied = Callable[[Reply], None]

LENGTH_BYTES: Final = 8
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[tuple[int, Message]]).decode


def rejection(error: RequestError) -> Reply:
    """Return the reply that passes an error to the client."""
    return Reply(Verdict.REJECTED, outcomes.encode(error))


GONE: Final = rejection(Unavailable("a process of this node has ended; read before you repeat a write"))


class Channel(asyncio.Protocol):
    """One end of the socket pair.

    Attributes:
        handlers: by the type of a message; each gets the message, and a function for its reply. The channel's owner must set
            them before a message arrives.
        closed: set when the other end is gone.
    """

    handlers: Mapping[type[Message], Callable[[Any, Replied], object]]
    _transport: asyncio.Transport

    def __init__(self) -> None:
        self.closed = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._outgoing: list[tuple[int, Message]] = []
        self._received = bytearray()
        self._waiting: dict[int, Replied] = {}  # the requests without a reply yet, by number
        self._number = 0  # of the last request

    def request(self, message: Message, replied: Replied) -> None:
        """Send a request; `replied` is called exactly once, with `GONE` if the other end cannot reply."""
        if self.closed.is_set():
            replied(GONE)
            return
        self._number += 1
        self._waiting[self._number] = replied
        self._send(self._number, message)

    def call(self, message: Message) -> asyncio.Future[Reply]:
        """Send a request, and return its future reply."""
        future: asyncio.Future[Reply] = self._loop.create_future()
        self.request(message, lambda reply: None if future.done() else future.set_result(reply))
        return future

    def tell(self, message: Message) -> None:
        """Send a message that has no reply."""
        self._send(0, message)

    def _send(self, number: int, message: Message) -> None:
        if not self._outgoing:
            self._loop.call_soon(self.flush)
        self._outgoing.append((number, message))

    def flush(self) -> None:
        """Write the waiting messages now, instead of at the end of this iteration."""
        messages, self._outgoing = self._outgoing, []
        if messages and not self._transport.is_closing():
            frame = _encode(messages)
            self._transport.write(len(frame).to_bytes(LENGTH_BYTES) + frame)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        """Handle the complete frames."""
        received = self._received
        received += data
        # While the length itself is incomplete, `end` is wrong, but still beyond the received bytes. So the loop ends.
        while len(received) >= (end := LENGTH_BYTES + int.from_bytes(received[:LENGTH_BYTES])):
            messages = _decode(memoryview(received)[LENGTH_BYTES:end])
            del received[:end]
            for number, message in messages:
                self._handle(number, message)

    def _handle(self, number: int, message: Message) -> None:
        """Pass a reply to its waiting request, and any other message to its handler. `tell` sends the number 0."""
        try:
            if not isinstance(message, Reply):
                self.handlers[type(message)](message, partial(self._send, number))
            elif number in self._waiting:
                self._waiting.pop(number)(message)
        except Exception:  # the edge of a request: the others in this frame must get their responses
            log.exception("a message between processes failed")
            if not isinstance(message, Reply):
                self._send(number, rejection(InternalError("internal error")))

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail every open request."""
        del exc
        self.closed.set()
        for number in list(self._waiting):
            self._handle(number, GONE)
