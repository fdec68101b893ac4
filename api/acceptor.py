"""Accepts connections, and handles what precedes HTTP: a PROXY protocol header, TLS, or both.

    accepted ──▶ PROXY header? ──▶ TLS? ──▶ a connection like any other

A client that speaks plain HTTP to a TLS port gets an explanation in plain HTTP. Each step before HTTP has a limit of
`HANDSHAKE_SECONDS_MAX`. From the moment it is accepted, a connection counts towards the process's limit of open connections
(`load/capacity.py`). A failed handshake is logged, unless the client has sent nothing, like a check of the port.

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
from typing import Final, cast, override

from msgspec import Struct

from conclave.api.connection import Connection
from conclave.api.listener_context import Address, ListenerContext
from conclave.api.load.capacity import Intake, Occupant
from conclave.api.protocol.proxy_headers import Networks
from conclave.api.protocol.proxy_protocol import BadProxyHeader, read_header
from conclave.api.sockets.tls_transport import TlsTransport
from conclave.telemetry.logs import ClientWarning

log = logging.getLogger(__name__)

HANDSHAKE_SECONDS_MAX: Final = 10.0
"""Time limit for each step before HTTP: the PROXY header, the first byte of TLS, the handshake."""
QUEUE_SECONDS_MAX: Final = 50.0
"""Further time for a handshake that had to wait for others."""
LINGER_SECONDS_MAX: Final = 1.0
"""How long to read from a rejected client: closing earlier would discard the response before the client has read it."""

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
    """Accepts connections until `stop`, and prepares them for HTTP.

    Args:
        sockets: listening; other processes may accept from them, too.
        tls_context: returns the TLS context for the next connection; None for plain HTTP.
        proxy: the rules for PROXY headers; None if there are none.

    Attributes:
        arrivals: the connections that have a transport, and have not reached HTTP.
    """

    def __init__(
        self,
        context: ListenerContext,
        sockets: Sequence[socket.socket],
        tls_context: Callable[[], ssl.SSLContext | None],
        proxy: ProxyRules | None,
    ) -> None:
        self.context = context
        self.tls_context = tls_context
        self.proxy = proxy
        self.arrivals: set[_Arrival] = set()
        self.warning = ClientWarning(log, "TLS handshake error")
        self._loop = asyncio.get_running_loop()
        self._opening: dict[_Arrival, asyncio.Task[None]] = {}  # accepted, but still without a transport
        # An `Intake` watches one listening socket, and calls `_accept` while there is room for another connection.
        self._intakes = [Intake(context.capacity, each, partial(self._accept, each)) for each in sockets]

    def sweep(self) -> None:
        """Enforce the time limits; called once a second."""
        for arrival in list(self.arrivals):
            arrival.sweep()

    async def stop(self) -> None:
        """Stop accepting, and close connections that have not reached HTTP."""
        while self._intakes:
            self._intakes.pop().stop()
        await asyncio.gather(*self._opening.values(), return_exceptions=True)
        for arrival in list(self.arrivals):
            arrival.abort("the listener stops")

    def _accept(self, listening: socket.socket) -> None:
        accepted, peer = listening.accept()
        # An IPv6 address has further fields after its host and port. The client of a Unix socket has neither.
        arrival = _Arrival(self, peer[:2] if isinstance(peer, tuple) else ("", 0))
        self._opening[arrival] = asyncio.Task(self._open(accepted, arrival), loop=self._loop)

    async def _open(self, accepted: socket.socket, arrival: _Arrival) -> None:
        """Give an accepted socket its asyncio transport. This never waits for the client, so `stop` can await it.

        A server from `loop.create_server` would need no task for this, but such a server cannot pause accepting.
        """
        try:
            accepted.setblocking(False)
            await self._loop.connect_accepted_socket(lambda: arrival, accepted)
        except OSError as error:
            accepted.close()
            arrival.connection_lost(error)
        finally:
            del self._opening[arrival]


class _Arrival(asyncio.Protocol, Occupant):
    """A connection that has not reached HTTP.

    Until then, it stands for its `Connection` in `Capacity.occupants`, so that it counts towards the limit of connections.

        phase               sign                  received bytes go to
        PROXY header        `_proxy` is set       `_take_header`
        first byte of TLS   none of the others    `_begin`, which chooses one of the next two phases
        rejected            `_is_rejected`        nowhere: the client has sent plain HTTP to a TLS port
        TLS handshake       `_has_begun_tls`      the `TlsTransport`, which calls `_schedule` and `_end`

    Without TLS, `_begin` hands over to the `Connection` at once.
    """

    _transport: asyncio.Transport

    def __init__(self, acceptor: Acceptor, peer: Address) -> None:
        self._acceptor = acceptor
        self._context = acceptor.context
        self._peer = peer
        self._connection = Connection(self._context)
        self._connection.set_client(peer)
        self._context.capacity.occupants[self._connection] = self
        self._proxy = acceptor.proxy  # until the header is complete
        self._received = b""  # of that header
        self._idle_since = time.perf_counter()
        self._seconds_left = HANDSHAKE_SECONDS_MAX
        self._is_rejected = False
        self._has_begun_tls = False

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._acceptor.arrivals.add(self)
        if self._proxy is None:
            self._begin(b"")
        elif self._proxy.rejects(self._peer[0]):
            self.abort("the connection does not come from an authorized proxy")

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._end(str(exc or "the connection was closed"))

    @override
    def data_received(self, data: bytes) -> None:
        if self._proxy is not None:
            self._received += data
            self._take_header(self._proxy)
        elif not self._is_rejected:
            self._begin(data)

    def sweep(self) -> None:
        self._seconds_left -= 1
        if self._seconds_left < 0:
            self.abort("the client took too long")

    @override
    def idle_since(self) -> float:
        return self._idle_since

    @override
    def abort(self, reason: str) -> None:
        if self in self._acceptor.arrivals:
            log.debug("closing a connection before HTTP", extra={"reason": reason})
            self._transport.abort()

    def _take_header(self, proxy: ProxyRules) -> None:
        try:
            header = read_header(self._received)
        except BadProxyHeader as error:
            self.abort(str(error))
            return
        if header is not None:
            if header.client is not None and proxy.trusts(self._peer[0]):
                self._peer = header.client
                self._connection.set_client(header.client)
            rest, self._received = self._received[header.length :], b""
            self._proxy = None
            self._begin(rest)

    def _begin(self, data: bytes) -> None:
        """Continue after the PROXY header, with the bytes that have arrived so far."""
        if data and self._context.update_rules is not None:
            self._context.update_rules()  # Only a worker has this callback. A handshake needs the newest certificates.
        tls_context = self._acceptor.tls_context()
        self._seconds_left = HANDSHAKE_SECONDS_MAX
        if tls_context is None:
            self._end(failure="")
            self._pass_to(self._connection, data)
        elif data[:1].isalpha():
            # An HTTP request starts with the letters of its method, and TLS never starts with a letter. Anything that is
            # neither TLS nor HTTP is left for TLS to reject.
            self._is_rejected = True
            self._seconds_left = LINGER_SECONDS_MAX
            self._acceptor.warning.log("the client sent an HTTP request to an HTTPS server", self._peer[0])
            self._transport.write(_PLAIN_HTTP)
            with contextlib.suppress(OSError):  # The client may have reset the connection.
                self._transport.write_eof()
        elif data:  # Without data, `data_received` calls this method again for the first byte.
            self._pass_to(TlsTransport(tls_context, self._connection, self._schedule, self._end), data)

    def _pass_to(self, protocol: asyncio.Protocol, data: bytes) -> None:
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        if data:
            protocol.data_received(data)

    def _schedule(self, step: Callable[[], None]) -> None:
        """Run a step of the TLS handshake, which processes one piece of received data, at once or later.

        Under load, the first step waits in a queue. That is not the client's fault, so the connection does not count as idle
        meanwhile, and gets more time.
        """
        handshakes = self._context.admission.handshakes
        if self._has_begun_tls:
            handshakes.later_steps.run(step)
            return
        self._has_begun_tls = True
        self._idle_since = math.inf  # This means "in use", so `Capacity` does not close the connection to make room.
        handshakes.begin(self, partial(self._first_step, step))
        if self._idle_since == math.inf:  # `_first_step` has not run yet, so it is queued.
            self._seconds_left += QUEUE_SECONDS_MAX

    def _first_step(self, step: Callable[[], None]) -> None:
        self._idle_since = time.perf_counter()
        step()

    def _end(self, failure: str) -> None:
        """End the phase before HTTP. An empty `failure` means success: the `Connection` takes over."""
        self._acceptor.arrivals.discard(self)
        if failure:
            log.debug("a connection failed before HTTP", extra={"reason": failure, "remote_address": self._peer[0]})
            if self._has_begun_tls:
                self._acceptor.warning.log(failure, self._peer[0])
            self._context.admission.handshakes.cancel(self)
            self._context.capacity.release(self._connection)
