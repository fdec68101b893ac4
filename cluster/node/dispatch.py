"""Connects a node's parts with its peers: dispatches received frames, and chooses the connection for those it sends.

A node dials two connections to each peer: a *control* channel for heartbeats, votes and announcements, and a *bulk* channel
for entries, forwarded requests and snapshots. An *announcement* is a node's report about itself. The *roster*
(`membership/roster.py`) has the members with their latest announcements. It also tells which ones must be refused: an
*outdated* member runs an older protocol than the cluster, and an *older copy* has returned with an old data directory.

The member records say where to dial each peer, which data directory to expect (its *incarnation*), and which nodes were
removed. These records can lag behind the cluster, which leads to five rules:

* A peer without a record, but with a certificate that proves its admission, may connect. Only its Raft messages are accepted,
  and chunks of a snapshot that this node has requested: "servers process incoming RPC requests without consulting their
  current configurations" (Ongaro's dissertation, section 4.1). Otherwise, a node that was away could not vote for a newer
  member.
* A peer that reports a new address is dialed there before the log records the address, because recording it may need the
  peer's vote. This is safe: the node at that address must have the peer's certificate.
* A peer may also have reported its address through the API, signed (`discovery.py`); it is then dialed there at once.
* If a peer cannot be dialed (unknown, or moved), frames for it use the connection that it has opened. The same holds for
  requests for its snapshot, from which a node that was away learns of that peer.
* A node that has lost its state has no records. It dials the peers that announce themselves, until it is repaired.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final, override

from msgspec import structs

from conclave.cluster.clocks import Clocks
from conclave.cluster.errors import JoinRejected, NotLeader, SignedAddressRejected
from conclave.cluster.features import PROTOCOL_MIN, TOO_OLD
from conclave.cluster.health import Check, Health
from conclave.cluster.membership.join import check_address
from conclave.cluster.membership.records import Member, MembershipRecord
from conclave.cluster.membership.roster import Roster
from conclave.cluster.raft import MessageKind
from conclave.cluster.replica import LogPosition, NodeState
from conclave.cluster.replication.driver import Driver
from conclave.cluster.replication.snapshot_transfer import SnapshotReceiver, SnapshotSender
from conclave.cluster.transport.frames import (
    Announce,
    Channel,
    ChunkReply,
    ChunkRequest,
    Forward,
    ForwardReply,
    Frame,
    Messages,
    Rejection,
    Service,
)
from conclave.cluster.transport.rpc import Rpcs
from conclave.cluster.transport.tls import Admittance, PeerAddress, Receiver, Reply, Transport

log = logging.getLogger(__name__)

REMOVED_TEXT: Final = "this node has been removed from the cluster"
OLDER_COPY_TEXT: Final = (
    "this node runs on an older copy of its data directory, and has lost what it acknowledged after that copy; "
    "remove it from the cluster, wipe the directory, and let it join again"
)
OUTDATED_TEXT: Final = "this node runs an older version than the cluster, whose upgrade is finished; upgrade this node"
LEFT_BEHIND_TEXT: Final = (
    "the cluster has replaced its authority while this node was sealed or unreachable. Unseal this node. If the key shares "
    "are rejected or this message stays, it must join again: stop it, run `conclave operator raft remove-peer` for it at the "
    "active node, and after that has succeeded, join it with an empty data directory"
)

Handler = Callable[[bytes, str], Awaitable[bytes]]


class Links(Receiver):
    """The receiving side of one node's transport (`tls.Receiver`).

    Args:
        raft_id: this node.
        transport: the connections to the peers; its owner starts and closes it.
        driver: receives Raft messages.
        rpcs: receives responses, and serves requests.
        sender, receiver: of snapshots.
        handlers: the handler of each service.
        announcement: returns this node's announcement.
        clock: seconds, monotone.
    """

    def __init__(
        self,
        raft_id: int,
        *,
        transport: Transport,
        roster: Roster,
        driver: Driver,
        rpcs: Rpcs,
        sender: SnapshotSender,
        receiver: SnapshotReceiver,
        handlers: Mapping[Service, Handler],
        health: Health,
        clocks: Clocks,
        announcement: Callable[[], Announce],
        clock: Callable[[], float],
    ) -> None:
        self._raft_id = raft_id
        self._transport = transport
        self._roster = roster
        self._driver = driver
        self._rpcs = rpcs
        self._sender = sender
        self._receiver = receiver
        self._handlers = handlers
        self._health = health
        # The peers that reject this node's certificate, because the cluster has replaced its authority.
        self._ahead: set[int] = set()
        self._clocks = clocks
        self._announcement = announcement
        self._clock = clock
        self._rejected: set[int] = set()  # the removed members that the transport has been told to reject
        self._incarnations: dict[int, bytes] = {}  # of the peers that have connected while the state is lost
        # For each peer to which this node has no control connection: sends on a connection that the peer has opened.
        self._back: dict[int, Reply] = {}
        # Sends on the connection that brought the latest offer of a snapshot. Only such a bulk connection can carry chunks.
        self._back_to_offer: dict[int, Reply] = {}

    # -- members --

    def set_members(self, record: MembershipRecord) -> None:
        """Connect to these members, and tell removed ones that they were removed."""
        self._roster.set_record(record)
        self._dial_members()
        for removed in set(record.removed) - self._rejected:
            self._rejected.add(removed)
            self._transport.reject(removed, Rejection.REMOVED, REMOVED_TEXT)

    def _dial_members(self) -> None:
        peers: dict[int, PeerAddress] = {}
        for member in self._roster.record.members:
            if member.raft_id == self._raft_id:
                continue
            try:
                host, port = check_address(self._roster.address_of(member))
            except JoinRejected as error:
                log.warning("a member has no usable address", extra={"node_id": member.node_id, "reason": str(error)})
            else:
                peers[member.raft_id] = PeerAddress(host, port, member.incarnation)
        self._transport.set_peers(peers)

    def send(self, peer: int, channel: Channel, frame: Frame) -> bool:
        """Send a frame; return False if it was dropped."""
        if self._roster.is_outdated(peer):
            return False
        if self._transport.send(peer, channel, frame):
            return True
        back = self._back.get(peer) if channel is Channel.CONTROL else None
        if back is not None and back(frame):
            return True
        # A dropped bulk frame also gets here. The peer's next Raft message sets `_back` again, if this node has no
        # control connection to it (`frame_received`).
        self._back.pop(peer, None)
        return False

    def request_chunk(self, peer: int, request: ChunkRequest) -> bool:
        """Request a chunk from the peer that offered a snapshot; return False if the request was dropped."""
        if self._transport.send(peer, Channel.BULK, request):
            return True
        back = self._back_to_offer.get(peer)
        if back is not None and back(request):
            return True
        self._back_to_offer.pop(peer, None)
        return False

    def can_request_chunks(self, peer: int) -> bool:
        """Tell whether this node has a connection for such requests."""
        return self._transport.is_connected(peer, Channel.BULK) or peer in self._back_to_offer

    def announce(self) -> None:
        """Send this node's announcement to every peer."""
        frame = self._announcement()
        self._roster.announced(self._raft_id, frame)
        for member in self._roster.record.members:
            if member.raft_id != self._raft_id:
                self._transport.send(member.raft_id, Channel.CONTROL, frame)

    # -- peers found through the API (`discovery.py`) --

    def lacks_voters(self) -> bool:
        """Tell whether there is a voter that this node cannot dial, or has dialed without success."""
        # A *lost* state is empty, because its file was unusable. It has no list of voters until a snapshot replaces it.
        if self._driver.applied.has_lost_state:
            return True
        record = self._roster.record
        voters = {*record.conf_state.voters, *record.conf_state.voters_outgoing} - {self._raft_id}
        return not all(self._transport.is_connected(voter, Channel.CONTROL) for voter in voters)

    def check_may_be_dialed(self, peer: int, incarnation: bytes) -> None:
        """Check that the node which has signed an address is a peer of this node.

        Raises:
            SignedAddressRejected: it is not.
        """
        admittance = self.admit(peer, incarnation)
        if admittance.rejection is not None:
            raise SignedAddressRejected(admittance.text)
        if peer == self._raft_id:
            raise SignedAddressRejected("this is the node itself")
        if self._roster.record.member(peer) is None:
            raise SignedAddressRejected("this node does not know that member")

    def is_at(self, peer: int, address: str) -> None:
        """Dial a peer at the address that it has reported."""
        self._roster.is_at(peer, address)
        self._dial_members()

    def may_be_at(self, peer: int, address: str) -> None:
        """Dial a peer at an address reported by another one, unless the peer has reported its own."""
        self._roster.may_be_at(peer, address)
        self._dial_members()

    def heard_addresses(self, requester: int) -> tuple[tuple[int, str], ...]:
        """Return the addresses that members have reported to this node, except this node's and the requester's."""
        heard = self._roster.heard_addresses()
        return tuple((raft_id, heard[raft_id]) for raft_id in sorted(heard.keys() - {self._raft_id, requester}))

    # -- transport.Receiver --

    @override
    def admit(self, raft_id: int, incarnation: bytes) -> Admittance:
        record = self._roster.record
        if raft_id in record.removed:
            return Admittance(Rejection.REMOVED, REMOVED_TEXT)
        if self._roster.is_older_copy(raft_id):
            return Admittance(Rejection.OLDER_COPY, OLDER_COPY_TEXT)
        member = record.member(raft_id)
        if member is not None and member.incarnation != incarnation:
            return Admittance(Rejection.WRONG_INCARNATION, "the data directory is not the one that joined")
        if self._driver.applied.has_lost_state:
            self._incarnations[raft_id] = incarnation
        return Admittance()

    @override
    def frame_received(self, peer: int, frame: Frame, reply: Reply) -> None:
        if self._roster.is_older_copy(peer):
            return  # it may not vote here: it has forgotten its votes and acknowledged entries
        if self._roster.is_outdated(peer) and not isinstance(frame, Announce):
            return
        if isinstance(frame, Announce) and self._driver.applied.has_lost_state:
            self._assume_member(peer, frame)
        is_member = self._roster.heard(peer, self._clock())  # This also records the time of the contact.
        if isinstance(frame, Messages):
            self._driver.receive(peer, frame.messages)
            if not self._transport.is_connected(peer, Channel.CONTROL):
                self._back[peer] = reply
            if any(message.kind is MessageKind.SNAPSHOT for message in frame.messages):
                self._back_to_offer = {peer: reply}
        elif isinstance(frame, ChunkReply):
            self._receiver.reply_received(peer, frame)  # the receiver knows which peer it has called, member or not
        elif is_member:
            self._dispatch(peer, frame, reply)

    def _assume_member(self, peer: int, announce: Announce) -> None:
        """Add a peer to the roster while the state is lost. Raft does not learn of the peer, so it counts in no quorum."""
        record = self._roster.record
        if record.member(peer) is None and peer in self._incarnations:
            member = Member(
                peer, announce.node_id, announce.cluster_address, announce.api_address, self._incarnations[peer]
            )
            self.set_members(structs.replace(record, members=(*record.members, member)))

    def _dispatch(self, peer: int, frame: Frame, reply: Reply) -> None:
        match frame:
            case Forward():
                self._rpcs.serve(frame, partial(self._reply_to_rpc, reply), self._handler_for(peer, frame))
            case ForwardReply():
                self._driver.learn_commit(LogPosition(frame.applied_term, frame.applied_index))
                self._rpcs.response_received(peer, frame)
            case Announce():
                self._announced(peer, frame)
            case ChunkRequest():
                self._chunk_requested(peer, frame, reply)
            case _:
                log.debug("an unexpected frame", extra={"peer": peer})

    def _reply_to_rpc(self, reply: Reply, response: ForwardReply) -> None:
        applied = self._driver.last_applied
        reply(structs.replace(response, applied_index=applied.index, applied_term=applied.term))

    def _announced(self, peer: int, announce: Announce) -> None:
        member = self._roster.record.member(peer)
        assert member is not None, "only members get this far"
        before = self._roster.address_of(member)
        was_outdated = self._roster.is_outdated(peer)
        self._roster.announced(peer, announce)
        # Nodes compare their clocks by a round trip of announcements. True means that the peer waits for this node's.
        if self._clocks.heard(member.node_id, announce.clock):
            self._transport.send(peer, Channel.CONTROL, self._announcement())
        if self._roster.is_older_copy(peer):
            log.critical("a member runs on an older copy of its data directory", extra={"node_id": member.node_id})
            self._back.pop(peer, None)
            self._transport.reject(peer, Rejection.OLDER_COPY, OLDER_COPY_TEXT)
        elif self._roster.is_outdated(peer):
            self._refuse_outdated(peer, announce, is_logged=was_outdated)
        elif self._roster.address_of(member) != before:
            self._dial_members()

    def _refuse_outdated(self, peer: int, announce: Announce, *, is_logged: bool) -> None:
        if announce.protocol < PROTOCOL_MIN:
            # A rejection would halt the peer. So it is only ignored: it may belong to an older majority that still serves.
            if not is_logged:
                log.error(TOO_OLD, extra={"node_id": announce.node_id, "version": announce.version})
            return
        if not is_logged:
            log.error("refusing a member with an older version than the cluster", extra={"node_id": announce.node_id})
        # The peer halts on `OLDER_COPY`, and reports the text as its fault: see `peer_rejected`.
        self._transport.reject(peer, Rejection.OLDER_COPY, OUTDATED_TEXT)

    @override
    def peer_connected(self, peer: int, channel: Channel) -> None:
        self._clocks.certificate_accepted(peer)
        self._set_ahead(self._ahead - {peer})
        if channel is Channel.CONTROL:
            self._transport.send(peer, channel, self._announcement())

    @override
    def certificate_rejected(self, peer: int) -> None:
        self._clocks.certificate_rejected(peer)

    @override
    def left_behind(self, peer: int) -> None:
        self._set_ahead(self._ahead | {peer})

    def certificate_renewed(self) -> None:
        """Forget which peers have rejected the previous certificate."""
        self._set_ahead(set())

    def _set_ahead(self, peers: set[int]) -> None:
        if peers and not self._ahead:
            log.error("the other members reject this node", extra={"reason": LEFT_BEHIND_TEXT})
        self._ahead = peers
        self._health.report(Check.AUTHORITY, LEFT_BEHIND_TEXT if peers else "")

    @override
    def peer_disconnected(self, peer: int, channel: Channel) -> None:
        if channel is Channel.BULK:
            self._rpcs.broken(peer)
        self._driver.peer_lost(peer)

    @override
    def peer_rejected(self, peer: int, rejection: Rejection, text: str) -> None:
        if rejection is Rejection.REMOVED:
            log.warning("a peer says that this node has been removed", extra={"peer": peer})
            self._driver.become_removed()
        elif rejection is Rejection.OLDER_COPY:
            log.critical("this node no longer takes part", extra={"peer": peer, "reason": text})
            self._driver.halt(text)
            # The driver may have halted already, because its log lacks committed entries. This text names the real cause.
            self._driver.fault = text
        else:
            log.warning("a peer rejects this node", extra={"peer": peer, "rejection": rejection.name, "reason": text})

    # -- requests --

    def reaches_leader(self) -> bool:
        """Tell whether this node leads, or can send requests to the leader."""
        return self._driver.is_leader or self._transport.is_connected(self._driver.leader, Channel.BULK)

    async def call_leader(self, service: Service, body: bytes, *, timeout_seconds: float) -> bytes:
        """Call a service of the leader; raises as `replica.Peers.call_leader`."""
        leader = self._driver.leader
        # The id is 0 while no leader is known.
        if leader in {0, self._raft_id} or self._roster.is_outdated(leader):
            raise NotLeader("no other node is known to lead")
        return await self._rpcs.call(leader, self._driver.term, service, body, timeout_seconds=timeout_seconds)

    async def call_member(self, node_id: str, body: bytes, *, timeout_seconds: float) -> bytes:
        """Call a member; raises as `replica.Peers.call_member`."""
        member = self._driver.record.named(node_id)
        # `leader` only sets `Peer.is_leader`, which does not matter here.
        peer = self._roster.peer(member.raft_id, leader=0, now=self._clock()) if member is not None else None
        if (
            peer is None
            or peer.raft_id == self._raft_id
            # A peer has no protocol until it has reported one.
            or peer.protocol is None
            or self._roster.is_outdated(peer.raft_id)
        ):
            raise NotLeader("the node is not another member that serves requests")
        return await self._rpcs.call(
            peer.raft_id, self._driver.term, Service.MEMBER, body, timeout_seconds=timeout_seconds
        )

    def _handler_for(self, peer: int, frame: Forward) -> Callable[[bytes], Awaitable[bytes]] | None:
        """Return the handler of a request; None if it is for the leader of a term that this node does not lead."""
        driver = self._driver
        handler = self._handlers.get(frame.service)
        member = self._roster.record.member(peer)
        if handler is None or member is None:
            return None
        leads = driver.node_state is NodeState.LEADER and frame.term == driver.term
        # Every member serves these two: `MEMBER` is for `call_member`, and `STATE` offers a snapshot for a repair.
        needs_leader = frame.service not in (Service.MEMBER, Service.STATE)
        if needs_leader and not leads:
            return None
        return lambda body: handler(body, member.node_id)

    def _chunk_requested(self, peer: int, frame: ChunkRequest, reply: Reply) -> None:
        def respond(chunk: ChunkReply) -> None:
            if not chunk.chunk:  # The requested snapshot does not exist, or no longer.
                self._driver.snapshot_failed(peer)  # another snapshot will be offered to it
            reply(chunk)

        self._sender.requested(peer, frame, respond)
