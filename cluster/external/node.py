"""A node on an external store, as other packages see it: `Replica`, `Peers` and `Membership` in one object.

It connects the replica, the roster and the links, and does their housekeeping once a second. There are no votes and no
joins: every node with access to the store is a member while it runs.

* The *replica* follows the log in the store, and leads when it is this node's turn (`replica.py`).
* The *roster* lists the running nodes, which register themselves in the store (`roster.py`).
* The *links* are the connections to those nodes (`links.py`). This module issues and renews the certificate for them.

The *head* is the record in the store that names the current term and its leader (`records.py`). A node *claims* leadership
by replacing the head. The *authority* is the CA that signs the nodes' certificates (`membership/authority.py`).
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, override

from msgspec import Struct, structs

from conclave.cluster.announcing import Announcer
from conclave.cluster.clocks import Clocks
from conclave.cluster.errors import CannotListen, ClusterError, JoinRejected, NoQuorum, NotLeader, RemovalRejected
from conclave.cluster.external.compaction import RecordCheck
from conclave.cluster.external.links import INCARNATION, Links
from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.redirects import REDIRECTS, Redirects
from conclave.cluster.external.replica import StoreReplica
from conclave.cluster.external.roster import Roster
from conclave.cluster.external.stores.store import Store
from conclave.cluster.external.timing import StoreTiming
from conclave.cluster.features import PROTOCOL, PROTOCOL_MIN, TOO_OLD
from conclave.cluster.health import Check, Health, LeaderWatch, Severity
from conclave.cluster.membership.authority import Authority
from conclave.cluster.membership.records import RECORD_VERSION, Identity
from conclave.cluster.node.dispatch import Handler
from conclave.cluster.node.member_changes import new_raft_id
from conclave.cluster.node.node import TransportFactory
from conclave.cluster.replica import (
    AutopilotRules,
    ClusterNode,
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
from conclave.cluster.runtime import REAL, NodeRuntime
from conclave.cluster.succession import HandOver, rank_of
from conclave.cluster.transport import certificates
from conclave.cluster.transport.frames import Announce, Service
from conclave.storage.errors import StorageError
from conclave.storage.state.store import StateStore

log = logging.getLogger(__name__)

NO_JOINS: Final = "nodes on an external store do not join; give them the same storage block, and unseal them"
NO_VOTES: Final = "nodes on an external store have no votes; a node is a member until it stops"
NO_HA: Final = (
    "another node leads on this store, and the two do not connect: set ha_enabled = true in the storage block of every "
    "node, and give each its own cluster_addr"
)
CUT_OFF_SILENCES: Final = 2
"""How many times `silence_seconds` a node waits before it reports that it cannot reach the leader. A dead leader is replaced
after one such period. So a leader that remains for longer is alive, and this node is cut off from it."""


class StoreSettings(Struct, frozen=True):
    """The settings for operators.

    Attributes:
        accepted_index: the loss of data that an operator accepts; see `history.py`.
        directory: for temporary files.
    """

    timing: StoreTiming = StoreTiming()
    accepted_index: int = 0
    directory: Path = Path()


class ExternalNode(ClusterNode):
    """A node. Every method runs on the event loop.

    Args:
        node_id: its name, unique among the running nodes.
        cluster_address: its address for peers, "host:port".
        store: closed with the node.
        state: empty; not closed with the node.
        machine: receives committed entries.
        connect: creates the transport; None for a node without peers.
    """

    def __init__(
        self,
        *,
        node_id: str,
        cluster_address: str,
        store: Store,
        state: StateStore,
        machine: StateMachine,
        connect: TransportFactory | None,
        settings: StoreSettings = StoreSettings(),  # noqa: B008  # frozen
        runtime: NodeRuntime = REAL,
    ) -> None:
        self.health = Health()
        self.clocks = Clocks(cluster_address, runtime.clock, runtime.utc_now)
        self.on_read_lease: Callable[[float, int], None] | None = None
        self._raft_id = new_raft_id(runtime.random_bytes)
        self._store = store
        self._machine = machine
        self._connect = connect
        self._timing = settings.timing
        self._runtime = structs.replace(runtime, utc_now=self.clocks.utc_now)
        first = Announce(
            node_id=node_id,
            cluster_address=cluster_address,
            api_address="",
            version="",
            hostname="",
            is_sealed=True,
            applied_index=0,
            last_index=0,
            last_term=0,
            protocol=PROTOCOL,
        )
        self._announcer = Announcer(first, self.health, runtime.random_bytes, self._announcement_changed)
        self._handlers: dict[Service, Handler] = {}
        self._identity: Identity | None = None  # while it listens
        self._authority_serial = 0  # the last `Authority.serial` that this node has completed, for its announcements
        self._hand_over = HandOver()
        self._leader_watch = LeaderWatch(self.health, CUT_OFF_SILENCES * self._timing.silence_seconds)
        self._linked_at = runtime.clock()  # when it last had a way to the leader, or needed none
        self._is_cut_off = False
        self._is_due = asyncio.Event()  # starts the next round of housekeeping at once
        self._task: asyncio.Task[None] | None = None
        stored = StoredLog(store, self._timing.call_seconds)
        self._roster = Roster(self._raft_id, stored, self._timing, runtime.clock, self.clocks)
        self._redirects = Redirects(self._timing, self._roster.api_address)
        self._links = Links(self._raft_id, self._roster, self._handlers, self._announcement, self.clocks)
        self._replica = self._links.replica = StoreReplica(
            self._raft_id,
            stored,
            machine,
            state,
            self._links,
            health=self.health,
            accepted_index=settings.accepted_index,
            directory=settings.directory,
            timing=self._timing,
            runtime=runtime,
        )
        self._replica.defers_claim = self._defers_claim
        self._replica.on_objection = stored.on_fault = self._report_store
        self._report_store()

    def set_record_check(self, check: RecordCheck) -> None:
        """Set the check for the records of a checkpoint. Without one, none is written."""
        self._replica.check_records = check

    @override
    async def start(self) -> None:
        """Start to follow the store. If that is unreachable, `health` says so.

        Raises:
            StoreMisconfigured: the store rejects this node.
        """
        if self.on_read_lease is not None:
            self._replica.on_read_lease = self.on_read_lease
        await self._replica.start()
        self._links.announce()
        self._task = asyncio.get_running_loop().create_task(self._keep_house(), name="housekeeping")

    @override
    async def stop(self, *, hand_over: bool = True) -> None:
        """Resign, leave the roster, and close all connections. The store hands leadership over."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        await self._replica.stop()
        await self._links.close()
        with contextlib.suppress(ClusterError):  # The registration expires by itself.
            await self._roster.leave()
        await self._store.close()

    # -- housekeeping --

    async def _keep_house(self) -> None:
        while True:
            self._is_due.clear()
            self._watch_link()
            self._report_connection()
            self._consider_handing_over()
            self._replica.consider_repair()
            try:
                await self._follow_authority()
                self._links.announce()
                await self._keep_roster()
            except (ClusterError, StorageError) as error:  # `health` shows those that last
                log.debug("housekeeping has failed", extra={"reason": str(error)})
            except Exception:  # the edge of the loop: without it, the node would drop out of the roster unnoticed
                log.exception("housekeeping has failed")
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._timing.round_seconds):
                    await self._is_due.wait()

    def _watch_link(self) -> None:
        """Notice a leader that this node can never reach, because one of the two has no cluster port."""
        now = self._runtime.clock()
        # The replica's `leader` is a Raft id, or 0 if no leader is known.
        leader = self._replica.leader
        lacks_cluster_port = self._connect is None or leader not in self._roster.addresses()
        needs_no_link = self._replica.is_sealed or self._replica.fault or leader in (0, self._raft_id)
        if needs_no_link or not lacks_cluster_port:
            self._linked_at = now
        is_cut_off = now - self._linked_at > CUT_OFF_SILENCES * self._timing.silence_seconds
        if is_cut_off and not self._is_cut_off:
            log.error("this node serves no requests", extra={"reason": NO_HA})
        self._is_cut_off = is_cut_off
        self._report_store()

    def _report_connection(self) -> None:
        """Tell `_redirects` and the health check whether the leader is connected, and log each new message of that check."""
        now = self._runtime.clock()
        leader = self._replica.leader
        needs_no_connection = self._replica.is_sealed or leader == self._raft_id or bool(self.store_fault)
        is_connected = needs_no_connection or self._links.reaches(leader)
        self._redirects.observe(now, self.term, is_connected=is_connected)
        before = self.health.message(Check.LEADER_CONNECTION)
        address = self.redirect_address
        # A finding is a known cause, which the check reports at once. Without one, it reports a missing connection only
        # after `CUT_OFF_SILENCES` times `silence_seconds`.
        finding = ""
        if address and self._redirects.has_had_time_to_connect(now):
            finding = REDIRECTS
        if not is_connected and self._roster.is_outdated(leader):
            finding = TOO_OLD
        self._leader_watch.observe(now, is_connected=is_connected, finding=finding)
        message = self.health.message(Check.LEADER_CONNECTION)
        if message and message != before:
            dialled = self._roster.addresses().get(leader, "")
            log.warning(message, extra={"leader_api_address": address, "leader_cluster_address": dialled})

    def _report_store(self) -> None:
        # The replica also calls this between rounds of housekeeping, when `_is_cut_off` may be outdated.
        is_cut_off = self._is_cut_off and self._replica.leader not in (0, self._raft_id)
        self.health.report(Check.STORE, self._replica.fault or (NO_HA if is_cut_off else ""))

    def _consider_handing_over(self) -> None:
        # A node's *rank* says how fit it is to lead; a lower rank is *fitter* (`succession.py`). A handover is due if the
        # leader has a fault, or may be sealed. With a fault, `is_due` also spaces the attempts.
        own = rank_of(self._announcer.current)
        now = self._runtime.clock()
        is_due = self.node_state is NodeState.LEADER and self._hand_over.is_due(own, self.term, now)
        # A fault of the store needs no handover, because a failed write ends the term by itself.
        if is_due and not self.store_fault and self._has_fitter_peer():
            self._hand_over.tried(own, now)
            self._replica.resign(pause_seconds=0)

    def _defers_claim(self) -> bool:
        """Tell whether this node lets other nodes claim the next term first.

        It waits for a fitter node, and for a newer reading of another node's clock. It also waits for running nodes of a
        release below `PROTOCOL_MIN`: its own claim would raise the cluster version to that protocol, and so stop them all.
        """
        head = self._replica.head
        if head is not None and head.version < PROTOCOL_MIN and self._roster.hears_outdated():
            return True
        return self._has_fitter_peer() or self._roster.awaits_clocks()

    def _has_fitter_peer(self) -> bool:
        # If this node's clock makes the certificates of other nodes invalid, it gets no announcements from them, and
        # cannot compare ranks. But a node has a certificate only after it was unsealed, so they count as fitter.
        if self.clocks.rejects_majority:
            return True
        # A fault of the store does not count against this node: its claim can succeed only once that fault is over.
        conditions = tuple(each for each in self.health.conditions if each.name != Check.STORE.label)
        own = rank_of(structs.replace(self._announcer.current, conditions=conditions))
        others = self._roster.successor_ranks(self._links.reaches)
        has_fault = own.severity is not Severity.WARNING  # WARNING is the best value, which a healthy node has too.
        return has_fault and any(rank < own for rank in others)

    async def _keep_roster(self) -> None:
        head = self._replica.head
        # Without a head, a node registers only if it *objects*: it has read the store, and refuses to follow it. It may be
        # connected to a former primary of the database, and only a failed write makes the driver try another host.
        if head is None and not self._replica.objects:
            return
        leads = self.node_state is NodeState.LEADER
        # A node *is heard* if it is connected to all others. They then know that it runs, so its registration need not
        # change. The leader never counts as heard: `offline.py` tells by its changing registration that the cluster runs.
        others = {self._replica.leader, *(peer.raft_id for peer in self.peers())} - {self._raft_id}
        is_heard = not leads and not self._replica.is_sealed and all(map(self._links.reaches, others))
        await self._roster.refresh(
            self._announcement(), is_listening=self._identity is not None, removes_expired=leads, is_heard=is_heard
        )
        self._links.dial()

    async def _follow_authority(self) -> None:
        """Keep this node's certificate in line with the authority in the state.

        The head has the fingerprint of the cluster's authority. The state's authority is used if it is that one, or its
        direct successor; then the leader updates the head. Any other one is older, or belongs to another cluster.
        """
        stored = self._roster.authority_key()
        head = self._replica.head
        if stored is None or head is None:
            # A node is *left behind* if a peer has dropped the authority of its certificate. A sealed node cannot read the
            # authority's key, so it cannot issue a new certificate.
            if self._links.is_left_behind:
                await self._stop_listening()
            return
        authority = Authority.decode(stored)
        if head.authority not in (authority.fingerprint, authority.previous):
            return
        await self._keep_certificate(head.cluster_id, authority)
        if head.authority == authority.fingerprint:
            # This node has completed a step of the authority's replacement only when no connection is left that a dropped
            # authority may have authenticated.
            if not self._links.transport.is_draining():
                self._authority_serial = authority.serial
        elif self.node_state is NodeState.LEADER and self._roster.authority_key() == stored:
            await self._replica.amend(authority=authority.fingerprint)
            self._is_due.set()

    async def _stop_listening(self) -> None:
        self._identity = None
        await self._links.disconnect()
        self._links.is_left_behind = False

    async def _keep_certificate(self, cluster_id: str, authority: Authority) -> None:
        """Listen with a current certificate of this authority.

        A certificate of the same authority, or of a predecessor, is renewed in the running transport. In any other case,
        the transport is closed, and a new one starts.
        """
        if self._connect is None:
            return
        if (old := self._identity) is not None:
            is_due = certificates.is_due(old.certificate_pem, certificates.MEMBER_VALIDITY, self._runtime.utc_now())
            if authority.is_adopted(old.authority_pem) and not is_due:
                return
            if old.cluster_id == cluster_id and authority.continues(old.authority_pem):
                new = self._new_identity(cluster_id, authority, old.authority_pem)
                self._links.transport.renew(
                    certificate_pem=new.certificate_pem,
                    private_key_pem=new.private_key_pem,
                    authority_pem=new.authority_pem,
                )
                self._identity = new
                self._links.is_left_behind = False
                return
        await self._stop_listening()
        identity = self._new_identity(cluster_id, authority, known_pem=b"")
        try:
            transport = self._connect(identity)
        except OSError as error:
            fault = f"cannot listen for the other nodes: {error.strerror}"
            self.health.report(Check.CLUSTER_PORT, fault)
            raise CannotListen(fault) from error
        self._identity = identity
        self.health.report(Check.CLUSTER_PORT, "")
        await self._links.open(transport)

    def _new_identity(self, cluster_id: str, authority: Authority, known_pem: bytes) -> Identity:
        node_id = self._announcer.current.node_id
        now = self._runtime.utc_now()
        key_pem = certificates.new_private_key()
        issued = authority.issue(
            certificates.new_request(key_pem, node_id),
            cluster_id=cluster_id,
            raft_id=self._raft_id,
            node_id=node_id,
            known_pem=known_pem,
            now=now,
        )
        return Identity(
            RECORD_VERSION,
            INCARNATION,
            node_id,
            cluster_id,
            self._raft_id,
            issued.certificate_pem,
            issued.authority_pem,
            key_pem,
        )

    def _announcement(self) -> Announce:
        index, term = self._machine.applied
        return structs.replace(
            self._announcer.current,
            applied_index=index,
            last_index=index,
            last_term=term,
            clock=self.clocks.reading(),
            authority_serial=self._authority_serial,
        )

    # -- Replica --

    @property
    @override
    def node_state(self) -> NodeState:
        return self._replica.node_state

    @property
    @override
    def leader(self) -> Peer | None:
        return self._roster.peer(self._replica.leader, leader=self._replica.leader)

    @property
    @override
    def term(self) -> int:
        return 0 if self._replica.head is None else self._replica.head.term.number

    @override
    def propose(self, data: bytes | OpenEntry) -> LogPosition:
        return self._replica.propose(data)

    @override
    def has_read_lease(self) -> bool:
        return self._replica.has_read_lease()

    @override
    async def read_barrier(self) -> int:
        if self.redirect_address:
            raise NoQuorum(REDIRECTS)
        return await self._replica.read_barrier()

    # -- Peers --

    @property
    @override
    def redirect_address(self) -> str:
        replica = self._replica
        leader = self._replica.leader
        if leader == self._raft_id or self._connect is None or replica.is_sealed:
            return ""
        own_address = self._announcer.current.api_address
        address = self._redirects.address(self._runtime.clock(), leader, replica.leader_alive_at, own_address)
        if not address or self._links.reaches(leader):
            return ""
        return address

    @override
    async def call_leader(self, body: bytes, *, timeout_seconds: float) -> bytes:
        return await self._links.call(self._replica.leader, self.term, Service.APPLICATION, body, timeout_seconds)

    @override
    def serve(self, handler: Handler) -> None:
        self._handlers[Service.APPLICATION] = handler

    @override
    async def call_member(self, node_id: str, body: bytes, *, timeout_seconds: float) -> bytes:
        named = [peer for peer in self.peers() if peer.node_id == node_id]
        if not named:
            raise NotLeader("no running node has this id")
        newest = min(named, key=lambda peer: peer.last_contact_seconds or 0.0)
        return await self._links.call(newest.raft_id, self.term, Service.MEMBER, body, timeout_seconds)

    @override
    def serve_members(self, handler: Handler) -> None:
        self._handlers[Service.MEMBER] = handler

    @override
    def announce(self, *, is_sealed: bool, api_address: str, version: str, hostname: str) -> None:
        self._announcer.describe(is_sealed=is_sealed, api_address=api_address, version=version, hostname=hostname)
        self._replica.set_sealed(is_sealed)
        self._is_due.set()

    @override
    def announce_snapshots(self, snapshots: SnapshotStatus) -> None:
        self._announcer.set_snapshots(snapshots)

    def _announcement_changed(self) -> None:
        self._links.announce()
        # A failed call to the store can change this node's health, and so its announcement. If that started a round of
        # housekeeping, each failed call would start the next one.
        if not self.store_fault:
            self._is_due.set()

    # -- Membership --

    @override
    def cluster_version(self) -> int:
        head = self._replica.head
        return PROTOCOL if head is None else max(head.version, PROTOCOL_MIN)

    @override
    async def finish_upgrade(self) -> None:
        await self._roster.read()  # An older node may have just started.
        version = min(peer.protocol or 0 for peer in self.peers())
        if version > self.cluster_version():
            await self._replica.amend(version=version)

    @override
    def peers(self) -> Sequence[Peer]:
        return self._roster.peers(self._replica.leader)

    @property
    @override
    def has_removed_members(self) -> bool:
        return False

    @property
    @override
    def store_fault(self) -> str:
        return self.health.message(Check.STORE)

    @property
    @override
    def discovery(self) -> None:
        return None

    @property
    @override
    def cluster_id(self) -> str:
        return self._replica.head.cluster_id if self._replica.head else ""

    @property
    @override
    def committed_index(self) -> int:
        head = self._replica.head
        return max(self._machine.applied[0], 0 if head is None else head.committed)

    @override
    async def look_for_cluster(self) -> None:
        await self._replica.look_for_cluster()

    @override
    async def bootstrap(self, cluster_id: str) -> Mapping[str, bytes]:
        key_pem = certificates.new_private_key()
        await self._replica.bootstrap(cluster_id, Authority(key_pem).fingerprint)
        return {"authority_key": key_pem}

    @override
    async def finish_bootstrap(self) -> None:
        await self._replica.amend(is_founded=True)
        self._is_due.set()

    @override
    def set_authority_key(self, key_pem: Callable[[], bytes | None]) -> None:
        self._roster.authority_key = key_pem

    @override
    def authority_changed(self) -> None:
        self._is_due.set()

    @override
    def next_authority(self, key_pem: bytes) -> bytes:
        head = self._replica.head
        authority = Authority.decode(key_pem)
        if head is None or head.authority != authority.fingerprint:
            raise NotLeader("the store's head names another authority")
        return authority.successor(head.cluster_id, self._runtime.utc_now()).encode()

    @override
    async def own_authority(self, key_pem: bytes) -> bytes:
        head = self._replica.head
        authority = Authority.decode(key_pem)
        # After the restore of another cluster's snapshot, the key is that cluster's. Then a new authority replaces it.
        if head is None or head.authority not in (authority.fingerprint, authority.previous):
            key_pem = certificates.new_private_key()
            await self._replica.amend(authority=Authority(key_pem).fingerprint)
        return key_pem

    @override
    async def step_down(self) -> None:
        has_successor = any(not rank.has_failed for rank in self._roster.successor_ranks(self._links.reaches))
        # The argument is the time in which this node claims no new term, so that a successor can be first.
        await self._replica.step_down(self._timing.round_seconds if has_successor else 0.0)

    @override
    def set_autopilot_rules(self, rules: AutopilotRules) -> None:
        """Do nothing: there are no votes to give or take."""

    @override
    async def admit(self, new: NewMember, authority_key_pem: bytes) -> JoinTicket:
        raise JoinRejected(NO_JOINS)

    @override
    def join_request(self) -> JoinRequest:
        raise JoinRejected(NO_JOINS)

    @override
    async def join(self, ticket: JoinTicket, private_key_pem: bytes) -> None:
        raise JoinRejected(NO_JOINS)

    @override
    async def remove(self, node_id: str) -> bool:
        raise RemovalRejected(NO_VOTES)

    @override
    async def promote(self, node_id: str) -> bool:
        raise RemovalRejected(NO_VOTES)

    @override
    async def demote(self, node_id: str) -> bool:
        raise RemovalRejected(NO_VOTES)
