"""Frames from node to node over mutual TLS 1.3: connections, reconnection, and their limits.

Each node dials every peer twice, once per channel: *control* for urgent frames (heartbeats, votes, acknowledgements),
*bulk* for large ones (entries, forwarded requests, snapshot chunks). A node sends on the connections that it has
dialed; only replies use the connection of their request. So frames on different channels have no order, and need none:
Raft tolerates loss and reordering.

The life of a connection, with the dialing side (`_Outbound`) above and the accepting side (`_Inbound`) below:

    `_dial`   ─▶ TLS handshake ─▶ `greeted`: sends HELLO ─────▶ gets WELCOME ──▶ `is_open` ─▶ `is_draining` ─▶ `closed`
    `_accept` ─▶ TLS handshake ─▶ `greeted`: waits for HELLO ─▶ sends WELCOME ─▶ `is_open` ─▶ `is_draining` ─▶ `closed`

A connection can close in any phase, and drains only if an authority is dropped. The *authority* is the cluster's own
certificate authority (`certificates.py`). An *incarnation* is the random id of a node's data directory, so a node that has
lost its directory is not taken for the member that it was.

Rules enforced here:

* Both sides need certificates of this cluster's authority, and each certificate must contain the node that uses it.
* A connection is open only after HELLO and WELCOME have confirmed the cluster, both nodes and their incarnations. A rejection
  is a typed frame, so that a removed node learns of its removal; then the connection is closed.
* If a peer dials a channel again, its earlier connection is closed: frames that a previous process left in its socket
  must not be read after those of the next process.
* When the cluster stops trusting a replaced authority, the connections that it has authenticated *drain*: they end after
  `DRAIN_SECONDS`. Before that, the dialing side opens a *successor* (`Hello.continues`), which takes over the pending
  replies. So the `Receiver` notices nothing.
* Frames that do not fit into the bounded buffers are dropped, and `send` returns False; the caller decides how to react.
* Raft's messages are written at once, because the driver has batched them. Other frames of one connection in one
  iteration of the event loop are written together: one TLS record, one system call. All frames stay in order.
* Reconnection starts after 20 ms, with growing intervals of up to one second, and with jitter.

`Transport` is the interface: `TlsTransport` for a cluster, `isolated.IsolatedTransport` for a node without peers.
"""

import asyncio
import contextlib
import logging
import resource
import socket
import ssl
import traceback
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple, Protocol, cast, override

from msgspec import Struct

from conclave.cluster.transport.certificates import (
    client_context,
    drops_authority,
    knows_issuer,
    peer_identity,
    server_context,
)
from conclave.cluster.transport.frames import (
    BULK_BYTES_MAX,
    CONTROL_BYTES_MAX,
    GREETING_BYTES_MAX,
    Channel,
    Decoder,
    Frame,
    FrameError,
    Hello,
    Messages,
    Rejected,
    Rejection,
    Welcome,
    encode,
)
from conclave.formats.backoff import backoff_seconds

log = logging.getLogger(__name__)

CONTROL_BUFFER_BYTES_MAX: Final = 1024 * 1024
BULK_BUFFER_BYTES_MAX: Final = 64 * 1024 * 1024
"""Larger than one forwarded request of the maximum size; Raft's own window holds back entries much earlier."""
_DATE_ERRORS: Final = (9, 10)  # X509_V_ERR_CERT_NOT_YET_VALID, X509_V_ERR_CERT_HAS_EXPIRED
RECONNECT_SECONDS_MIN: Final = 0.02
RECONNECT_SECONDS_MAX: Final = 1.0
HANDSHAKE_SECONDS_MAX: Final = 5.0
STALE_DIAL_SECONDS: Final = 1.0
"""The shortened time limit of a dial, once the peer has connected to this node and so is known to be running.

The dial may be waiting for the previous address of a replaced pod. A new dial resolves the host name again.
"""
SHUTDOWN_SECONDS_MAX: Final = 1.0
"""How long an orderly close may take; then the connection is aborted."""
DRAIN_SECONDS: Final = 3.0
"""How long a draining connection stays open.

Members drop an authority within about a second of each other, and the successor then needs time for its handshake.
"""
INBOUND_CONNECTIONS_MAX: Final = 256
"""Limit of the accepted connections that are authenticated. Those in their handshake have the same limit, or a lower one."""
HANDSHAKES_MIN: Final = 16
FILES_PER_HANDSHAKE: Final = 16
"""Anybody can start a handshake, so handshakes must not use up the open files of the process.

One handshake is allowed for this many files of the process's limit, but at least `HANDSHAKES_MIN`. With a limit of 1,024
files, the 65th handshake aborts the oldest one.
"""
TCP_USER_TIMEOUT_MILLISECONDS: Final = 2000
"""Data that stays unacknowledged for this long breaks a connection, so that a lost machine is noticed."""

Reply = Callable[[Frame], bool]
"""Sends a frame back on the connection of the received one; False if that is closed."""


class Local(Struct, frozen=True):
    """This node's identity on the wire."""

    cluster_id: str
    raft_id: int
    incarnation: bytes


class PeerAddress(Struct, frozen=True):
    """A peer's address, and its expected data directory."""

    host: str
    port: int
    incarnation: bytes


class Admittance(Struct, frozen=True):
    """The response to a connecting peer: welcome, or the reason of the rejection."""

    rejection: Rejection | None = None
    text: str = ""


class Receiver(Protocol):
    """Receives frames and changes of connections. Every call comes on the event loop."""

    def admit(self, raft_id: int, incarnation: bytes) -> Admittance:
        """Decide whether to accept an authenticated peer."""

    def frame_received(self, peer: int, frame: Frame, reply: Reply) -> None:
        """Handle a frame of an admitted peer; `reply` sends one back on the same connection while it is open."""

    def peer_connected(self, peer: int, channel: Channel) -> None:
        """Handle a new connection: this node can send to a peer on a channel."""

    def certificate_rejected(self, peer: int) -> None:
        """Handle a peer whose certificate has expired or is not valid yet, by this node's clock."""

    def left_behind(self, peer: int) -> None:
        """Handle a peer that has rejected this node's certificate, because this node has missed a change of the authority."""

    def peer_disconnected(self, peer: int, channel: Channel) -> None:
        """Handle a lost connection, or one that the peer's machine has rejected."""

    def peer_rejected(self, peer: int, rejection: Rejection, text: str) -> None:
        """Handle the rejection of this node by an authenticated peer."""


class Transport(Protocol):
    """The connections to the peers."""

    async def start(self, receiver: Receiver) -> None:
        """Start to accept and to dial."""

    def set_peers(self, peers: Mapping[int, PeerAddress]) -> None:
        """Set the peers to connect to."""

    def send(self, peer: int, channel: Channel, frame: Frame) -> bool:
        """Send a frame; return False if it was dropped because of a missing connection or a full buffer."""

    def is_connected(self, peer: int, channel: Channel) -> bool:
        """Tell whether frames can be sent to a peer."""

    def reject(self, peer: int, rejection: Rejection, text: str) -> None:
        """Tell a connected peer that this node no longer talks to it, and close its connections."""

    def renew(self, *, certificate_pem: bytes, private_key_pem: bytes, authority_pem: bytes) -> None:
        """Use this certificate and only these authorities for all new connections."""

    def is_draining(self) -> bool:
        """Tell whether a connection is left that a dropped authority may have authenticated."""

    async def close(self) -> None:
        """Close all connections; written data is sent if possible."""


# -- one connection --


class _Connection(asyncio.Protocol):
    """The common part of both sides: frames in, frames out, and a limit for waiting data."""

    owner: TlsTransport
    cluster_id: str  # from the peer's certificate, after the TLS handshake

    def __init__(self, connections: set[_Connection]) -> None:
        self.connections = connections  # the live ones of this node
        self.closed: asyncio.Future[bool] = asyncio.get_running_loop().create_future()  # whether it was ever open
        self.transport: asyncio.Transport | None = None
        # Only small frames are accepted until `open` raises the limit.
        self.decoder = Decoder(GREETING_BYTES_MAX)
        self.peer = 0  # the Raft id in the peer's certificate; 0 until the TLS handshake has ended
        self.channel = Channel.CONTROL
        self.is_open = False  # after HELLO and WELCOME
        self.is_draining = False
        self.deadline: asyncio.TimerHandle | None = None  # for HELLO or WELCOME; set by `greeted`
        self.certificate_der = b""  # of the peer
        self.outgoing: list[bytes] = []  # written at the end of this event loop iteration
        self.outgoing_bytes = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.connections.add(self)
        configure_socket(self.transport)
        tls = self.transport.get_extra_info("ssl_object")
        self.certificate_der = tls.getpeercert(binary_form=True)
        if not self.owner.still_trusts(tls.context, self.certificate_der):
            self.abort()
            return
        try:
            self.cluster_id, self.peer = peer_identity(tls)
        except ValueError as error:
            self.reject(Rejection.MALFORMED, str(error))
            return
        self.greeted()

    def greeted(self) -> None:
        """Handle the end of the TLS handshake."""
        raise NotImplementedError

    def frame(self, frame: Frame) -> None:
        """Handle the next frame."""
        raise NotImplementedError

    def data_received(self, data: bytes) -> None:
        self.decoder.feed(data)
        try:
            while (frame := self.decoder.next()) is not None:
                if self.transport is None or self.transport.is_closing():
                    return
                self.frame(frame)
        except FrameError as error:
            log.warning("closed a connection", extra={"peer": self.peer, "reason": str(error)})
            self.reject(Rejection.MALFORMED, str(error))

    def open(self, channel: Channel) -> None:
        """Mark the connection as open."""
        self.channel = channel
        self.is_open = True
        self.decoder.limit_bytes = CONTROL_BYTES_MAX if channel is Channel.CONTROL else BULK_BYTES_MAX

    def send(self, frame: Frame) -> bool:
        """Write a frame if the buffer has space for it."""
        if self.transport is None or self.transport.is_closing():
            return False
        limit = CONTROL_BUFFER_BYTES_MAX if self.channel is Channel.CONTROL else BULK_BUFFER_BYTES_MAX
        if self.transport.get_write_buffer_size() + self.outgoing_bytes > limit:
            return False
        encoded = encode(frame)
        self.outgoing.append(encoded)
        self.outgoing_bytes += len(encoded)
        if isinstance(frame, Messages):
            self.flush()
        elif len(self.outgoing) == 1:  # The first waiting frame schedules the flush for all.
            asyncio.get_running_loop().call_soon(self.flush)
        return True

    def flush(self) -> None:
        """Write the waiting frames."""
        outgoing, self.outgoing, self.outgoing_bytes = self.outgoing, [], 0
        if outgoing and self.transport is not None and not self.transport.is_closing():
            self.transport.write(outgoing[0] if len(outgoing) == 1 else b"".join(outgoing))

    def close(self) -> None:
        """Close after all written data has been sent."""
        self.flush()
        if self.transport is not None:
            self.transport.close()

    def abort(self) -> None:
        """Close at once."""
        transport, self.transport = self.transport, None
        if transport is not None:
            transport.abort()

    def reject(self, rejection: Rejection, text: str) -> None:
        """Send the reason, and close."""
        self.send(Rejected(rejection, text))
        self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self.connections.discard(self)
        if not self.closed.done():
            self.closed.set_result(self.is_open)
        self.is_open = False
        self.transport = None
        if self.deadline is not None:
            self.deadline.cancel()


def configure_socket(transport: asyncio.Transport) -> None:
    """Send small frames at once, and detect lost peers."""
    plain = transport.get_extra_info("socket")
    if plain is None or plain.family not in {socket.AF_INET, socket.AF_INET6}:
        return
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, TCP_USER_TIMEOUT_MILLISECONDS)


class _Inbound(_Connection):
    """A connection that a peer has dialed: this node only replies on it."""

    def __init__(self, owner: TlsTransport) -> None:
        super().__init__(owner.connections)
        self.owner = owner
        self.successor: _Inbound | None = None

    def reply(self, frame: Frame) -> bool:
        """Send a frame here, or on the connection that has taken over."""
        return self.send(frame) if self.successor is None else self.successor.reply(frame)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        if len(self.owner.inbound) >= INBOUND_CONNECTIONS_MAX:
            transport.close()
            return
        self.owner.inbound.add(self)
        super().connection_made(transport)

    def greeted(self) -> None:
        self.deadline = asyncio.get_running_loop().call_later(HANDSHAKE_SECONDS_MAX, self._expire)

    def _expire(self) -> None:
        if not self.is_open:
            self.reject(Rejection.MALFORMED, "no HELLO in time")

    def frame(self, frame: Frame) -> None:
        if self.is_open:
            self.owner.receiver.frame_received(self.peer, frame, self.reply)
            return
        if not isinstance(frame, Hello):
            raise FrameError("the first frame must be HELLO")
        admittance = self.judge(frame)
        if admittance.rejection is not None:
            log.info("rejected a peer", extra={"peer": self.peer, "reason": admittance.text})
            self.reject(admittance.rejection, admittance.text)
            return
        assert self.deadline is not None, "frames are read only after `greeted`"
        self.deadline.cancel()
        self.owner.supersede(self, frame)
        self.open(frame.channel)
        self.owner.is_there(self.peer)
        self.send(Welcome(self.owner.local.raft_id, self.owner.local.incarnation))

    def judge(self, hello: Hello) -> Admittance:
        """Compare a peer's HELLO with its certificate and with this node's identity."""
        local = self.owner.local
        if hello.cluster_id != local.cluster_id or self.cluster_id != local.cluster_id:
            return Admittance(Rejection.WRONG_CLUSTER, "this node belongs to another cluster")
        if hello.source != self.peer:
            return Admittance(Rejection.WRONG_NODE, "the certificate contains another node than the HELLO")
        if hello.to != local.raft_id:
            return Admittance(Rejection.WRONG_NODE, "another node is expected at this address")
        return self.owner.receiver.admit(self.peer, hello.incarnation)

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.owner.inbound.discard(self)
        for earlier in [each for each in self.owner.inbound if each.successor is self]:
            earlier.close()  # Its dialer must learn that replies may be lost.


class _Outbound(_Connection):
    """A connection that this node has dialed: it sends here, and receives replies."""

    def __init__(
        self, owner: TlsTransport, to: int, channel: Channel, incarnation: bytes, *, continues: bool = False
    ) -> None:
        super().__init__(owner.connections)
        self.owner = owner
        self.expected = to  # the Raft id that was dialed; `peer` is the one that has responded
        self.channel = channel
        self.incarnation = incarnation  # which the peer must have
        self.continues = continues  # whether this is the successor of a draining connection
        self.has_response = False  # whether any frame has arrived
        self.changed = asyncio.Event()  # wakes `wait_until`

    async def wait_until(self, condition: Callable[[], bool]) -> bool:
        """Wait for a condition on `is_open` or `is_draining`; return False if the connection has ended."""
        while not self.closed.done() and not condition():
            self.changed.clear()
            await self.changed.wait()
        return not self.closed.done()

    def greeted(self) -> None:
        local = self.owner.local
        if self.cluster_id != local.cluster_id or self.peer != self.expected:
            log.warning("another node responds at a peer's address", extra={"peer": self.expected})
            self.reject(Rejection.WRONG_NODE, "another node is expected at this address")
            return
        self.send(
            Hello(local.cluster_id, local.raft_id, self.expected, self.channel, local.incarnation, self.continues)
        )
        # If a peer vanished at this point, no data would be unacknowledged, so the kernel would not notice.
        self.deadline = asyncio.get_running_loop().call_later(HANDSHAKE_SECONDS_MAX, self._expire)

    def _expire(self) -> None:
        if not self.is_open:
            log.info("a peer sent no WELCOME in time", extra={"peer": self.expected})
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.changed.set()

    def frame(self, frame: Frame) -> None:
        self.has_response = True
        if isinstance(frame, Rejected):
            self.owner.receiver.peer_rejected(self.peer, frame.code, frame.text)
            self.close()
        elif self.is_open:
            self.owner.receiver.frame_received(self.peer, frame, self.send)
        elif isinstance(frame, Welcome):
            if frame.source != self.expected or frame.incarnation != self.incarnation:
                raise FrameError("the peer's data directory is not the one that joined")
            self.open(self.channel)
            self.changed.set()
            if not self.continues:  # `_dial` puts a successor in place, without telling the `Receiver`.
                self.owner.opened(self)
        else:
            raise FrameError("the first frame must be WELCOME")


# -- all connections of one node --


class _Attempt(NamedTuple):
    """A running dial whose time limit `is_there` may shorten."""

    peer: int
    began_at: float  # by the event loop's clock


class TlsTransport(Transport):
    """A `Transport` over sockets.

    Args:
        local: this node's identity.
        listener: a bound, listening socket; closed with the transport.
        server, client: TLS contexts of the two sides.
        random: 0.0 to 1.0, for the jitter of reconnecting.
    """

    def __init__(
        self,
        local: Local,
        listener: socket.socket,
        *,
        server: ssl.SSLContext,
        client: ssl.SSLContext,
        random: Callable[[], float],
    ) -> None:
        self.local = local
        self.inbound: set[_Inbound] = set()
        self.connections: set[_Connection] = set()
        self._listener = listener
        self._server_context = server
        self._client_context = client
        self._random = random
        self._receiver: Receiver | None = None
        self._accepting: asyncio.Task[None] | None = None
        # A *greeting* is an accepted connection during its TLS handshake, so before `greeted` and HELLO. The oldest is first.
        self._greeting: dict[asyncio.Task[None], socket.socket] = {}
        self._peers: dict[int, PeerAddress] = {}
        self._dialers: dict[tuple[int, Channel], asyncio.Task[None]] = {}
        self._awake: dict[tuple[int, Channel], asyncio.Event] = {}  # each ends the pause of a dialer; see `_dial`
        self._attempts: dict[asyncio.Timeout, _Attempt] = {}
        self._open: dict[tuple[int, Channel], _Outbound] = {}  # the connections that `send` uses

    @property
    def receiver(self) -> Receiver:
        """The handler of frames and connections."""
        assert self._receiver is not None, "start() comes first"
        return self._receiver

    @override
    async def start(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._listener.setblocking(False)
        self._accepting = asyncio.get_running_loop().create_task(self._accept(), name="accept")

    @override
    def set_peers(self, peers: Mapping[int, PeerAddress]) -> None:
        for peer, channel in list(self._dialers):
            if self._peers.get(peer) != peers.get(peer):
                self._dialers.pop((peer, channel)).cancel()
                self._awake.pop((peer, channel), None)
        self._peers = dict(peers)
        loop = asyncio.get_running_loop()
        for peer, address in self._peers.items():
            for channel in Channel:
                if (peer, channel) not in self._dialers:
                    self._dialers[peer, channel] = loop.create_task(self._dial(peer, channel, address), name="dial")

    @override
    def send(self, peer: int, channel: Channel, frame: Frame) -> bool:
        connection = self._open.get((peer, channel))
        return connection is not None and connection.send(frame)

    @override
    def is_connected(self, peer: int, channel: Channel) -> bool:
        return (peer, channel) in self._open

    @override
    def reject(self, peer: int, rejection: Rejection, text: str) -> None:
        for connection in [connection for connection in self.inbound if connection.peer == peer]:
            connection.reject(rejection, text)

    @override
    def renew(self, *, certificate_pem: bytes, private_key_pem: bytes, authority_pem: bytes) -> None:
        # This needs new contexts: an `SSLContext` can forget neither an authority nor its session tickets.
        pems = {"certificate_pem": certificate_pem, "private_key_pem": private_key_pem, "authority_pem": authority_pem}
        before = self._server_context
        self._server_context, self._client_context = server_context(**pems), client_context(**pems)
        if drops_authority(before, self._server_context):
            self._drain()

    def _drain(self) -> None:
        # Every dialed connection drains, because this node may have presented its old certificate on it. An accepted one
        # drains only if the peer's certificate is from a dropped authority.
        for connection in list(self.connections):
            if isinstance(connection, _Outbound):
                connection.changed.set()  # wakes `_successor_of`, which runs after `is_draining` is set below
            elif knows_issuer(self._server_context, connection.certificate_der):
                continue
            connection.is_draining = True
            asyncio.get_running_loop().call_later(DRAIN_SECONDS if connection.is_open else 0, connection.abort)

    @override
    def is_draining(self) -> bool:
        return any(connection.is_draining for connection in self.connections)

    def still_trusts(self, context: ssl.SSLContext, certificate_der: bytes) -> bool:
        """Tell whether a handshake counts; it may have begun before `renew`."""
        is_current = context in (self._server_context, self._client_context)
        return is_current or knows_issuer(self._server_context, certificate_der)

    def is_there(self, peer: int) -> None:
        """Handle a connection from a peer: it is running, so dial it without further delay."""
        for channel in Channel:
            if (peer, channel) in self._awake:
                self._awake[peer, channel].set()
        for timeout, attempt in self._attempts.items():
            if attempt.peer == peer and not timeout.expired():
                timeout.reschedule(attempt.began_at + STALE_DIAL_SECONDS)

    def supersede(self, new: _Inbound, hello: Hello) -> None:
        """Handle the peer's earlier connections on the channel of a new one.

        If the new one is a successor, it takes over their replies. Otherwise they are closed, because their unread frames
        may come from an earlier process of the peer.
        """
        earlier = [
            each for each in self.inbound if each.is_open and each.peer == new.peer and each.channel == hello.channel
        ]
        for connection in earlier:
            if hello.continues:
                connection.successor = new
            else:
                connection.close()

    def opened(self, connection: _Outbound) -> None:
        """Handle an opened connection that this node has dialed."""
        self._open[connection.expected, connection.channel] = connection
        self.receiver.peer_connected(connection.expected, connection.channel)

    @override
    async def close(self) -> None:
        dialers = list(self._dialers.values())
        self._dialers.clear()
        for task in dialers:
            task.cancel()
        await asyncio.gather(*dialers, return_exceptions=True)
        if self._accepting is not None:
            self._accepting.cancel()
            await asyncio.gather(self._accepting, return_exceptions=True)
        self._listener.close()
        await self._end_greetings()
        await self._close_connections()

    async def _accept(self) -> None:
        """Accept connections; no handshake delays the next one."""
        loop = asyncio.get_running_loop()
        while True:
            try:
                accepted = await _next_connection(self._listener)
            except OSError as error:  # out of file descriptors, or the client is gone already
                log.warning("cannot take a connection", extra={"reason": str(error)})
                await asyncio.sleep(0 if isinstance(error, ConnectionError) else RECONNECT_SECONDS_MAX)
                continue
            accepted.setblocking(False)
            greeting = loop.create_task(self._greet(accepted), name="greet")
            self._greeting[greeting] = accepted
            greeting.add_done_callback(self._greeting.pop)
            await self._limit_greetings()

    async def _limit_greetings(self) -> None:
        files_max, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        count_max = min(max(files_max // FILES_PER_HANDSHAKE, HANDSHAKES_MIN), INBOUND_CONNECTIONS_MAX)
        while len(self._greeting) > count_max:
            oldest, accepted = next(iter(self._greeting.items()))
            with contextlib.suppress(OSError):
                accepted.shutdown(socket.SHUT_RDWR)
            await asyncio.wait([oldest])  # Its handshake fails, and the end of the task removes it from `_greeting`.

    async def _greet(self, accepted: socket.socket) -> None:
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: _Inbound(self),
                accepted,
                ssl=self._server_context,
                ssl_handshake_timeout=HANDSHAKE_SECONDS_MAX,
                ssl_shutdown_timeout=SHUTDOWN_SECONDS_MAX,
            )
        except (OSError, ssl.SSLError) as error:
            log.debug("a connection failed", extra={"reason": str(error)})

    async def _end_greetings(self) -> None:
        """Abort all handshakes, and wait for their end."""
        for accepted in self._greeting.values():
            with contextlib.suppress(OSError):
                accepted.shutdown(socket.SHUT_RDWR)
        if self._greeting:
            await asyncio.wait(list(self._greeting), timeout=SHUTDOWN_SECONDS_MAX)

    async def _close_connections(self) -> None:
        """Wait for the end of every connection; one that outlives the event loop ends with an error."""
        connections = list(self.connections)
        for connection in connections:
            connection.close()
        if not await _all_closed(connections):
            for connection in connections:
                connection.abort()
            await _all_closed(connections)

    async def _dial(self, peer: int, channel: Channel, address: PeerAddress) -> None:
        """Keep one connection to a peer open while this task runs.

        When the peer connects to this node, `is_there` sets `awake`, which ends the pause between two dials. If
        `may_shorten` is set, it also limits a running dial to `STALE_DIAL_SECONDS`.
        """
        failures = 1  # for the backoff, in which 1 means the shortest pause
        may_shorten = True
        awake = self._awake[peer, channel] = asyncio.Event()
        while True:
            connection: _Outbound | None = None
            was_open = False
            awake.clear()
            try:
                connection = await self._connect(peer, channel, address, may_shorten=may_shorten)
                while successor := await self._successor_of(connection, address):
                    connection = self._open[peer, channel] = successor
                # `closed` is shielded, because `_close_connections` still waits for it after this task is cancelled.
                was_open = await asyncio.shield(connection.closed)
                if self._is_left_behind(connection):
                    self.receiver.left_behind(peer)
            except (OSError, ssl.SSLError, asyncio.IncompleteReadError, ValueError) as error:
                # ValueError: an invalid host name; there is no point in retrying sooner.
                self._report_failed_dial(peer, channel, error)
            finally:
                self._forget(connection, peer, channel)
            failures = 1 if was_open else failures + 1
            if connection is not None:
                awake.clear()  # signs of life from before the end of the connection no longer count
            # the dial              | the peer has connected meanwhile | pause        | time limit of the next dial
            # connected, then ended | yes or no                        | with backoff | may be shortened
            # failed                | no                               | with backoff | may be shortened
            # failed                | yes, so `awake` is still set     | the shortest | full
            #
            # In the last case, the shortened limit may have caused the failure, on a network that is just slow.
            may_shorten = not awake.is_set()
            await self._pause_before_dial(failures, awake)

    def _report_failed_dial(self, peer: int, channel: Channel, error: Exception) -> None:
        log.debug("cannot connect", extra={"peer": peer, "reason": str(error)})
        # A refusal suggests that the peer's process has ended. So it counts as a lost connection, although none was open.
        if isinstance(error, ConnectionRefusedError):
            self.receiver.peer_disconnected(peer, channel)
        elif isinstance(error, ssl.SSLCertVerificationError) and error.verify_code in _DATE_ERRORS:
            self.receiver.certificate_rejected(peer)

    async def _pause_before_dial(self, failures: int, awake: asyncio.Event) -> None:
        """Wait for the shortest pause, and then for a random part of the backoff, or until `awake` is set."""
        pause = backoff_seconds(failures, RECONNECT_SECONDS_MIN, RECONNECT_SECONDS_MAX, jitter=0)
        await asyncio.sleep(RECONNECT_SECONDS_MIN)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(pause * self._random()):
                await awake.wait()

    async def _successor_of(self, old: _Outbound, address: PeerAddress) -> _Outbound | None:
        """Return an open connection that takes over when this one drains; None if it ends without one."""
        if not await old.wait_until(lambda: old.is_open and old.is_draining):
            return None
        try:
            new = await self._connect(old.expected, old.channel, address, may_shorten=False, continues=True)
        except OSError:
            return None
        with contextlib.ExitStack() as failure:  # closes `new` unless it is returned, also on a cancellation
            failure.callback(new.close)
            if not await new.wait_until(lambda: new.is_open) or not old.is_open:
                return None
            failure.pop_all()
        return new

    def _is_left_behind(self, ended: _Outbound) -> bool:
        """Tell whether a connection has ended because this node has missed the replacement of the authority.

        In TLS 1.3, the server verifies last. So a dial with a rejected certificate succeeds, and then ends without any frame.
        The second sign is that no authority of this node has signed the peer's certificate directly: it was accepted only
        through a link to a newer authority (`certificates.py`).
        """
        if ended.has_response or ended.is_draining or ended.peer != ended.expected:
            return False
        return not knows_issuer(self._client_context, ended.certificate_der)

    async def _connect(
        self, peer: int, channel: Channel, address: PeerAddress, *, may_shorten: bool, continues: bool = False
    ) -> _Outbound:
        loop = asyncio.get_running_loop()
        # The kernel retries an unresponsive address for minutes, at growing intervals.
        async with asyncio.timeout(HANDSHAKE_SECONDS_MAX) as timeout:
            if may_shorten:
                self._attempts[timeout] = _Attempt(peer, loop.time())
            try:
                _, connection = await loop.create_connection(
                    lambda: _Outbound(self, peer, channel, address.incarnation, continues=continues),
                    address.host,
                    address.port,
                    ssl=self._client_context,
                    ssl_handshake_timeout=HANDSHAKE_SECONDS_MAX,
                    ssl_shutdown_timeout=SHUTDOWN_SECONDS_MAX,
                )
            finally:
                self._attempts.pop(timeout, None)
        return connection

    def _forget(self, connection: _Outbound | None, peer: int, channel: Channel) -> None:
        if connection is None:
            return
        connection.close()
        if self._open.get((peer, channel)) is connection:
            del self._open[peer, channel]
            self.receiver.peer_disconnected(peer, channel)


async def _next_connection(listener: socket.socket) -> socket.socket:
    """Accept a connection. `loop.sock_accept` would leave it open if it were cancelled just as the connection arrives."""
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(listener, readable.set)
    try:
        while True:
            await readable.wait()
            readable.clear()
            with contextlib.suppress(BlockingIOError):
                return listener.accept()[0]
    finally:
        loop.remove_reader(listener)


async def _all_closed(connections: Iterable[_Connection]) -> bool:
    """Wait for a limited time until connections are closed; tell whether they are."""
    closed = [connection.closed for connection in connections]
    if closed:
        await asyncio.wait(closed, timeout=SHUTDOWN_SECONDS_MAX)
    return all(each.done() for each in closed)


def listen(address: tuple[str, int]) -> socket.socket:
    """Return a socket that listens at an address; port 0 selects a free one.

    Args:
        address: host and port; "" and "::" mean every interface, for IPv4 and IPv6 if this machine has both.

    Raises:
        OSError: the address is not available.
    """
    host, port = address
    if host in ("", "::"):
        host = "::" if socket.has_dualstack_ipv6() else ""
    listener = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if host == "::":
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)  # the machine's default may be 1
        listener.bind((host, port))
        listener.listen(128)
        listener.setblocking(False)
    except OSError:
        listener.close()
        raise
    return listener


def report_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an error of the event loop, unless it is the failed handshake of a dial that was cancelled.

    uvloop abandons the future of the handshake if the dial is cancelled just as the TCP connection is made.
    """
    error = context.get("exception")
    if "future" in context and isinstance(error, OSError):
        frames = [frame.f_code.co_filename for frame, _ in traceback.walk_tb(error.__traceback__)]
        if frames and all(name == "uvloop/sslproto.pyx" for name in frames):
            return
    loop.default_exception_handler(context)
