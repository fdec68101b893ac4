"""Turns the messages of a subscription to events into the bytes of a WebSocket, with the sans-I/O protocol of `websockets`.

`streaming.py` has the connection, and its `Framing` describes the methods and attributes here. Each method returns the bytes
to write. The server only sends. It answers pings, and ignores the client's messages. Source: RFC 6455.
"""

import logging
from typing import Final

import msgspec
from websockets import datastructures, http11
from websockets.exceptions import InvalidHandshake
from websockets.frames import CloseCode
from websockets.protocol import State
from websockets.server import ServerProtocol

from conclave.api.protocol.envelope import HttpResponse, errors_text
from conclave.api.protocol.head import Headers
from conclave.sdk.errors import Gone, NotFound, PermissionDenied, RequestError, TooManyRequests, kind_of

MESSAGE_BYTES_MAX: Final = 4096
"""Of a client's message."""
CURSOR_TOO_OLD: Final = 4410
"""Our own close code for HTTP's 410: the client wants to resume at a position (its cursor) that is too old."""
_CLOSE_CODES: Final = {
    PermissionDenied: CloseCode.POLICY_VIOLATION,
    NotFound: CloseCode.POLICY_VIOLATION,
    Gone: CURSOR_TOO_OLD,
    TooManyRequests: CloseCode.TRY_AGAIN_LATER,
}
_REASON_BYTES_MAX: Final = 123  # A close frame has at most 125 bytes, and the code takes two.
_HANDSHAKE: Final = (b"connection", b"upgrade", b"sec-websocket-key", b"sec-websocket-version")
_SILENT: Final = logging.Logger(__name__, logging.CRITICAL)  # noqa: LOG001  # At its debug level, the library logs messages.
_messages_of = msgspec.msgpack.Decoder(list[bytes]).decode


class WebSocket:
    """One WebSocket; `headers` are those of the client's handshake."""

    def __init__(self, headers: Headers) -> None:
        self._protocol = ServerProtocol(state=State.OPEN, max_size=MESSAGE_BYTES_MAX, logger=_SILENT)
        self.head = _handshake(self._protocol, headers)
        self.is_over = not self.head.is_streamed  # A rejected handshake starts no stream.

    def framed(self, piece: bytes) -> bytes:
        """Return the frames for a piece of the stream, which is a msgpack list of messages.

        An empty message becomes a ping. JSON is sent as text, protobuf as binary.
        """
        protocol = self._protocol
        for message in _messages_of(piece) if protocol.state is State.OPEN else ():
            if not message:
                protocol.send_ping(b"")
            elif message.startswith(b"{"):
                protocol.send_text(message)
            else:
                protocol.send_binary(message)
        return self._output()

    def received(self, data: bytes) -> bytes:
        if not self.is_over:
            self._protocol.receive_data(data)
            self._protocol.events_received()  # This drops the client's messages, which the library would keep.
        return self._output()

    def ending(self, reason: RequestError | None) -> bytes:
        if self._protocol.state is State.OPEN:
            code = CloseCode.GOING_AWAY if reason is None else _CLOSE_CODES.get(kind_of(reason), CloseCode.GOING_AWAY)
            sentences = " ".join(reason.messages) if reason else ""
            text = " ".join(sentences.split())  # on one line
            self._protocol.send_close(code, text.encode()[:_REASON_BYTES_MAX].decode(errors="ignore"))
        return self._output()

    def release(self) -> None:
        # The library's parser is a generator that refers back to the protocol, and so does the traceback of its error.
        self._protocol.parser.close()
        self._protocol.parser_exc = None

    def _output(self) -> bytes:
        pieces = self._protocol.data_to_send()
        self.is_over = self.is_over or b"" in pieces  # An empty piece asks for the end of the connection.
        return b"".join(pieces)


def _handshake(protocol: ServerProtocol, headers: Headers) -> HttpResponse:
    given = datastructures.Headers()
    try:
        for name, value in headers.fields():
            if name in _HANDSHAKE:
                given[name.decode()] = value.decode("ascii")
        accept, _, _ = protocol.process_request(http11.Request("/", given))
    except (InvalidHandshake, ValueError) as error:
        added = ((b"sec-websocket-version", b"13"), (b"connection", b"close"))
        return HttpResponse(400, errors_text(f"could not accept as websocket: {error}"), headers=added)
    upgrade = ((b"upgrade", b"websocket"), (b"connection", b"Upgrade"), (b"sec-websocket-accept", accept.encode()))
    return HttpResponse(101, content_type=b"", headers=upgrade, is_streamed=True)
