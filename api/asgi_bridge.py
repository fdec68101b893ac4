"""The ASGI bridge: passes streams, pages and preflight requests to a Starlette application (`app.py`) through uvicorn.

`protocol/head.py` has already parsed the *head*: the request line and the headers. uvicorn's parser gets the head in a
canonical form, so both parsers always agree about the request. Each such request has its own uvicorn protocol; its
transport is a restricted view of the connection, which can only pause, write and close.

A node imports this module, and with it uvicorn and Starlette, at its first such request.

`HttpToolsProtocol` is internal to uvicorn, so `pyproject.toml` has an upper bound for its version.
"""

import asyncio
import re
from collections.abc import Callable
from typing import Final, override

from httptools import HttpResponseParser
from uvicorn.config import Config
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.server import ServerState

from conclave.api.app import new_app
from conclave.api.listener_context import Address, Caller, ClientStream, ListenerContext
from conclave.api.protocol.body import Body
from conclave.api.protocol.head import CHUNKED, Head
from conclave.api.protocol.translate import MONITOR_PATH

_DROPPED: Final = frozenset(
    {
        b"connection",
        b"content-length",
        b"expect",
        b"host",
        b"keep-alive",
        b"te",
        b"trailer",
        b"transfer-encoding",
        b"upgrade",
    }
)
"""Headers for the connection and the framing. `canonical` drops the client's, and writes its own."""
_ODD_IN_TARGET: Final = re.compile(rb"[^!$%&'()*+,./0-9:;=?@A-Z_a-z~-]")
"""A byte of the path or the query that `canonical` percent-encodes."""


class _Transport(asyncio.Transport):
    """A connection as seen by uvicorn's protocol."""

    def __init__(self, stream: ClientStream, client: Address) -> None:
        super().__init__({"peername": client})
        self._stream = stream

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._stream.write(bytes(data))

    def close(self) -> None:
        self._stream.end()

    def is_closing(self) -> bool:
        return self._stream.is_closing()

    def pause_reading(self) -> None:
        self._stream.read(wants_more=False)

    def resume_reading(self) -> None:
        self._stream.read(wants_more=True)


class _UnchunkedTransport(_Transport):
    """Removes the chunked framing from a response: HTTP/1.0 has none, but uvicorn sends it anyway.

    This is only for the log stream of `sys/monitor`. A download keeps its chunks, because they show whether it was cut off.
    """

    def __init__(self, stream: ClientStream, client: Address) -> None:
        super().__init__(stream, client)
        self._parser = HttpResponseParser(self)
        self._has_head = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._has_head:  # uvicorn writes the response's head in one piece.
            self._has_head = True
            super().write(bytes(data).replace(b"transfer-encoding: chunked\r\n", b""))
        self._parser.feed_data(data)  # The parser calls `on_body` with the content of each chunk.

    def on_body(self, piece: bytes) -> None:
        """Take a piece of the body from the parser."""
        super().write(piece)


class AsgiBridge(HttpToolsProtocol):
    """One request in the application.

    Args:
        caller: the application finds it in the request's `state`.
        done: called once its response has been sent.
    """

    def __init__(self, context: ListenerContext, caller: Caller, done: Callable[[], None]) -> None:
        if context.application is None:
            context.application = _new_config(context)
        state = ServerState()
        state.tasks = context.tasks
        state.default_headers = [(b"date", context.date)]
        super().__init__(context.application, state, {"caller": caller})
        self._client = caller.address
        self._done = done

    def begin(self, head: Head, stream: ClientStream, *, is_last: bool) -> None:
        """Start with the head of a request; its body follows through `feed`. With `is_last`, the connection then closes."""
        is_http_1_0 = head.headers.is_old
        if is_http_1_0 and head.path.endswith(MONITOR_PATH.encode()):
            self.connection_made(_UnchunkedTransport(stream, self._client))
        else:
            self.connection_made(_Transport(stream, self._client))
        self.data_received(canonical(head, is_last=is_last))

    @property
    def has_response_started(self) -> bool:
        """Whether a part of the response was sent."""
        return bool(self.cycle.response_started)

    @property
    def is_endless(self) -> bool:
        """Whether a response has started that only the client ends."""
        return self.has_response_started and self.scope["path"].endswith(MONITOR_PATH)

    def feed(self, piece: bytes, body: Body) -> None:
        """Pass on a piece of the body. It comes without the chunked framing, so that is added again for uvicorn's parser."""
        if body.is_chunked:
            if piece:  # An empty chunk would end the body.
                piece = b"%x\r\n%b\r\n" % (len(piece), piece)
            if body.is_complete:
                piece += b"0\r\n\r\n"
        if piece:
            self.data_received(piece)

    @override
    def on_response_complete(self) -> None:
        """Notify the connection, which handles the next request itself; uvicorn needs no timer for one."""
        self._release()
        self._done()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._release()

    def _release(self) -> None:
        """Drop uvicorn's objects, which refer back to this one."""
        self.connections.discard(self)
        self.parser = self.cycle = None  # type: ignore[assignment]  # uvicorn starts and ends with None, too


def _new_config(context: ListenerContext) -> Config:
    """Return uvicorn's settings for the application. Access logs are off, because request lines contain paths of secrets."""
    config = Config(
        new_app(context),
        http=AsgiBridge,
        ws="none",
        lifespan="off",
        log_config=None,
        access_log=False,
        proxy_headers=False,
        server_header=False,
        date_header=False,
    )
    config.load()
    return config


def canonical(head: Head, *, is_last: bool) -> bytes:
    """Return a request's head in canonical form: one target, one host, one framing, no protocol upgrade."""
    target = head.path + (b"?" + head.query if head.query else b"")
    target = _ODD_IN_TARGET.sub(lambda odd: b"%%%02X" % ord(odd.group()), target)
    headers = head.headers
    lines = [b"%b %b HTTP/1.%b" % (head.method, target, b"0" if headers.is_old else b"1")]
    lines.append(b"host: " + headers.values.get(b"host", b""))
    lines += [b"%b: %b" % (name, value) for name, value in headers.fields() if name not in _DROPPED]
    if is_last:
        lines.append(b"connection: close")
    if headers.expects_continue:
        lines.append(b"expect: 100-continue")
    if headers.body_bytes == CHUNKED:
        lines.append(b"transfer-encoding: chunked")
    elif headers.body_bytes:
        lines.append(b"content-length: %d" % headers.body_bytes)
    return b"\r\n".join([*lines, b"", b""])
