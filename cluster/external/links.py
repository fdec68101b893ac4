"""The connections among the nodes on an external store: forwarded requests, read indexes, and the leader's batches.

The frames carry secrets that only TLS protects, so access to the store must not suffice to connect. A node issues its own
certificate with the key of the cluster's CA, the *authority*, and that key is behind the barrier. So a node has connections
only from its first unsealing on.

The *roster* (`roster.py`) lists the running nodes. Each peer has two connections: `Channel.CONTROL` for read indexes and
*announcements*, in which a node describes itself, and `Channel.BULK` for requests and batches. A peer is *outdated* if it has
announced a protocol below `PROTOCOL_MIN`. It then gets no requests or batches, and its frames are ignored.
"""

import contextlib
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, override

from conclave.cluster.clocks import Clocks
from conclave.cluster.errors import JoinRejected, NotLeader
from conclave.cluster.external import records
from conclave.cluster.external.records import Batch, Head
from conclave.cluster.external.replica import Observer, StoreReplica
from conclave.cluster.external.roster import Roster
from conclave.cluster.features import PROTOCOL_MIN, TOO_OLD
from conclave.cluster.membership.join import check_address
from conclave.cluster.node.dispatch import Handler
from conclave.cluster.replica import NodeState
from conclave.cluster.transport.frames import (
    Announce,
    Channel,
    Committed,
    Forward,
    ForwardReply,
    Frame,
    ReadIndex,
    ReadIndexReply,
    Rejection,
    Service,
)
from conclave.cluster.transport.isolated import IsolatedTransport
from conclave.cluster.transport.rpc import Rpcs
from conclave.cluster.transport.tls import Admittance, PeerAddress, Receiver, Reply, Transport

log = logging.getLogger(__name__)

INCARNATION: Final = b""
"""With Raft, an incarnation tells a node's data directories apart. Here none is needed: each process has its own id."""


class Links(Receiver, Observer):
    """The connections of one node.

    Args:
        handlers: the handler of each service.
        announcement: returns this node's announcement.

    Attributes:
        replica: must be set before `open`.
        is_left_behind: whether a peer has dropped the authority of this node's certificate.
    """

    replica: StoreReplica

    def __init__(
        self,
        raft_id: int,
        roster: Roster,
        handlers: Mapping[Service, Handler],
        announcement: Callable[[], Announce],
        clocks: Clocks,
    ) -> None:
        self._raft_id = raft_id
        self._roster = roster
        self._handlers = handlers
        self._clocks = clocks
        self._announcement = announcement
        self._transport: Transport = IsolatedTransport()  # It connects to nobody; `open` replaces it.
        self._rpcs = Rpcs(lambda peer, frame: self._transport.send(peer, Channel.BULK, frame), first_id=0)
        self._connected: set[int] = set()  # on the control channel
        self.is_left_behind = False

    async def open(self, transport: Transport) -> None:
        """Use a new transport, after `disconnect`."""
        self._transport = transport
        await transport.start(self)
        self.dial()

    @property
    def transport(self) -> Transport:
        return self._transport

    async def disconnect(self) -> None:
        """Close all connections."""
        transport, self._transport = self._transport, IsolatedTransport()
        self._connected.clear()
        await transport.close()

    async def close(self) -> None:
        """Stop serving, and disconnect."""
        await self._rpcs.close()
        await self.disconnect()

    def dial(self) -> None:
        """Connect to the nodes of the roster."""
        peers: dict[int, PeerAddress] = {}
        for raft_id, address in self._roster.addresses().items():
            with contextlib.suppress(JoinRejected):  # not an address
                peers[raft_id] = PeerAddress(*check_address(address), INCARNATION)
        self._transport.set_peers(peers)

    def announce(self) -> None:
        """Send this node's announcement to every peer."""
        frame = self._announcement()
        self._roster.announced(self._raft_id, frame)
        for peer in self._connected:
            self._transport.send(peer, Channel.CONTROL, frame)

    def reaches(self, peer: int) -> bool:
        """Tell whether requests can be sent to a node."""
        if self._roster.is_outdated(peer):
            return False
        # A connection stays open for a while after the network has failed, so the peer must also have sent a recent frame.
        return self._roster.hears(peer) and self._transport.is_connected(peer, Channel.BULK)

    async def call(self, peer: int, term: int, service: Service, body: bytes, timeout_seconds: float) -> bytes:
        """Call a service of another node; raises as `Peers.call_leader`. `peer` is 0 if the caller knows no such node."""
        if peer in (0, self._raft_id) or self._roster.is_outdated(peer):
            raise NotLeader("no other node is known for this request")
        return await self._rpcs.call(peer, term, service, body, timeout_seconds=timeout_seconds)

    # -- replica.Observer --

    @override
    def committed(self, head: Head, batch: Batch) -> None:
        if self._connected:
            frame = Committed(records.encode(head), records.encode(batch))
            for peer in self._connected:
                if not self._roster.is_outdated(peer):
                    self._transport.send(peer, Channel.BULK, frame)

    @override
    def leader_changed(self, leader: int) -> None:
        if leader:  # 0 means that no leader is known.
            self._rpcs.superseded(leader)

    @override
    def request_read_index(self, leader: int, context: int) -> None:
        self._transport.send(leader, Channel.CONTROL, ReadIndex(context))

    # -- transport.Receiver --

    @override
    def admit(self, raft_id: int, incarnation: bytes) -> Admittance:
        return Admittance()  # Every peer is admitted, because its certificate shows that it was unsealed.

    @override
    def frame_received(self, peer: int, frame: Frame, reply: Reply) -> None:
        self._roster.heard(peer)
        if self._roster.is_outdated(peer):
            return
        match frame:
            case Committed():
                self.replica.batch_received(records.decode(frame.head, Head), records.decode(frame.batch, Batch))
            case ReadIndex(context):
                self.replica.confirm(lambda index: reply(ReadIndexReply(context, index)))
            case ReadIndexReply():
                self.replica.read_index_received(frame.context, frame.index)
            case Forward():
                self._rpcs.serve(frame, reply, self._handler_for(peer, frame))
            case ForwardReply():
                self._rpcs.response_received(peer, frame)
            case Announce():
                if frame.protocol < PROTOCOL_MIN:
                    log.error(TOO_OLD, extra={"node_id": frame.node_id, "version": frame.version})
                is_new_peer = self._roster.announced(peer, frame)
                if is_new_peer:
                    self.dial()
                awaits_clock_reading = self._clocks.heard(frame.cluster_address, frame.clock)
                if awaits_clock_reading:
                    reply(self._announcement())
            case _:
                log.debug("an unexpected frame", extra={"peer": peer})

    def _handler_for(self, raft_id: int, frame: Forward) -> Callable[[bytes], Awaitable[bytes]] | None:
        """Return the handler of a request; None if it is for the leader of a term that this node does not lead."""
        handler = self._handlers.get(frame.service)
        peer = self._roster.peer(raft_id, leader=0)  # Only its node id is needed, not whether it leads.
        head = self.replica.head
        if handler is None or peer is None or head is None:
            return None
        leads = self.replica.node_state is NodeState.LEADER and frame.term == head.term.number
        if frame.service is not Service.MEMBER and not leads:  # Any node serves `MEMBER`, leader or not.
            return None
        return lambda body: handler(body, peer.node_id)

    @override
    def peer_connected(self, peer: int, channel: Channel) -> None:
        self._clocks.certificate_accepted(peer)
        if channel is Channel.CONTROL:
            self._connected.add(peer)
            self._transport.send(peer, channel, self._announcement())
        self.replica.peer_connected(peer)

    @override
    def certificate_rejected(self, peer: int) -> None:
        self._clocks.certificate_rejected(peer)

    @override
    def left_behind(self, peer: int) -> None:
        self.is_left_behind = True

    @override
    def peer_disconnected(self, peer: int, channel: Channel) -> None:
        if channel is Channel.BULK:
            self._rpcs.broken(peer)
        elif peer in self._connected:
            # `peer_lost` makes a follower suspect that its leader has died. So only an established connection counts,
            # and not a failed attempt to connect. Otherwise a firewall between the nodes would depose every idle leader.
            self._connected.remove(peer)
            self.replica.peer_lost(peer)

    @override
    def peer_rejected(self, peer: int, rejection: Rejection, text: str) -> None:
        log.info("a peer rejects this node", extra={"peer": peer, "rejection": rejection.name, "reason": text})
