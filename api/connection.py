"""One HTTP connection: reads requests and writes responses, one after another.

A request's *head* is its request line and its headers. API requests go directly to the core's *handler* (`handler.py`).
Streams, pages and preflight requests go to a Starlette *application*, through the ASGI *bridge* (`asgi_bridge.py`), after
their head was read. A subscription to events keeps its connection (`streaming.py`).

    IDLE ── head and body received ───────────▶ RESPONDING ── response sent ──▶ IDLE
    IDLE ── head received ──▶ RECEIVING ── body received ──▶ RESPONDING

Within a state, the attributes that are set tell what the connection waits for:

    state       attributes             waits for
    IDLE                               a complete head in `_received`, or for the client to read (`_can_write`)
    RECEIVING   `_body`, `_collected`  the rest of the body
    RESPONDING  `_request`             the handler
    RESPONDING  `_bridge`              the application; with `_body`, also for the rest of the body
    RESPONDING  neither                the import of the bridge, or the next step for a large body (`_serve_collected`)
    STREAMING   `_streaming`           the end of a subscription
    LINGERING                          a rejected client to stop sending

Pure functions interpret requests and build responses (`protocol/head.py`, `protocol/body.py`, `protocol/translate.py`,
`protocol/envelope.py`). This module handles the connection itself:

* Bytes after the current request wait for its response; their amount is limited by pausing the reading.
* `sweep`, called once a second, times out incomplete messages, late responses and idle connections, so requests need no
  timers. A client must send faster than `BODY_BYTES_PER_SECOND_MIN`, and must not stall.
* The size of incomplete bodies is limited, for each and for all connections together.
* A client that has closed its sending half still gets its responses.
* A response after its time limit, or after the client has disconnected, is dropped.
* A TLS handshake usually asks for a client certificate only if an auth method reads them. Once one does, connections whose
  handshake has not asked close after their next response, or when they are idle, so that their clients make a new handshake.
* If a client is rejected while it sends, the server reads on for a while; a reset would discard the rejection.

Clients usually repeat their headers with each request. So a connection keeps the last parsed header block (`_known`) and the
values derived from it, and reuses them while `read_head` returns that same object.
"""

import asyncio
import logging
import math
import time
from contextlib import suppress
from enum import Enum
from functools import partial
from typing import Final, cast, override

from msgspec import Struct, structs

from conclave.api.handler import new_request_id, too_late
from conclave.api.listener_context import Address, Caller, ClientStream, ListenerContext, OpenConnection
from conclave.api.load.admission import ESSENTIAL_PATHS
from conclave.api.protocol import cors, envelope
from conclave.api.protocol.body import Body, Malformed
from conclave.api.protocol.collecting import SMALL_BODY_BYTES, Collected
from conclave.api.protocol.envelope import HeaderList, HttpResponse
from conclave.api.protocol.head import TOKEN_HEADER, Fault, Head, Headers, read_head
from conclave.api.protocol.translate import (
    PREFIX,
    SPECIAL_PATHS,
    UI_PREFIX,
    RequestHeaders,
    audited_headers_of,
    check_length,
    is_special,
    request_headers_of,
    request_of,
    take_body,
)
from conclave.api.sockets.tls_transport import TlsTransport
from conclave.api.streaming import Streaming
from conclave.core.request.outcomes import Outcome
from conclave.core.state.http_settings import InFlight
from conclave.sdk.engine import AuditedHeader, Request, Response
from conclave.sdk.errors import InternalError, InvalidRequest, RequestError, Unavailable
from conclave.sdk.registry import Registry
lazy from conclave.api.asgi_bridge import AsgiBridge

log = logging.getLogger(__name__)

BODY_BYTES_PER_SECOND_MIN: Final = 1024
"""The minimum average speed of a body, once the time limit for any message has passed."""
STALL_SECONDS_MAX: Final = 30
"""How far a body in memory may fall behind that speed. So a client that starts fast cannot then stop, or send very slowly."""
LARGE_BODY_BYTES: Final = 1 << 20
"""Each processing step of a larger body takes milliseconds, so other requests run between the steps."""
PIPELINED_BYTES_MAX: Final = 256 * 1024
"""Limit of bytes that may wait for the current response; then reading pauses."""
LINGER_SECONDS_MAX: Final = 30
"""How long a rejected client may continue to send."""
LINGER_QUIET_SECONDS_MAX: Final = 2
"""How long a rejected client may be silent before it is disconnected. After that long, an incomplete body counts as idle."""

_CLOSE: Final = b"connection: close\r\n"
_KEEP: Final = b"connection: keep-alive\r\n"
_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_PAGE_METHODS: Final = frozenset({b"GET", b"HEAD"})
_TOKEN: Final = TOKEN_HEADER.decode()
_ASGI: Final = "asgi"
_BRIDGES: Final = Registry["AsgiBridge"]({_ASGI: "conclave.api.asgi_bridge:AsgiBridge"})


class State(Enum):
    IDLE = "idle"  # or in the middle of a head
    RECEIVING = "receiving"  # collecting a body
    RESPONDING = "responding"  # on the ASGI bridge, the body may still be arriving
    STREAMING = "streaming"  # a subscription, until the connection ends
    LINGERING = "lingering"  # rejected: further input is dropped


_IDLE, _RECEIVING, _RESPONDING, _STREAMING, _LINGERING = State  # A global is faster to look up than a member.


class _Selected(Struct, frozen=True):
    """The headers of a request that go into the audit log, and those that are passed to engines.

    `audited_names` and `passed_names` are the objects of the HTTP settings that have selected these headers. The selection is
    reused as long as the settings still have the very same objects.
    """

    audited_names: object
    passed_names: object
    audited: dict[str, AuditedHeader]
    passed: dict[str, list[str]]


class Connection(asyncio.Protocol, OpenConnection, ClientStream):
    """One connection of a listener."""

    transport: asyncio.Transport

    def __init__(self, context: ListenerContext) -> None:
        # With 30 attributes or more, Python is slower to reach each of them.
        self._context = context
        self._state = _IDLE
        self._seconds = 0  # since the last change of state, or the first byte of a message
        self._quiet_seconds = 0  # since the last received bytes
        self._remote = ("", 0)
        self._certificates: tuple[bytes, ...] = ()  # the client's, from the TLS handshake
        self._skipped_certificates = False  # the listener can request client certificates, but this handshake has not

        self._received = b""  # unread bytes, or an incomplete head
        # The last parsed header block, and the three values that are derived from it.
        self._known: Headers | None = None
        self._request_headers = RequestHeaders()
        self._selected: _Selected | None = None
        self._client = ("", 0)  # the remote address, or the one reported by a proxy
        self._body: Body | None = None  # the incomplete one
        self._collected: Collected | None = None  # unless the body goes to the ASGI bridge
        self._held_bytes = 0  # size of the unfinished message, as `_hold` has counted it

        self._request: Request | None = None  # the current request
        self._bridge: AsgiBridge | None = None  # if it serves the current request
        self._streaming: Streaming | None = None
        self._began_seconds = time.perf_counter()  # of the current request, or of the pause after it
        self._is_surplus = False  # accepted beyond the limit of connections (`load/capacity.py`)
        self._method = b""  # of the current request; empty if its head is malformed
        self._is_last = False  # the connection closes after the current response
        self._added: HeaderList = ()  # the CORS headers for the current response

        self._is_advancing = False
        self._is_half_closed = False  # the client has finished sending, and still waits for responses
        self._is_reading = True
        self._can_write = True

    # -- called by asyncio --

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        peer = transport.get_extra_info("peername")
        remote_host, _ = self._remote  # It is not empty if `set_client` was already called.
        if isinstance(peer, (tuple, list)) and not remote_host:
            self.set_client((str(peer[0]), int(peer[1])))
        certificates = getattr(transport.get_extra_info("ssl_object"), "client_certificates", None)
        self._certificates = certificates or ()
        self._skipped_certificates = certificates is None and self._context.can_request_certificates
        self._context.connections.add(self)
        self._context.capacity.occupants[self] = self
        self._is_surplus = self._context.capacity.is_exceeded

    def set_client(self, address: Address) -> None:
        """Set the client's address before the connection is made, if it may come from a proxy."""
        self._remote = self._client = address

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._context.connections.discard(self)
        self._context.capacity.release(self)
        self._drop_body()
        self._drop_request(exc)

    @override
    def data_received(self, data: bytes) -> None:
        self._quiet_seconds = 0
        if self._body is not None:
            self._take_piece(self._body, data)
        elif self._streaming is not None:
            self._streaming.data_received(data)
        elif self._state is _LINGERING:
            return
        elif self._received:
            self._received += data
        else:
            self._received = data
            if self._state is _IDLE:
                self._seconds = 0
        if self._state is _IDLE:
            self._advance()
        elif len(self._received) > PIPELINED_BYTES_MAX:
            self.read(wants_more=False)

    @override
    def eof_received(self) -> bool:
        """Keep the connection open for a pending response."""
        self._is_half_closed = self._has_blocked_requests() or (self._state is _RESPONDING and self._body is None)
        return self._is_half_closed

    @override
    def pause_writing(self) -> None:
        """Pause requests until the client has read its responses."""
        self._can_write = False
        if self._bridge is not None:
            self._bridge.pause_writing()
        if self._streaming is not None:
            self._streaming.pause_writing()

    @override
    def resume_writing(self) -> None:
        self._can_write = True
        if self._bridge is not None:
            self._bridge.resume_writing()
        if self._streaming is not None:
            self._streaming.resume_writing()
        self._advance()

    # -- called by the listener --

    @override
    def shutdown(self) -> None:
        if self._state in (_RECEIVING, _RESPONDING):
            self._is_last = True
            if self._bridge is not None:
                self._bridge.shutdown()
        elif self._streaming is not None:
            self._streaming.shutdown()
        elif self._state is _IDLE and not self._received and isinstance(self.transport, TlsTransport):
            self.transport.close_without_waiting()  # A connection in a client's pool would not respond.
        else:
            self.transport.close()

    @override
    def evict(self, reason: str) -> None:
        self._context.unfinished.warning.log(reason, self._client[0])
        self._drop_body()
        if not self.is_closing():
            self._reject(envelope.rejection(Unavailable(f"{reason}; try again later")))

    @override
    def abort(self, reason: str) -> None:
        if self._state in (_RECEIVING, _RESPONDING) and not self.transport.is_closing():
            self._reject(envelope.rejection(Unavailable(reason)))
        self.transport.abort()

    @override
    def idle_since(self) -> float:
        # Near the limit of connections, `load/capacity.py` closes those that have been idle longest; infinity means "in use".
        # A surplus connection counts as idle even while it receives a body, or has not sent all of a response.
        if self._body is not None:
            is_idle = self._is_surplus or (self._is_reading and self._quiet_seconds > LINGER_QUIET_SECONDS_MAX)
        else:
            has_sent_all = self._is_surplus or not self.transport.get_write_buffer_size()
            is_idle = has_sent_all and self._state in (_IDLE, _LINGERING)
        return self._began_seconds if is_idle else math.inf

    @override
    def in_flight(self) -> InFlight | None:
        if self._request is None:
            return None
        return InFlight(self._request, self._method.decode(), time.perf_counter() - self._began_seconds)

    @override
    def sweep(self) -> None:
        self._seconds += 1
        self._quiet_seconds += 1
        context = self._context
        if self._body is not None:
            self._sweep_body(self._body)
        elif self._streaming is not None:
            self._streaming.sweep()
        elif self._state is _RESPONDING:
            self._sweep_response()
        elif self._state is _LINGERING:
            if self._quiet_seconds > LINGER_QUIET_SECONDS_MAX or self._seconds > LINGER_SECONDS_MAX:
                self.transport.close()
        elif not self._can_write:
            if self._seconds > context.write_seconds_max:
                self.transport.abort()
        elif self._received:
            if self._seconds > context.head_seconds_max:
                self._fail(408, f"the request's headers did not arrive within {context.head_seconds_max} seconds")
        else:
            needs_new_handshake = self._skipped_certificates and context.rules.wants_certificates
            idle_seconds_max = 1 if needs_new_handshake else context.idle_seconds_max
            if self._seconds > idle_seconds_max:
                self.transport.close()

    def _sweep_response(self) -> None:
        seconds_max = self._context.request_seconds_max
        if self._seconds > seconds_max and self._request is not None:
            self._respond(self._request, too_late(seconds_max))
        elif self._is_half_closed and self._bridge is not None and self._bridge.is_endless:
            self.transport.close()  # Only a write would show whether the client has left, and the log may stay quiet.

    def _sweep_body(self, body: Body) -> None:
        """Reject a body that arrives too slowly; time does not count while reading is paused.

        Without `read_seconds_max`, and on the ASGI bridge, each KiB earns the client one more second. So a client could send
        10 MiB at once, and then occupy that memory for almost three hours. To prevent that, `_seconds` is moved forward for
        a body in memory, until only `STALL_SECONDS_MAX` are left, or `head_seconds_max` if that is longer.
        """
        if not self._is_reading:
            self._seconds -= 1
            return
        context = self._context
        seconds_max = context.read_seconds_max
        is_capped = False
        if not seconds_max or self._bridge is not None:
            # For example, with a `head_seconds_max` of 30, a body of 10 MiB has earned a `seconds_max` of 10,270. Of these,
            # 10,240 are forfeited: `_seconds` jumps to 10,241, and passes the limit 30 sweeps later unless more data arrives.
            seconds_max = context.head_seconds_max + body.taken_bytes // BODY_BYTES_PER_SECOND_MIN
            forfeited_seconds = seconds_max - max(context.head_seconds_max, STALL_SECONDS_MAX)
            # The body is in memory if `_hold` has counted it. On the bridge, the application does that (`Caller.hold`).
            is_capped = self._held_bytes > 0 and forfeited_seconds > 0
            if is_capped:
                self._seconds = max(self._seconds, forfeited_seconds + 1)
        if self._seconds > seconds_max:
            context.unfinished.warning.log("the body arrives too slowly", self._client[0])
            when = "before it stalled" if is_capped else f"in {seconds_max} seconds"
            self._fail(408, f"the body arrives too slowly: {body.taken_bytes} bytes {when}")

    # -- reading --

    def _advance(self) -> None:
        """Handle the received requests one after another, until one has to wait."""
        if self._is_advancing:  # A handler has responded at once, inside the loop below.
            return
        self._is_advancing = True
        while self._state is _IDLE and self._received and self._can_write and not self.transport.is_closing():
            has_complete_head = self._take_message()
            if not has_complete_head:
                break
        self._is_advancing = False
        if self._state is _IDLE:
            self.read(wants_more=self._can_write or len(self._received) <= PIPELINED_BYTES_MAX)
            if self._is_half_closed and not self._has_blocked_requests():
                self.transport.close()

    def _has_blocked_requests(self) -> bool:
        """Tell whether received requests wait until the client has read earlier responses."""
        return self._state is _IDLE and bool(self._received) and not self._can_write

    def _take_message(self) -> bool:
        """Handle the first received message; return False if its head is incomplete."""
        received = self._received
        head = read_head(received, self._known)
        if not isinstance(head, Head):
            self._take_no_head(head)
            return False
        # A head that has arrived in pieces was counted as an unfinished message until now.
        if self._held_bytes:
            self._hold(0)
        if head.headers is not self._known:
            self._read_request_headers(head.headers)
        self._method = head.method
        self._is_last = head.headers.is_last
        if self._context.update_rules is not None:  # Only a worker has this hook, which refreshes its HTTP settings.
            self._context.update_rules()
        parsed = self._translate(head)
        if parsed is None:
            self._received = received[head.length :]
            self._pass_to_bridge(structs.replace(head, headers=head.own_headers()))
            return True
        end = head.length + head.headers.body_bytes
        has_whole_body = head.length <= end <= len(received)  # never for a chunked one, because CHUNKED is below 0
        if has_whole_body:
            self._received = received[end:]
            self._serve(parsed, received[head.length : end])
        else:
            self._received = b""
            self._begin_body(head.headers, parsed, received[head.length :])
        return True

    def _take_no_head(self, fault: Fault | None) -> None:
        """Reject a malformed head. Without a `fault`, the head is only incomplete, and waits for more bytes."""
        if fault is not None:
            self._method = b""
            self._added = ()
            self._fail(fault.status, fault.message)
        elif self._received.endswith(b"\r\n") and not self._received.strip(b"\r\n"):
            self._received = b""  # some clients send an empty line after a body
        else:
            self._hold(len(self._received))

    def _read_request_headers(self, headers: Headers) -> None:
        self._known = headers
        self._selected = None
        self._request_headers = request_headers_of(headers.values)
        if self._context.client_of is not None:  # The listener accepts a client's address from a proxy.
            try:
                self._client = self._context.client_of(self._remote, headers.all(b"x-forwarded-for"))
            except InvalidRequest as error:
                self._request_headers = structs.replace(self._request_headers, rejection=error)

    def _translate(self, head: Head) -> Request | HttpResponse | None:
        """Return the request without its body, or the response if the head is sufficient; None for the ASGI bridge."""
        if self._is_surplus:
            rejection = self._check_surplus(head)
            if rejection is not None:
                return rejection
        if head.method == b"OPTIONS" or (not head.path.startswith(PREFIX) and self._is_page(head)):
            return None
        rules = self._context.rules
        self._added = ()
        if rules.cors is not None:
            verdict = cors.check(rules.cors, head.method, head.headers.values)
            if isinstance(verdict, HttpResponse):
                return verdict
            self._added = verdict
        try:
            request = request_of(
                head.method,
                head.path,
                head.query,
                self._request_headers,
                request_id=new_request_id(),
                remote=self._client,
            )
            if request.path in SPECIAL_PATHS and is_special(request):
                return None
            # With `new_token`, only the token differs from `_known`, so `_request_headers` has an earlier request's token.
            if head.new_token:
                request.token = head.new_token.decode()
            if head.headers.body_bytes:
                check_length(request, head.headers.body_bytes, self._context.request_bytes_max)
        except RequestError as error:
            return envelope.rejection(error)
        request.client_certificates = self._certificates
        request.arrived_sealed = rules.is_sealed
        selected = self._selected
        if (
            selected is None
            or selected.audited_names is not rules.audited_headers
            or selected.passed_names is not rules.passed_headers
        ):
            selected = self._select(head.own_headers())
        request.headers = selected.audited
        request.passed_headers = selected.passed
        return request

    def _select(self, headers: Headers) -> _Selected:
        """Select headers by the current rules. Later requests share the result, unless it contains the token.

        The token can change while `_known` stays the same object (`Head.new_token`).
        """
        rules = self._context.rules
        audited = audited_headers_of(headers, rules.audited_headers) if rules.audited_headers else {}
        passed = headers.decoded(rules.passed_headers)
        selected = _Selected(rules.audited_headers, rules.passed_headers, audited, passed)
        self._selected = None if _TOKEN in audited or _TOKEN in passed else selected
        return selected

    def _check_surplus(self, head: Head) -> HttpResponse | None:
        """Return the rejection of a request on a connection beyond the limit; None if the request may run.

        While the limit is exceeded, the connection closes after one request, and only `ESSENTIAL_PATHS` are served.
        """
        self._is_surplus = self._context.capacity.is_exceeded
        self._is_last |= self._is_surplus
        if not self._is_surplus or head.path.removeprefix(PREFIX).decode("latin-1") in ESSENTIAL_PATHS:
            return None
        self._context.metrics.requests_shed.add()
        return envelope.rejection(Unavailable("too many open connections"))

    def _is_page(self, head: Head) -> bool:
        return head.method in _PAGE_METHODS or (self._context.has_ui and head.path.startswith(UI_PREFIX))

    # -- bodies in several pieces --

    def _begin_body(self, headers: Headers, parsed: Request | HttpResponse, data: bytes) -> None:
        """Start to collect a body, of which `data` has arrived.

        If `parsed` is a response, the head has already decided the outcome. A small body is still read, so that the
        connection stays usable. The response is sent at once if the body is large, or the client waits for "100 Continue".
        """
        if isinstance(parsed, HttpResponse) and (headers.expects_continue or headers.body_bytes > SMALL_BODY_BYTES):
            self._reject(parsed)
            return
        body = self._body = Body(headers.body_bytes)
        self._collected = Collected(parsed, self._context.request_bytes_max)
        self._state = _RECEIVING
        self.read(wants_more=True)
        if headers.expects_continue:
            self.transport.write(_CONTINUE)
        if data:
            self._take_piece(body, data)

    def _take_piece(self, body: Body, data: bytes) -> None:
        """Handle a received piece of a body; the bytes after the body wait."""
        try:
            piece = body.take(data)
        except Malformed as error:
            self._fail(400, str(error))
            return
        if self._bridge is not None:
            self._feed_bridge(piece, body)
            return
        assert self._collected is not None, "a body belongs to a request"
        rejection = self._collected.add(piece)
        if rejection is not None:
            self._reject(rejection)
            return
        # Without room, `evict` has dropped the body, and rejected the request.
        has_room = self._hold(len(self._collected.data))
        if has_room and body.is_complete:
            self._received = body.rest
            if len(self._collected.data) > LARGE_BODY_BYTES:
                # Without `_body`, and while the state is not IDLE, further bytes wait in `_received`.
                self._body = None
                self._state = _RESPONDING
                asyncio.get_running_loop().call_soon(self._serve_collected)
            else:
                self._serve_collected()
        elif self._body is not None and body.taken_bytes > LARGE_BODY_BYTES:
            self.read(wants_more=False)  # The loop would deliver 8 MiB in one iteration.
            asyncio.get_running_loop().call_soon(lambda: self.read(wants_more=True))

    def _serve_collected(self) -> None:
        """Serve a request whose body is complete. A large one is copied, checked and served in separate loop iterations."""
        if self.is_closing():
            return
        assert self._collected is not None, "a body belongs to a request"
        parsed = self._collected.parsed
        body = bytes(self._collected.data)
        # Whether the body's JSON values were already checked against their limits as they arrived.
        is_counted = self._collected.count is not None
        self._drop_body()
        if len(body) > LARGE_BODY_BYTES:
            asyncio.get_running_loop().call_soon(self._serve_large, parsed, body, is_counted)
        else:
            # `_serve` leaves the state as it is if it sends a rejection. `data_received` then takes the next request.
            self._state = _IDLE
            self._serve(parsed, body, is_counted=is_counted)

    def _serve_large(self, parsed: Request | HttpResponse, body: bytes, is_counted: bool) -> None:
        if not self.is_closing():
            self._state = _IDLE
            self._serve(parsed, body, is_counted=is_counted)
            self._advance()

    def _hold(self, length: int) -> bool:
        """Count the bytes of an unfinished message; return False if it was rejected to make room.

        All connections share one limit. Above it, `resize` calls `evict` on some of them, possibly on this one. That sets
        `_held_bytes` to 0 before `resize` returns.
        """
        before, self._held_bytes = self._held_bytes, length
        self._context.unfinished.resize(self, before, length)
        return self._held_bytes == length

    def _drop_body(self) -> None:
        """Drop a body, complete or not."""
        self._hold(0)
        self._body = self._collected = None
        self._seconds = 0

    # -- responses --

    def _serve(self, parsed: Request | HttpResponse, body: bytes, *, is_counted: bool = False) -> None:
        if not isinstance(parsed, Request):
            self._send(parsed)
            return
        try:
            if self._method != b"GET":
                take_body(parsed, body, is_counted=is_counted)
        except RequestError as error:
            self._send(envelope.rejection(error))
            return
        self._state = _RESPONDING
        self._seconds = 0
        self._request = parsed
        self._began_seconds = time.perf_counter()
        self._context.handler.handle(parsed, partial(self._respond, parsed))

    def _respond(self, request: Request, outcome: Outcome) -> None:
        if request.stream is not None and isinstance(outcome, Response) and outcome.download is not None:
            self._begin_stream(request, outcome)
            return
        if self._request is not request:  # It has timed out, or was dropped.
            return
        began_seconds, self._began_seconds = self._began_seconds, time.perf_counter()
        self._context.metrics.handle_request.observe((self._began_seconds - began_seconds) * 1e3)
        self._request = None
        self._state = _IDLE
        self._seconds = 0
        try:
            response = envelope.respond(request, outcome)
        except Exception:  # the edge of an engine's response: without one, the client would wait for ever
            log.exception("a response cannot be encoded", extra={"request_id": request.id})
            response = envelope.rejection(
                InternalError("the request was carried out, but its response cannot be encoded")
            )
        self._send(response)
        # `_advance` takes the next request, closes after the client's last one, or resumes reading. Usually none is due.
        if self._received or self._is_half_closed or not self._is_reading:
            self._advance()

    def _begin_stream(self, request: Request, response: Response) -> None:
        """Give the connection to a subscription, unless its client has left."""
        assert response.download is not None, "the caller has checked that"
        assert request.stream is not None, "and this"
        if self._request is not request or self._known is None or self.transport.is_closing():
            response.download.close()
            return
        self._request = None
        self._received = b""
        self._state = _STREAMING
        self.read(wants_more=True)
        self._streaming = Streaming(
            self.transport, response, self._known, self._head_of, is_websocket=request.stream.is_websocket
        )

    def _drop_request(self, exc: Exception | None = None) -> None:
        """Drop the current request, if any."""
        self._request = None
        if self._streaming is not None:
            self._streaming.close()
            self._streaming = None
        if self._bridge is not None:
            bridge, self._bridge = self._bridge, None
            bridge.connection_lost(exc)

    def _send(self, response: HttpResponse) -> None:
        """Send a response, and close the connection if it is the last."""
        if response.is_last or (self._skipped_certificates and self._context.rules.wants_certificates):
            self._is_last = True
        self._write_response(response)
        if self._is_last:
            self.transport.close()

    def _write_response(self, response: HttpResponse) -> None:
        if self.transport.is_closing():
            return
        head = self._head_of(response)
        body = b"" if self._method == b"HEAD" else response.body
        if self._is_last:
            head += _CLOSE
        elif self._known is not None and self._known.is_old:  # HTTP/1.0 would close the connection by default.
            head += _KEEP
        try:
            if len(body) <= LARGE_BODY_BYTES:
                self.transport.write(head + b"\r\n" + body)
            else:  # saves a copy
                self.transport.write(head + b"\r\n")
                if not self.transport.is_closing():
                    self.transport.write(body)
        except Exception:  # the edge of a connection: the caller may have responses for others
            log.exception("a response could not be written")
            self.transport.abort()

    def _head_of(self, response: HttpResponse) -> bytes:
        """Return a head that does not say whether the connection stays open."""
        context = self._context
        if self._added:
            response = structs.replace(response, headers=(*response.headers, *self._added))
        return envelope.head_bytes(response, context.date_line, context.response_headers(response.status))

    def _fail(self, status: int, text: str) -> None:
        """Reject a message that is unreadable or too slow."""
        self._reject(HttpResponse(status, envelope.errors_text(text)))

    def _reject(self, response: HttpResponse) -> None:
        """Respond to a client that may still be sending, and accept no more requests."""
        if self._bridge is not None and self._bridge.has_response_started:
            self.transport.abort()  # another response is half sent
            return
        self._is_last = True
        self._write_response(response)
        self._linger()

    def _linger(self) -> None:
        """Discard input until the client closes or falls silent, then close."""
        self._state = _LINGERING
        self._quiet_seconds = 0
        self._received = b""
        self._drop_body()
        self._drop_request()
        self.read(wants_more=True)
        if self.transport.can_write_eof():
            with suppress(OSError):  # the client may have reset the connection
                self.transport.write_eof()

    # -- the ASGI bridge --

    def _pass_to_bridge(self, head: Head) -> None:
        """Begin at once, or after the bridge was imported in a thread; received bytes wait until then."""
        self._state = _RESPONDING
        self._seconds = 0
        if isinstance(_BRIDGES.peek(_ASGI), str):  # The registry has only the name of a class that is not imported yet.
            task = asyncio.create_task(self._await_bridge(head), name="import the ASGI bridge")
            self._context.tasks.add(task)
            task.add_done_callback(self._context.tasks.discard)
        else:
            self._begin_bridge(head)

    async def _await_bridge(self, head: Head) -> None:
        await _BRIDGES.load(_ASGI)
        if self.is_closing():
            return
        try:
            self._begin_bridge(head)
        except RequestError as error:
            self._reject(envelope.rejection(error))
        except Exception:  # the edge of this task: without a response, the client would wait for ever
            log.exception("the ASGI bridge cannot start")
            self._fail(500, "internal error")

    def _begin_bridge(self, head: Head) -> None:
        """Pass a request to the application; if the body is incomplete, the connection closes after the response."""
        context = self._context
        data, self._received = self._received, b""
        body = Body(head.headers.body_bytes)
        try:
            piece = body.take(data)
        except Malformed as error:
            self._fail(400, str(error))
            return
        if not body.is_complete:
            self._is_last = True
            self.read(wants_more=True)
        has_tls = self.transport.get_extra_info("sslcontext") is not None
        rejection = self._request_headers.rejection  # of an invalid header
        caller = Caller(self._client, self._certificates, head.headers, rejection, has_tls, hold=self._hold)
        self._bridge = _BRIDGES[_ASGI](context, caller, self._bridge_done)
        self._bridge.begin(head, self, is_last=self._is_last)
        self._feed_bridge(piece, body)

    def _feed_bridge(self, piece: bytes, body: Body) -> None:
        """Pass a piece of the body to the application; the bytes after the body wait."""
        assert self._bridge is not None, "only called while the bridge serves a request"
        self._body = None if body.is_complete else body
        self._received = body.rest
        self._bridge.feed(piece, body)

    def _bridge_done(self) -> None:
        if self._bridge is None:
            return
        self._bridge = None
        self._began_seconds = time.perf_counter()
        self._state = _IDLE
        self._seconds = 0
        self._advance()

    # -- `ClientStream`: the methods that the bridge may call --

    @override
    def write(self, data: bytes) -> None:
        self.transport.write(data)

    @override
    def end(self) -> None:
        if self.is_closing():
            return
        if self._body is None:
            self.transport.close()
        else:
            self._linger()

    @override
    def is_closing(self) -> bool:
        return self._state is _LINGERING or self.transport.is_closing()

    @override
    def read(self, *, wants_more: bool) -> None:
        if wants_more is not self._is_reading and not self.transport.is_closing():
            self._is_reading = wants_more
            if wants_more:
                self.transport.resume_reading()
            else:
                self.transport.pause_reading()
