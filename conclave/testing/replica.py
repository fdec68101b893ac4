"""Consensus in memory: a replica that orders entries itself, with switches for the faults of a real one.

Each entry is committed at once; with `holds = True`, only when `commit` or `lose` is called.

Until then, an entry is *held*: proposed, but neither committed nor lost. Tests inject faults by setting attributes, such as
`has_quorum` or `loses_responses`. Replicas that share one `network` form a cluster, and each applies every committed entry.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, Self

from conclave.cluster.clocks import Clocks
from conclave.cluster.entry_queue import EntryQueue
from conclave.cluster.errors import NoQuorum, NotAlone, NotLeader, Overloaded, Unreachable
from conclave.cluster.features import PROTOCOL, PROTOCOL_MIN
from conclave.cluster.health import Health
from conclave.cluster.membership.authority import Authority
from conclave.cluster.replica import (
    AutopilotRules,
    Discovery,
    JoinRequest,
    JoinTicket,
    LogPosition,
    NewMember,
    NodeState,
    OpenEntry,
    Peer,
    SnapshotStatus,
    StateMachine,
)
from conclave.cluster.runtime import REAL
from conclave.storage.errors import StorageError

JOINED_RAFT_ID: Final = 7
# The key of the cluster's authority is only a text here. Each replacement of the authority appends this suffix to it.
_SUCCESSOR: Final = b", replaced"
_unsealings = itertools.count(1)


class FakeReplica:
    """`Replica`, `Peers` and `Membership` of one node (`cluster/replica.py`). Other members are those in `network`.

    Attributes:
        holds: whether proposed entries wait for `commit` or `lose`.
        is_leased: whether this node has the read lease while it leads.
        is_overloaded: makes `propose` raise `Overloaded`.
        has_quorum: if False, `read_barrier` raises `NoQuorum`.
        loses_responses: this node handles the calls of `call_leader`, but their callers get `Unreachable`.
        store_fault: makes `look_for_cluster` raise `NoQuorum` with this text, while the node is in no cluster.
        barriers: the number of read barriers that have succeeded.
        admitted: the node ids that were passed to `admit`.
        asked: a task for each call that this node has got as the leader.
        unsealing: a number that changes each time the node is unsealed.
    """

    def __init__(self, node_id: str = "n1") -> None:
        self.node_id = node_id
        self.machine: StateMachine | None = None
        self.node_state = NodeState.DETACHED
        self.term = 0
        self.on_read_lease: Callable[[float, int], None] | None = None
        self.holds = False
        self.is_leased = True
        self.is_overloaded = False
        self.has_quorum = True
        self.index = 0
        # Set it to a list to get the index, term and data of each committed entry.
        self.log: list[tuple[int, int, bytes]] | None = None
        # A held entry is first in `_entries`, where an open one can still get more writes. Reading `waiting` moves it on to
        # `_waiting`.
        self._entries = EntryQueue()
        self._positions: list[LogPosition] = []  # of `_entries`
        self._waiting: list[tuple[int, int, bytes]] = []
        self.network: dict[str, FakeReplica] = {node_id: self}
        self.leader_id = ""
        self.founded_id = ""
        self.handler: Callable[[bytes, str], Awaitable[bytes]] | None = None
        self.member_handler: Callable[[bytes, str], Awaitable[bytes]] | None = None
        self.announced: dict[str, Any] = {}
        self.snapshots = SnapshotStatus()
        self.unsealing = 0
        self.protocol: int | None = PROTOCOL
        self.recorded_version = 0  # 0: the cluster version follows the members' protocols at once
        self.is_reachable = True  # for `call_member`
        self.barriers = 0
        self.admitted: list[str] = []
        self.non_voters: set[str] = set()
        self.health = Health()
        self.clocks = Clocks(node_id, REAL.clock, REAL.utc_now)
        self.has_removed_members = False
        self.store_fault = ""
        self.redirect_address = ""
        self.rules = AutopilotRules()
        self.authority_key: Callable[[], bytes | None] = lambda: None
        self.authority = b"authority key"
        self.authority_serial = 0
        self.loses_responses = False
        self.broken = asyncio.Event()  # set: whoever waits for a response of this node learns that there will be none
        self.asked: list[asyncio.Future[bytes]] = []

    def applying_to(self, machine: StateMachine) -> Self:
        """Set the state machine."""
        self.machine = machine
        return self

    async def start(self) -> None:
        """Do nothing: there is no log to replay."""

    async def stop(self, *, hand_over: bool = True) -> None:
        """Do nothing: there are no tasks."""

    # -- what tests do --

    def lead(self) -> None:
        """Become leader of a new term."""
        assert self.machine is not None
        self.term += 1
        self.node_state = NodeState.LEADER
        for replica in self.network.values():
            replica.leader_id = self.node_id
        self._apply(self.index + 1, self.term, b"")  # As in Raft, a term begins with an empty entry.
        self.machine.node_state_changed(NodeState.LEADER, self.term)

    def follow(self, term: int | None = None) -> None:
        """Stop leading; what is held stays undecided."""
        assert self.machine is not None
        self.term = term if term is not None else self.term
        self.node_state = NodeState.FOLLOWER
        self.machine.node_state_changed(NodeState.FOLLOWER, self.term)

    @property
    def waiting(self) -> list[tuple[int, int, bytes]]:
        """Term, index and data of the held entries. Reading this closes an open entry, so no further write can share it."""
        for position, data in zip(self._positions, self._entries.take_all(), strict=True):
            self._waiting.append((position.term, position.index, data))
        self._positions.clear()
        return self._waiting

    def commit(self, count: int | None = None) -> None:
        """Commit the first `count` held entries, by default all, on every node of the network."""
        taken = self.waiting[:count]
        self._waiting = self.waiting[count:] if count is not None else []
        for term, index, data in taken:
            self._apply(index, term, data)

    def lose(self) -> None:
        """Let entries of a later term take the indexes of what is held."""
        lost = self.waiting
        self._waiting = []
        if lost:
            _, first_lost_index, _ = lost[0]
            self.index = first_lost_index - 1
        self.term += 1
        for _, index, _ in lost:
            self._apply(index, self.term, b"")

    def lose_leadership(self) -> None:
        """Stop leading, and let what is held be lost."""
        self.follow()
        self.lose()

    def replay(self, log: Sequence[tuple[int, int, bytes]]) -> None:
        """Apply the log of another node to this new one."""
        for index, term, data in log:
            self.term = term
            self._apply(index, term, data)

    def _apply(self, index: int, term: int, data: bytes) -> None:
        if self.log is not None:
            self.log.append((index, term, data))
        for replica in self.network.values():
            assert replica.machine is not None
            # A replica that has missed an entry, or already has this one, is skipped.
            if replica.machine.applied[0] == index - 1:
                replica.machine.apply(index, term, data)
                replica.index = max(replica.index, index)

    # -- Replica --

    @property
    def leader(self) -> Peer | None:
        return next((peer for peer in self.peers() if peer.is_leader), None)

    def propose(self, data: bytes | OpenEntry) -> LogPosition:
        if self.node_state is not NodeState.LEADER:
            raise NotLeader
        if self.is_overloaded:
            raise Overloaded
        self.index += 1
        ticket = LogPosition(self.term, self.index)
        self._entries.add(data)
        self._positions.append(ticket)
        if not self.holds:
            asyncio.get_running_loop().call_soon(self.commit)
        return ticket

    def has_read_lease(self) -> bool:
        return self.node_state is NodeState.LEADER and self.is_leased

    async def read_barrier(self) -> int:
        await asyncio.sleep(0)
        if not self.has_quorum:
            raise NoQuorum("no quorum")
        self.barriers += 1
        assert self.machine is not None
        return self.machine.applied[0]

    # -- Peers --

    async def call_leader(self, body: bytes, *, timeout_seconds: float) -> bytes:
        del timeout_seconds
        leader = self.network.get(self.leader_id)
        if leader is None or leader is self:
            raise NotLeader
        if leader.node_state is not NodeState.LEADER or leader.handler is None:
            raise NotLeader
        answering = asyncio.ensure_future(leader.handler(body, self.node_id))
        leader.asked.append(answering)
        breaking = asyncio.ensure_future(leader.broken.wait())
        try:  # The leader keeps handling the call, as a real one would.
            await asyncio.wait({answering, breaking}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            breaking.cancel()
        if leader.loses_responses or not answering.done():
            raise Unreachable("the connection broke")
        return answering.result()

    def serve(self, handler: Callable[[bytes, str], Awaitable[bytes]]) -> None:
        self.handler = handler

    async def call_member(self, node_id: str, body: bytes, *, timeout_seconds: float) -> bytes:
        del timeout_seconds
        await asyncio.sleep(0)
        member = self.network.get(node_id)
        if member is None or member is self:
            raise NotLeader
        if member.member_handler is None or not member.protocol:
            raise NotLeader
        if not (member.is_reachable and self.is_reachable):
            raise Unreachable
        return await member.member_handler(body, self.node_id)

    def serve_members(self, handler: Callable[[bytes, str], Awaitable[bytes]]) -> None:
        self.member_handler = handler

    def announce(self, *, is_sealed: bool, api_address: str, version: str, hostname: str) -> None:
        was_sealed = self.announced.get("is_sealed", True)
        if was_sealed and not is_sealed:
            self.unsealing = next(_unsealings)
        self.announced = {
            "is_sealed": is_sealed,
            "api_address": api_address,
            "version": version,
            "hostname": hostname,
        }

    def announce_snapshots(self, snapshots: SnapshotStatus) -> None:
        self.snapshots = snapshots

    # -- Membership --

    def cluster_version(self) -> int:
        followers = (peer for peer in self.peers() if not peer.is_leader)
        if self.recorded_version:
            return self.recorded_version
        # A member that has not reported its protocol counts as the oldest supported one.
        return min((peer.protocol or PROTOCOL_MIN for peer in followers), default=PROTOCOL)

    async def finish_upgrade(self) -> None:
        for replica in self.network.values():
            replica.recorded_version = 0

    def peers(self) -> Sequence[Peer]:
        return [
            Peer(
                node_id=name,
                raft_id=number + 1,
                cluster_address=f"127.0.0.1:{8201 + number}",
                api_address=f"http://127.0.0.1:{8200 + number}",
                is_voter=name not in self.non_voters,
                may_vote=name not in self.non_voters,
                is_leader=self.network[name].node_state is NodeState.LEADER,
                keeps_up=True,
                conditions=self.network[name].health.conditions,
                last_contact_seconds=0.0,
                is_sealed=self.network[name].announced.get("is_sealed"),
                protocol=self.network[name].protocol,
                unsealing=self.network[name].unsealing,
                snapshots=self.network[name].snapshots,
                authority_serial=max(each.authority_serial for each in self.network.values()),
            )
            for number, name in enumerate(sorted(self.network))
        ]

    discovery: Discovery | None = None

    @property
    def cluster_id(self) -> str:
        return max(replica.founded_id for replica in self.network.values())

    @property
    def committed_index(self) -> int:
        return self.index

    async def look_for_cluster(self) -> None:
        if self.store_fault and self.node_state is NodeState.DETACHED:
            raise NoQuorum(self.store_fault)

    async def bootstrap(self, cluster_id: str) -> Mapping[str, bytes]:
        assert cluster_id
        self.founded_id = cluster_id
        self.lead()
        return {"authority_key": self.authority}

    async def finish_bootstrap(self) -> None:
        pass

    async def admit(self, new: NewMember, authority_key_pem: bytes) -> JoinTicket:
        assert authority_key_pem.partition(_SUCCESSOR)[0] == self.authority
        self.admitted.append(new.node_id)
        return JoinTicket("cluster", JOINED_RAFT_ID, b"certificate", b"authority", b"membership")

    def join_request(self) -> JoinRequest:
        return JoinRequest(self.node_id, "127.0.0.1:8201", b"request", b"private key", bytes(16))

    async def join(self, ticket: JoinTicket, private_key_pem: bytes) -> None:
        assert ticket.raft_id == JOINED_RAFT_ID, "the ticket comes from `admit`"
        assert private_key_pem == b"private key", "the key comes from `join_request`"
        assert self.machine is not None
        self.node_state = NodeState.FOLLOWER
        self.machine.node_state_changed(NodeState.FOLLOWER, self.term)

    async def remove(self, node_id: str) -> bool:
        self.has_removed_members |= node_id in self.network
        return self.network.pop(node_id, None) is not None

    async def promote(self, node_id: str) -> bool:
        self.non_voters.discard(node_id)
        return node_id in self.network

    async def demote(self, node_id: str) -> bool:
        if node_id in self.network:
            self.non_voters.add(node_id)
        return node_id in self.network

    def set_autopilot_rules(self, rules: AutopilotRules) -> None:
        self.rules = rules

    def set_authority_key(self, key_pem: Callable[[], bytes | None]) -> None:
        self.authority_key = key_pem

    def authority_changed(self) -> None:
        with contextlib.suppress(StorageError):
            self.authority_serial = Authority.decode(self.authority_key() or b"").serial

    def next_authority(self, key_pem: bytes) -> bytes:
        if key_pem.partition(_SUCCESSOR)[0] != self.authority:
            raise NotLeader("the state has another cluster's authority")
        old = Authority.decode(key_pem)
        return Authority(old.key_pem + _SUCCESSOR, old.serial + 1, replaced=(b"authority",)).encode()

    async def own_authority(self, key_pem: bytes) -> bytes:
        if key_pem.partition(_SUCCESSOR)[0] == self.authority:
            return key_pem
        if len(self.network) > 1:
            raise NotAlone("there are other members")
        self.authority = b"another " + self.authority
        return self.authority

    async def step_down(self) -> None:
        self.follow()
