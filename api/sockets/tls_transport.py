"""The server's side of TLS, between a plain transport and a protocol.

The event loop's own TLS has three buffers for each connection, which keep the size of the largest message. Here OpenSSL gets
and returns data in small pieces, so an idle connection takes the same memory whatever it has transferred. Unsent data waits
in the plain transport, which also controls the flow.

Two attributes give the phase of a connection:

    phase        `_is_established`  `_closing`  received bytes
    handshake    False              None        go to `schedule`; reading pauses while their step waits
    failed       False              a timer     are discarded, while the client has time to read the alert
    open         True               None        are decrypted, and go to the protocol
    closing      True               a timer     are decrypted only to find the client's `close_notify`

Source: RFC 8446, sections 6.1 (closure) and 6.2 (alerts).
"""

import asyncio
import math
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast, override

from conclave.formats.client_tls import cause_of

PIECE_BYTES: Final = 8 * 1024
"""The most data that OpenSSL gets at once. The buffers `_incoming` and `_outgoing` grow to about this size."""
CLOSING_SECONDS_MAX: Final = 30.0
"""How long a client has to read more, or to close. Closing first could cause a reset that cuts the last response off."""
ALERT_SECONDS_MAX: Final = 1.0
"""The same for an alert. In TLS 1.3, a client sends its request before it learns that its certificate is rejected."""
_RECORD_BYTES_MAX: Final = 16 * 1024


class TlsTransport(asyncio.Transport, asyncio.Protocol):
    """The protocol of a plain transport, and the transport of `protocol` once the handshake is complete.

    Args:
        schedule: runs a step of the handshake, at once or later. A step processes the data of one `data_received`.
        ended: called once, when the handshake ends: with the reason for its failure, or with "" for a success. This class
            has no time limit for the handshake; the caller must set one.
    """

    _plain: asyncio.Transport

    def __init__(
        self,
        context: ssl.SSLContext,
        protocol: asyncio.Protocol,
        schedule: Callable[[Callable[[], None]], None],
        ended: Callable[[str], None],
    ) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._details = {"sslcontext": context, "ssl_object": self._session}
        self._protocol = protocol
        self._schedule = schedule
        self._ended = ended
        self._failure = "the TLS handshake was interrupted"
        self._is_established = False
        self._has_waiting_step = False  # `schedule` has a step of the handshake that has not run yet
        self._is_half_closed = False  # the client has finished sending, by `close_notify` or at the level of TCP
        self._closing: asyncio.TimerHandle | None = None  # limits the wait for the client

    # -- called by the plain transport --

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._plain = cast("asyncio.Transport", transport)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        # The protocol refers to this transport, so an empty one replaces it to break the reference cycle.
        protocol, self._protocol = self._protocol, asyncio.Protocol()
        if self._closing is not None:
            self._closing.cancel()
        if self._is_established:
            protocol.connection_lost(exc)
        else:
            self._ended(self._failure)
        del self._schedule, self._ended  # They close another cycle, because their owner refers to the protocol.

    @override
    def data_received(self, data: bytes) -> None:
        if not self._is_established:
            if self._closing is not None:
                return
            self._has_waiting_step = True
            self._schedule(partial(self._continue_handshake, data))
            if self._has_waiting_step:  # `schedule` has queued the step instead of running it.
                self._plain.pause_reading()
            return
        records: list[bytes] = []
        try:
            if len(data) <= PIECE_BYTES:
                is_open = self._decrypt(data, records)
            else:
                is_open = all(self._decrypt(piece, records) for piece in _pieces(data))
        except ssl.SSLError:
            self.abort()
            return
        if self._outgoing.pending:
            self._flush()
        if records and self._closing is None:
            self._protocol.data_received(b"".join(records))
        if is_open:
            return
        # The client has sent `close_notify`.
        if self._is_half_closed:  # It did so before this data, although nothing may follow `close_notify`.
            self.close_without_waiting()
            return
        has_pending_response = self.eof_received()
        if not has_pending_response:
            self.close_without_waiting()

    @override
    def eof_received(self) -> bool:
        # As in asyncio, the result True keeps the connection open for writing: the protocol has yet to send a response.
        self._is_half_closed = True
        return self._is_established and bool(self._protocol.eof_received()) and self._closing is None

    @override
    def pause_writing(self) -> None:
        if self._is_established:
            self._protocol.pause_writing()

    @override
    def resume_writing(self) -> None:
        if self._is_established:
            self._protocol.resume_writing()

    def _continue_handshake(self, data: bytes) -> None:
        if self._plain.is_closing():
            return
        self._has_waiting_step = False
        self._plain.resume_reading()
        for piece_count, piece in enumerate(_pieces(data), 1):
            self._incoming.write(piece)
            try:
                self._session.do_handshake()
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLError as error:
                self._failure = cause_of(error)
                self._closing = asyncio.get_running_loop().call_later(ALERT_SECONDS_MAX, self.abort)
                return
            finally:
                has_sent_nothing = not self._outgoing.pending
                self._flush()
            # The handshake is complete.
            if has_sent_nothing and not self._incoming.pending:
                self._acknowledge()
            self._is_established = True
            self._ended("")
            self._protocol.connection_made(self)
            # The first request may have arrived together with the end of the handshake, in this piece or in later ones.
            rest = data[piece_count * PIECE_BYTES :]
            if rest or self._incoming.pending:
                self.data_received(rest)
            return

    def _acknowledge(self) -> None:
        """Send a TCP ACK for the client's last message of the handshake at once.

        The server sends no session ticket, so it has no data that would carry the ACK, and the kernel delays it by 40 ms.
        A client with Nagle's algorithm would hold its first request back for that long.
        """
        with suppress(OSError, AttributeError):  # Only TCP on Linux has the option.
            self._plain.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)

    def _decrypt(self, piece: bytes | memoryview, records: list[bytes]) -> bool:
        """Add the records that a piece completes; return False after the client's `close_notify`."""
        incoming = self._incoming
        incoming.write(piece)
        try:
            while incoming.pending:
                record = self._session.read(_RECORD_BYTES_MAX)
                if not record:
                    return False
                records.append(record)
        except ssl.SSLWantReadError:
            return True
        except ssl.SSLZeroReturnError:
            return False
        return True

    def _flush(self) -> None:
        if not self._plain.is_closing():
            self._plain.write(self._outgoing.read())

    # -- called by the protocol --

    @override
    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not data or self._closing is not None or self._plain.is_closing():
            return
        try:
            encrypted = self._encrypt(data) if len(data) <= PIECE_BYTES else b"".join(map(self._encrypt, _pieces(data)))
        except ssl.SSLError:
            self.abort()
        else:
            self._plain.write(encrypted)

    def _encrypt(self, piece: bytes | bytearray | memoryview) -> bytes:
        while (count := self._session.write(piece)) < len(piece):  # A client may have asked for smaller records.
            piece = piece[count:]
        return self._outgoing.read()

    @override
    def close(self) -> None:
        if self.is_closing():
            return
        self._abort_if_stalled(math.inf)  # This first check only starts the timer `_closing`.
        self._plain.resume_reading()
        # `unwrap` writes the server's `close_notify`, and then raises if the client's has not arrived yet.
        with suppress(ssl.SSLError):
            self._session.unwrap()
        self._flush()
        if self._is_half_closed:
            self._plain.close()

    def close_without_waiting(self) -> None:
        """Close after the written data, without the client's `close_notify`."""
        self.close()
        self._plain.close()

    def _abort_if_stalled(self, unsent_before: float) -> None:
        """Abort unless the client has read something since the last check; if it has, check again later."""
        if (unsent := self._plain.get_write_buffer_size()) < unsent_before:
            self._closing = asyncio.get_running_loop().call_later(CLOSING_SECONDS_MAX, self._abort_if_stalled, unsent)
        else:
            self.abort()

    @override
    def abort(self) -> None:
        self._plain.abort()

    @override
    def is_closing(self) -> bool:
        return self._closing is not None or self._plain.is_closing()

    @override
    def pause_reading(self) -> None:
        self._plain.pause_reading()

    @override
    def resume_reading(self) -> None:
        self._plain.resume_reading()

    @override
    def can_write_eof(self) -> bool:
        return False

    @override
    def get_write_buffer_size(self) -> int:
        return self._plain.get_write_buffer_size()

    @override
    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._details[name] if name in self._details else self._plain.get_extra_info(name, default)


def _pieces(data: bytes | bytearray | memoryview) -> list[memoryview]:
    whole = memoryview(data)
    return [whole[start : start + PIECE_BYTES] for start in range(0, len(whole), PIECE_BYTES)]
