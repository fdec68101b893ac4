"""A connection that has become the stream of a subscription: server-sent events, or a WebSocket (`websocket.py`).

The core responds to a subscription with a `Download`: a body that yields its bytes piece by piece, as events happen. The next
piece is requested only when the client has taken the last one. A client that takes nothing for a while is disconnected. The
connection serves no further request.
"""

import asyncio
import logging
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, Protocol, override

from msgspec import structs

from conclave.api.protocol import envelope
from conclave.api.protocol.envelope import HttpResponse
from conclave.api.protocol.head import Headers
from conclave.sdk.engine import Download, Response
from conclave.sdk.errors import RequestError, Unavailable, forget_frames
from conclave.sdk.registry import Registry

log = logging.getLogger(__name__)

STALLED_SECONDS_MAX: Final = 10
"""How long a subscriber may read nothing while data waits for it."""
CLOSING_SECONDS_MAX: Final = 2
"""How long a WebSocket's client has to confirm the end."""
SEND_BUFFER_BYTES: Final = 64 * 1024
"""The kernel would otherwise hold megabytes for each slow subscriber."""
# The registry imports the WebSocket library in a thread, when the first WebSocket is opened.
_FRAMINGS: Final = Registry[Any]({"websocket": "conclave.api.websocket:WebSocket"})


class Framing(Protocol):
    """The wire format of one kind of stream: server-sent events, or a WebSocket. It only returns the bytes to send.

    Attributes:
        head: of the response; a rejection if the stream cannot start.
        is_over: whether the connection should be closed.
    """

    head: HttpResponse
    is_over: bool

    def framed(self, piece: bytes) -> bytes:
        """Return the bytes for a piece of the download."""

    def received(self, data: bytes) -> bytes:
        """Take bytes from the client, and return the reply."""

    def ending(self, reason: RequestError | None) -> bytes:
        """Return the last bytes."""

    def release(self) -> None:
        """Break any reference cycles, after the end of the connection."""
        return


class _EventStream(Framing):
    """Server-sent events. The download's pieces already have that format, so this only adds HTTP's chunked encoding."""

    def __init__(self, content_type: str, headers: Headers) -> None:
        self._is_chunked = not headers.is_old  # HTTP/1.0 has no chunks.
        added = [(b"x-accel-buffering", b"no"), (b"connection", b"close")]  # the first keeps nginx from holding events
        if self._is_chunked:
            added.append((b"transfer-encoding", b"chunked"))
        self.head = structs.replace(envelope.download(content_type), headers=tuple(added))
        self.is_over = False

    @override
    def framed(self, piece: bytes) -> bytes:
        if self._is_chunked and piece:  # An empty chunk would end the body.
            return b"%x\r\n%b\r\n" % (len(piece), piece)
        return piece

    @override
    def received(self, data: bytes) -> bytes:
        return b""

    @override
    def ending(self, reason: RequestError | None) -> bytes:
        self.is_over = True
        return b"0\r\n\r\n" if self._is_chunked else b""


class Streaming:
    """Sends one download until either side ends it.

    Args:
        response: with the download.
        headers: of the request.
        head_of: returns the status line and all headers of a response.
    """

    def __init__(
        self,
        transport: asyncio.Transport,
        response: Response,
        headers: Headers,
        head_of: Callable[[HttpResponse], bytes],
        *,
        is_websocket: bool,
    ) -> None:
        assert response.download is not None, "only a download is streamed"
        self._transport = transport
        self._download: Download | None = response.download  # None once the stream has ended
        self._framing: Framing | None = None  # None until the head of the response is sent
        self._can_write = asyncio.Event()
        self._can_write.set()
        self._stalled_seconds = self._closing_seconds = 0
        self._task = asyncio.create_task(self._run(response, headers, head_of, is_websocket=is_websocket))
        sock = transport.get_extra_info("socket")
        if sock is not None:
            with suppress(OSError):  # the client may have left
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)

    async def _run(
        self, response: Response, headers: Headers, head_of: Callable[[HttpResponse], bytes], *, is_websocket: bool
    ) -> None:
        try:
            if is_websocket:
                await _FRAMINGS.load("websocket")
            framing = _FRAMINGS["websocket"](headers) if is_websocket else _EventStream(response.content_type, headers)
            added = (*envelope.encoded(response.headers), *envelope.warning_headers(response.warnings))
            head = structs.replace(framing.head, headers=(*framing.head.headers, *added))
            self._framing = framing
            self._write(head_of(head) + b"\r\n" + head.body)
            if not framing.is_over:
                await self._pump(framing)
        except RequestError as error:
            forget_frames(error)
            self._finish(error)
        except Exception:  # No caller could handle it.
            log.exception("a stream failed")
            self._transport.abort()
        else:
            self._finish(None)

    async def _pump(self, framing: Framing) -> None:
        assert self._download is not None, "the task is cancelled when the download is closed"
        async for piece in self._download:
            self._write(framing.framed(piece))
            await self._can_write.wait()

    def _finish(self, reason: RequestError | None) -> None:
        # Server-sent events are over with their last bytes, so `_write` closes the connection. A WebSocket stays open
        # until its client confirms the end, or until `sweep` aborts it.
        if self._framing is None:
            self._transport.close()
        elif self._download is not None and not self._framing.is_over:
            self._write(self._framing.ending(reason))
        self._close_download()

    def _write(self, data: bytes) -> None:
        if self._transport.is_closing():
            return
        if data:
            self._transport.write(data)
        # Any call of the framing can end the stream, and its bytes always come here. The transport sends them, then closes.
        if self._framing is not None and self._framing.is_over:
            self._transport.close()

    # -- called by the connection --

    def data_received(self, data: bytes) -> None:
        if not self._can_write.is_set():
            # The client is not reading. If it goes on sending WebSocket pings, their replies must not fill the buffer.
            self._transport.pause_reading()
        if self._framing is not None:
            self._write(self._framing.received(data))

    def pause_writing(self) -> None:
        self._can_write.clear()

    def resume_writing(self) -> None:
        self._stalled_seconds = 0
        self._can_write.set()
        if not self._transport.is_closing():
            self._transport.resume_reading()

    def sweep(self) -> None:
        """Enforce the time limits; called once a second."""
        if not self._can_write.is_set():
            self._stalled_seconds += 1
        if self._download is None or self._transport.is_closing():
            self._closing_seconds += 1
        if self._stalled_seconds > STALLED_SECONDS_MAX:
            log.warning("disconnected a subscriber that reads nothing")
        if self._stalled_seconds > STALLED_SECONDS_MAX or self._closing_seconds > CLOSING_SECONDS_MAX:
            self._transport.abort()

    def shutdown(self) -> None:
        """End the stream at once, because the listener stops."""
        self._finish(Unavailable("this node is stopping"))
        self._transport.close()

    def close(self) -> None:
        """Release everything, after the end of the connection."""
        self._close_download()
        if self._framing is not None:
            self._framing.release()

    def _close_download(self) -> None:
        download, self._download = self._download, None
        if download is not None:
            self._task.cancel()
            # The cancelled task's traceback will refer to this object, which would be a reference cycle.
            del self._task
            download.close()
