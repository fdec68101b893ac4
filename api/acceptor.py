"""Accepts connections, and handles what precedes HTTP: a PROXY protocol header, TLS, or both.

    accepted ──▶ PROXY header? ──▶ TLS? ──▶ a connection like any other

The first bytes are read without removing them from the socket, so that TLS gets the complete handshake. A client that speaks
plain HTTP to a TLS port gets an explanation in plain HTTP. Each step before HTTP has a limit of
`HANDSHAKE_SECONDS_MAX`. Connections count towards the limit from the start (`load/capacity.py`).

A new TLS context applies to new connections; open connections keep theirs.
"""

import asyncio
import contextlib
import logging
import math
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec import Struct
from typing_extensions import override

from conclave.api.connection import Connection
from conclave.api.listener_context import Address, ListenerContext
from conclave.api.load.admission import Handshakes
from conclave.api.load.capacity import Intake, Occupant
from conclave.api.moving import MovableConnection, NewConnection
from conclave.api.protocol.proxy_headers import Networks
from conclave.api.protocol.proxy_protocol import HEADER_BYTES_MAX, BadProxyHeader, read_header
from conclave.api.sockets.tls import ticket_count
from conclave.api.sockets.tls_transport import TlsTransport
from conclave.sdk.errors import forget_frames

log = logging.getLogger(__name__)

HANDSHAKE_SECONDS_MAX: Final = 10.0
"""Time limit for each step before HTTP: the PROXY header, the first byte of TLS, the handshake."""
QUEUE_SECONDS_MAX: Final = 50.0
"""Further time for a handshake that had to wait for others."""
LINGER_SECONDS_MAX: Final = 1.0
"""How long to read from a rejected client: closing earlier would discard the response before the client has read it."""

_HELLO_BYTES_MAX: Final = 4096
_PLAIN_HTTP_BODY: Final = b'{"errors":["Client sent an HTTP request to an HTTPS server."]}\n'
_PLAIN_HTTP: Final = (
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\ncontent-length: %d\r\nconnection: close\r\n\r\n%b"
    % (len(_PLAIN_HTTP_BODY), _PLAIN_HTTP_BODY)
)


class ProxyRules(Struct, frozen=True):
    """Which connections start with a header of the PROXY protocol.

    Attributes:
        behavior: `use_always`, `allow_authorized` or `deny_unauthorized`, as in Vault.
        authorized: the proxies' addresses.
    """

    behavior: str
    authorized: Networks

    def trusts(self, address: str) -> bool:
        """Tell whether to trust a header from this address."""
        return self.behavior == "use_always" or self.authorized.holds(address)

    def rejects(self, address: str) -> bool:
        """Tell whether to close connections from this address."""
        return self.behavior == "deny_unauthorized" and not self.authorized.holds(address)


class Acceptor:
    """Accepts the connections of some sockets, and prepares them for HTTP.

    Args:
        sockets: bound, not yet listening.
        tls_context: returns the TLS context for the next connection; None for plain HTTP.
        proxy: the rules for PROXY headers; None if there are none.

    Attributes:
        expected: the number of clients that a worker has told to connect again; this process keeps that many.
    """

    def __init__(
        self,
        context: ListenerContext,
        sockets: Sequence[socket.socket],
        tls_context: Callable[[], ssl.SSLContext | None],
        proxy: ProxyRules | None,
    ) -> None:
        self.expected = 0
        self._context = context
        self._sockets = sockets
        self._tls_context = tls_context
        self._proxy = proxy
        self._intakes: list[Intake] = []
        self._handshakes: dict[asyncio.Task[None], _Arrival] = {}

    def start(self, backlog: int) -> None:
        for each in self._sockets:
            each.listen(backlog)
            self._intakes.append(Intake(self._context.capacity, each, partial(self._accept, each)))

    async def stop(self) -> None:
        """Stop accepting, and close connections that have not reached HTTP."""
        for intake in self._intakes:
            intake.stop()
        await asyncio.sleep(0)  # A task that has not started would not close its socket.
        for task, arrival in self._handshakes.items():
            if not arrival.is_opening:  # uvloop would close that transport without telling its connection.
                task.cancel()
        await asyncio.gather(*self._handshakes, return_exceptions=True)

    def _accept(self, listening: socket.socket) -> None:
        accepted, address = listening.accept()
        context = self._context
        if context.passage is None or context.hand_over is None:
            self._prepare(accepted, address, Connection(context))
        elif self._is_plain:
            self._prepare(accepted, address, NewConnection(context, context.passage))
        elif self.expected:
            self.expected -= 1
            self.adopt(accepted, address)
        elif context.hand_over(accepted.fileno(), None):
            accepted.close()
        else:
            self._prepare(accepted, address, Connection(context))

    @property
    def _is_plain(self) -> bool:
        return self._proxy is None and self._tls_context() is None

    @property
    def is_idle(self) -> bool:
        """Whether no connection is in a handshake."""
        return self._is_plain or not self._handshakes

    def adopt(self, accepted: socket.socket, peer: object) -> None:
        """Prepare a connection with this peer name that another process has passed on; it may move again."""
        context = self._context
        assert context.passage is not None, "there is another process"
        self._prepare(accepted, peer, MovableConnection(context, context.passage, is_plain=self._is_plain))

    def _prepare(self, accepted: socket.socket, peer: object, connection: Connection) -> None:
        accepted.setblocking(False)
        address = (str(peer[0]), int(peer[1])) if isinstance(peer, tuple) else ("", 0)
        arrival = self._context.capacity.occupants[connection] = _Arrival(accepted, self._context.admission.handshakes)
        task = asyncio.create_task(self._begin(arrival, address, connection), name="begin")
        self._handshakes[task] = arrival
        task.add_done_callback(self._handshakes.pop)

    async def _begin(self, arrival: "_Arrival", address: Address, connection: Connection) -> None:
        """Prepare one connection for HTTP, or close it."""
        accepted, is_passed_on = arrival.socket, False
        try:
            connection.set_client(await self._client(accepted, address))
            hello = b"" if self._tls_context() is None else await _peek_hello(accepted)
            is_passed_on = not hello[:1].isalpha()  # Anything that is neither TLS nor HTTP is left for TLS to reject.
            await (self._open(arrival, connection, hello) if is_passed_on else _reject_plain_http(accepted))
        except (OSError, TimeoutError, BadProxyHeader) as error:  # ssl.SSLError is an OSError
            log.debug("a connection failed before HTTP", extra={"reason": str(error) or type(error).__name__})
            forget_frames(error)
        finally:
            if connection not in self._context.connections:
                self._context.capacity.occupants.pop(connection, None)
            if not is_passed_on:
                accepted.close()

    async def _client(self, accepted: socket.socket, address: Address) -> Address:
        """Return the client's address, after removing the PROXY header.

        Raises:
            BadProxyHeader: the header is malformed, or its sender is not authorized.
        """
        if self._proxy is None:
            return address
        if self._proxy.rejects(address[0]):
            raise BadProxyHeader("the connection does not come from an authorized proxy")
        async with asyncio.timeout(HANDSHAKE_SECONDS_MAX):
            named = await _take_proxy_header(accepted)
        return named if named is not None and self._proxy.trusts(address[0]) else address

    async def _open(self, arrival: "_Arrival", connection: Connection, hello: bytes) -> None:
        """Give the socket to the event loop, which closes it in any case."""
        loop, tls_context = asyncio.get_running_loop(), self._tls_context()
        if tls_context is None:
            arrival.is_opening = True
            await loop.connect_accepted_socket(lambda: connection, arrival.socket)
        else:
            tls_context.num_tickets = ticket_count(hello)  # The session copies it before the first wait.
            await arrival.shake_hands(tls_context, connection)


class _Arrival(Occupant):
    """A connection that has not reached HTTP."""

    def __init__(self, accepted: socket.socket, handshakes: Handshakes) -> None:
        self.socket = accepted
        self.is_opening = False  # as plain HTTP, which waits for nothing
        self._handshakes = handshakes
        self._idle_since = time.perf_counter()
        self._has_begun = self._is_delayed = False

    async def shake_hands(self, context: ssl.SSLContext, connection: Connection) -> None:
        """Complete TLS, or close the connection and raise `ConnectionError`."""
        tls = TlsTransport(context, connection, self._schedule)
        await asyncio.get_running_loop().connect_accepted_socket(lambda: tls, self.socket)
        try:
            await asyncio.wait([tls.handshake], timeout=HANDSHAKE_SECONDS_MAX)
            if not tls.handshake.done() and self._is_delayed:
                await asyncio.wait([tls.handshake], timeout=QUEUE_SECONDS_MAX)
        finally:
            self._handshakes.cancel(self)
            if not tls.handshake.done():
                tls.abort()
        if failure := await tls.handshake:
            raise ConnectionError(failure)

    def _schedule(self, step: Callable[[], None]) -> None:
        if self._has_begun:
            self._handshakes.later_steps.run(step)
        else:
            self._has_begun, self._idle_since = True, math.inf
            self._handshakes.begin(self, partial(self._first_step, step))
            self._is_delayed = self._idle_since == math.inf

    def _first_step(self, step: Callable[[], None]) -> None:
        self._idle_since = time.perf_counter()
        step()

    @override
    def idle_since(self) -> float:
        return self._idle_since

    @override
    def abort(self, reason: str) -> None:
        with contextlib.suppress(OSError):  # the client may have left
            self.socket.shutdown(socket.SHUT_RDWR)


async def _take_proxy_header(accepted: socket.socket) -> Address | None:
    """Read a PROXY header, if there is one, and nothing after it; return the client address in it."""
    taken = b""
    while True:
        seen = await _peek(accepted, HEADER_BYTES_MAX)
        header = read_header(taken + seen) if seen else None
        if header is not None and header.length < len(taken):
            raise BadProxyHeader("the connection starts like a PROXY header, but is none")
        if not seen:
            raise BadProxyHeader("the connection was closed in the middle of its PROXY header")
        accepted.recv(len(seen) if header is None else header.length - len(taken))
        if header is not None:
            return header.client
        taken += seen


async def _peek_hello(accepted: socket.socket) -> bytes:
    """Return the first bytes that a client sends to a TLS port."""
    async with asyncio.timeout(HANDSHAKE_SECONDS_MAX):
        first = await _peek(accepted, _HELLO_BYTES_MAX)
    if not first:
        raise ConnectionResetError("the client closed the connection before TLS")
    return first


async def _reject_plain_http(accepted: socket.socket) -> None:
    """Explain the mistake, and give the client time to read it."""
    loop = asyncio.get_running_loop()
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(LINGER_SECONDS_MAX):
            await loop.sock_sendall(accepted, _PLAIN_HTTP)
            accepted.shutdown(socket.SHUT_WR)
            while await loop.sock_recv(accepted, HEADER_BYTES_MAX):
                pass


async def _peek(accepted: socket.socket, bytes_max: int) -> bytes:
    """Wait for bytes, and return them without removing them; empty at the end of the connection."""
    while True:
        try:
            return accepted.recv(bytes_max, socket.MSG_PEEK)
        except BlockingIOError:
            await _readable(accepted)


async def _readable(accepted: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    arrived: asyncio.Future[None] = loop.create_future()

    def arrive() -> None:
        if not arrived.done():
            arrived.set_result(None)

    loop.add_reader(accepted, arrive)
    try:
        await arrived
    finally:
        loop.remove_reader(accepted)
