"""One node's part in the cluster, as other packages see it: `Replica`, `Peers` and `Membership` in one object.

    detached ─ bootstrap or join ─▶ taking part ─ removal ─▶ removed
       ▲ no identity in the log        ▲ start() finds the identity again

This module has only the transitions between these states. A node that takes part has the components of a member
(`components.py`), and most methods here just call them. Their main loop is `cluster/replication/driver.py`.

The node's *identity* (`Identity` in `membership/records.py`) is stored with its log, unencrypted, so that a sealed node can
take part. It has these parts, among others:

* The *incarnation* is a random id of the data directory.
* The *Raft id* is the node's id as a member. It is 0 while the node is detached.
* The node's certificate comes from the *authority*, the CA with whose certificates the members connect to each other.
* The *seed* is the membership at the time of joining. It applies until the log has a newer one.

A cluster starts with one entry that admits its founder, so the log contains the complete membership.
"""

import asyncio
import contextlib
import datetime as dt
import logging
import random
import ssl
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final, override

from msgspec import Struct, structs

from conclave.cluster.announcing import Announcer
from conclave.cluster.clocks import Clocks
from conclave.cluster.errors import (
    CannotListen,
    ClusterError,
    DiskFailed,
    JoinRejected,
    NoQuorum,
    NotLeader,
    WrongDirectory,
)
from conclave.cluster.features import PROTOCOL, PROTOCOL_MIN
from conclave.cluster.health import Check, Health
from conclave.cluster.membership.authority import Authority
from conclave.cluster.membership.records import (
    INCARNATION_BYTES,
    RECORD_VERSION,
    Identity,
    Member,
    MembershipRecord,
    change_for,
    decode_identity,
    encode_identity,
    encode_record,
    with_seed_version,
)
from conclave.cluster.node.components import Components
from conclave.cluster.node.dispatch import Handler
from conclave.cluster.node.member_changes import new_raft_id
from conclave.cluster.raft import ConfChangeKind, ConfState, CorruptLog, encode_conf_change
from conclave.cluster.replica import (
    AutopilotRules,
    ClusterNode,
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
from conclave.cluster.replication.compaction import TRAILING_ENTRIES
from conclave.cluster.replication.persistence import (
    Append,
    InlineWriter,
    Job,
    Reset,
    SaveIdentity,
    ThreadWriter,
    Writer,
)
from conclave.cluster.replication.snapshot_install import recovery, written
from conclave.cluster.runtime import REAL, NodeRuntime
from conclave.cluster.timing import Timing
from conclave.cluster.transport.certificates import (
    MEMBER_VALIDITY,
    client_context,
    days_left,
    new_authority,
    new_private_key,
    new_request,
    server_context,
    sign_request,
)
from conclave.cluster.transport.frames import Announce, Service
from conclave.cluster.transport.tls import Local, TlsTransport, Transport, listen
from conclave.storage.state.store import StateStore
from conclave.storage.wal.store import LogStore

log = logging.getLogger(__name__)

FOUNDING_SECONDS_MAX: Final = 10.0
WRITE_SECONDS_MAX: Final = 30.0
"""Time limit for storing this node's identity."""
FOUNDING_TERM: Final = 1
NO_HARD_STATE: Final = (0, 0, 0)
"""The *hard state* of a new log. Raft stores these three numbers with its entries: term, vote and commit index."""

TransportFactory = Callable[[Identity], Transport]
"""Creates the transport once this node has an identity."""
OpenWriter = Callable[[Callable[[str, bool], None]], Writer]
"""Creates the writer of the log. The callback gets the message of a fault, and whether the fault is permanent."""


class NodeSettings(Struct, frozen=True):
    """The settings for operators.

    Attributes:
        performance_multiplier: scales every duration of consensus; 1.0 to 10.0 as in Vault, less in tests.
        autopilot: the rules for members until the core sets others.
        trailing_entries: number of entries to keep for peers that were away.
        certificate_seconds: validity of members' certificates, in whole seconds.
        confirms_reads: whether a majority confirms each read while this node leads, instead of a read lease.
    """

    performance_multiplier: float = 1.0
    autopilot: AutopilotRules = AutopilotRules()
    trailing_entries: int = TRAILING_ENTRIES
    certificate_seconds: float = MEMBER_VALIDITY.total_seconds()
    confirms_reads: bool = False

    @property
    def certificate_validity(self) -> dt.timedelta:
        return dt.timedelta(seconds=self.certificate_seconds)


class Node(ClusterNode):
    """A node. Every method runs on the event loop.

    Args:
        node_id: its name, unique in the cluster.
        cluster_address: its address for peers, "host:port".
        log, state: its storage; not closed with the node.
        machine: receives committed entries.
        connect: creates the transport.
        settings: see `NodeSettings`.
        use_threads: False accesses the storage on the event loop, for storage in memory.
        runtime: time and randomness.
        open_writer: creates the writer of the log, with a callback for faults; None: depends on `use_threads`.
    """

    def __init__(
        self,
        *,
        node_id: str,
        cluster_address: str,
        log: LogStore,
        state: StateStore,
        machine: StateMachine,
        connect: TransportFactory,
        settings: NodeSettings = NodeSettings(),  # noqa: B008  # frozen
        use_threads: bool = True,
        runtime: NodeRuntime = REAL,
        open_writer: OpenWriter | None = None,
    ) -> None:
        self.health = Health()
        self.clocks = Clocks(node_id, runtime.clock, runtime.utc_now)
        self.on_read_lease: Callable[[float, int], None] | None = None  # Set from outside; see `ClusterNode`.
        self._node_id = node_id
        self._log = log
        self._state = state
        self._machine = machine
        self._connect = connect
        self._settings = settings
        self._rules = settings.autopilot
        self._authority_key: Callable[[], bytes | None] = lambda: None
        self._timing = Timing(settings.performance_multiplier, settings.confirms_reads)
        self._use_threads = use_threads
        self._runtime = structs.replace(runtime, utc_now=self.clocks.utc_now)
        self._open_writer = open_writer
        self._executor: ThreadPoolExecutor | None = None
        self._writer: Writer | None = None
        self._identity: Identity | None = None
        self._part: Components | None = None  # None unless this node takes part
        self._is_storing_membership = False
        self._writing: set[asyncio.Future[None]] = set()  # the waits of `_write`, which `_disk_failed` may cancel
        self._handlers: dict[Service, Handler] = {Service.APPLICATION: _not_serving, Service.MEMBER: _not_serving}
        # An announcement is what a node regularly tells its peers about itself. So far, only name and address are known.
        first = Announce(
            node_id,
            cluster_address,
            api_address="",
            version="",
            hostname="",
            is_sealed=None,
            applied_index=0,
            last_index=0,
            last_term=0,
        )
        self._announcer = Announcer(first, self.health, runtime.random_bytes, self._announcement_changed)

    @override
    async def start(self) -> None:
        """Start in the state that the data directory contains: detached, member, or removed.

        Raises:
            WrongDirectory: it belongs to another node.
            ValueError: its identity is corrupt, or a newer version wrote it.
        """
        loop = asyncio.get_running_loop()
        if self._use_threads:
            self._executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix="node")
            self._writer = ThreadWriter(self._log, loop.call_soon_threadsafe, self._disk_failed, self._runtime.clock)
        elif self._open_writer is not None:
            self._writer = self._open_writer(self._disk_failed)
        else:
            self._writer = InlineWriter(self._log, loop.call_soon, self._disk_failed)
        try:
            self._identity = await self._load_identity()
            if self._identity.raft_id and not self._identity.is_removed:
                await self._take_part(self._identity)
        except BaseException:
            await self._close()
            raise

    async def _load_identity(self) -> Identity:
        stored = self._log.get_identity()
        if not stored:
            identity = Identity(RECORD_VERSION, self._runtime.random_bytes(INCARNATION_BYTES), self._node_id)
            await self._write(SaveIdentity(encode_identity(identity)))
            return identity
        identity = decode_identity(stored)
        if identity.raft_id and identity.node_id != self._node_id:
            raise WrongDirectory(
                f"the data directory belongs to node {identity.node_id!r}, not to {self._node_id!r}; "
                "give this node its own directory, or its own name back"
            )
        job = recovery(identity, self._machine.applied, self._log.hard_state)
        if job is not None:
            log.info("finishing the installation of a snapshot")
            await self._write(job)
            identity = decode_identity(self._log.get_identity())
        # Every release checks the version of the seed. Raising it keeps out older ones, which would misread new data.
        if identity.raft_id and (raised := with_seed_version(identity, PROTOCOL_MIN)) != identity:
            log.warning("an older release wrote this data directory, and can no longer open it")
            identity = raised
            await self._write(SaveIdentity(encode_identity(identity)))
        return structs.replace(identity, node_id=self._node_id)

    async def _take_part(self, identity: Identity, transport: Transport | None = None) -> None:
        transport = transport or self._connect(identity)
        try:
            part = Components(
                identity,
                timing=self._timing,
                rules=self._rules,
                trailing_entries=self._settings.trailing_entries,
                transport=transport,
                log=self._log,
                state=self._state,
                machine=self._machine,
                writer=self._the_writer,
                run_in_thread=self._run_in_thread,
                announcement=lambda: self._announcer.current,
                health=self.health,
                clocks=self.clocks,
                handlers=self._handlers,
                authority_key=lambda: self._authority_key(),  # noqa: PLW0108  # it may be set later
                validity=self._settings.certificate_validity,
                runtime=self._runtime,
            )
        except CorruptLog as error:
            # The process keeps running to report this: an operator must decide what to do with its disk.
            log.critical("this node cannot take part", extra={"reason": str(error)})
            self.health.report(Check.LOG, str(error))
            await transport.close()
            return
        self._part = part
        part.driver.on_read_lease = self.on_read_lease
        await part.start()
        if days_left(identity.certificate_pem, self._runtime.utc_now()) < 0:
            log.warning("this node's certificate expired while it was away; unseal it to let it take part again")

    @override
    async def stop(self, *, hand_over: bool = True) -> None:
        """Stop: hand over leadership if possible, then close connections and threads."""
        part = self._part
        if part is not None and hand_over and not part.driver.is_only_voter:
            with contextlib.suppress(ClusterError):
                await part.members.step_down()
        await self._close()

    async def _close(self) -> None:
        part, self._part = self._part, None
        if part is not None:
            await part.stop()
        writer, self._writer = self._writer, None
        executor, self._executor = self._executor, None
        if executor is not None:
            if writer is not None:
                await asyncio.get_running_loop().run_in_executor(executor, writer.close)
            executor.shutdown(wait=True)

    # -- the state of this node --

    @property
    @override
    def store_fault(self) -> str:
        return ""  # Only a node on an external store has such faults.

    # -- Replica --

    @property
    @override
    def node_state(self) -> NodeState:
        if self._part is not None:
            return self._part.driver.node_state
        if self._identity is None or self._identity.raft_id == 0:
            return NodeState.DETACHED
        # A member has no components if its log is corrupt, or if it has stopped. It then counts as a follower.
        return NodeState.REMOVED if self._identity.is_removed else NodeState.FOLLOWER

    @property
    @override
    def leader(self) -> Peer | None:
        part = self._part
        if part is None or not part.driver.leader:
            return None
        leader_id = part.driver.leader
        return part.roster.peer(leader_id, leader=leader_id, now=self._runtime.clock())

    @property
    @override
    def term(self) -> int:
        if self._part is not None:
            return self._part.driver.term
        term, _vote, _commit_index = self._log.hard_state
        return term

    @override
    def propose(self, data: bytes | OpenEntry) -> LogPosition:
        if self._part is None:
            raise NotLeader("this node is not part of a cluster")
        return self._part.driver.propose(data)

    @override
    def has_read_lease(self) -> bool:
        return self._part is not None and self._part.driver.has_read_lease()

    @override
    async def read_barrier(self) -> int:
        if self._part is None:
            raise NoQuorum("this node is not part of a cluster")
        return await self._part.driver.read_barrier()

    # -- Peers --

    @property
    @override
    def redirect_address(self) -> str:
        return ""  # Only a node on an external store has such an address.

    @override
    async def call_leader(self, body: bytes, *, timeout_seconds: float) -> bytes:
        return await self._joined().links.call_leader(Service.APPLICATION, body, timeout_seconds=timeout_seconds)

    @override
    def serve(self, handler: Handler) -> None:
        self._handlers[Service.APPLICATION] = handler

    @override
    async def call_member(self, node_id: str, body: bytes, *, timeout_seconds: float) -> bytes:
        return await self._joined().links.call_member(node_id, body, timeout_seconds=timeout_seconds)

    @override
    def serve_members(self, handler: Handler) -> None:
        self._handlers[Service.MEMBER] = handler

    @override
    def announce(self, *, is_sealed: bool, api_address: str, version: str, hostname: str) -> None:
        self._announcer.describe(is_sealed=is_sealed, api_address=api_address, version=version, hostname=hostname)

    @override
    def announce_snapshots(self, snapshots: SnapshotStatus) -> None:
        self._announcer.set_snapshots(snapshots)

    def _announcement_changed(self) -> None:
        if self._part is not None:
            self._part.links.announce()
            self._part.housekeeping.wake()

    # -- Membership --

    @override
    def cluster_version(self) -> int:
        return PROTOCOL if self._part is None else self._part.roster.cluster_version()

    @override
    async def finish_upgrade(self) -> None:
        await self._joined().members.finish_upgrade()

    @override
    def peers(self) -> Sequence[Peer]:
        part = self._part
        peers = part.roster.peers(part.driver.leader, self._runtime.clock()) if part is not None else ()
        return tuple(
            structs.replace(each, clock_offset_seconds=self.clocks.offset_seconds(each.node_id)) for each in peers
        )

    @property
    @override
    def has_removed_members(self) -> bool:
        return self._part is not None and bool(self._part.roster.record.removed)

    @property
    @override
    def discovery(self) -> Discovery | None:
        return self._part.discovery if self._part is not None else None

    @property
    @override
    def cluster_id(self) -> str:
        return self._identity.cluster_id if self._identity else ""

    @property
    @override
    def committed_index(self) -> int:
        if self._part is not None:
            return self._part.driver.commit_index
        _term, _vote, commit_index = self._log.hard_state
        return commit_index

    @override
    async def look_for_cluster(self) -> None:
        """Do nothing: a node belongs to a cluster only by founding or joining it."""

    @override
    async def bootstrap(self, cluster_id: str) -> Mapping[str, bytes]:
        """Found a cluster, and return the key of its new authority.

        Raises:
            JoinRejected: this node belongs to a cluster already.
            NoQuorum: its own disk did not respond in time.
        """
        detached = self._detached()
        raft_id = new_raft_id(self._runtime.random_bytes)
        now = self._runtime.utc_now()
        key = new_private_key()
        authority_pem, authority_key_pem = new_authority(cluster_id, now)
        certificate_pem = sign_request(
            new_request(key, self._node_id),
            cluster_id=cluster_id,
            raft_id=raft_id,
            node_id=self._node_id,
            authority_pem=authority_pem,
            authority_key_pem=authority_key_pem,
            now=now,
            validity=self._settings.certificate_validity,
        )
        announce = self._announcer.current
        member = Member(raft_id, self._node_id, announce.cluster_address, announce.api_address, detached.incarnation)
        identity = structs.replace(
            detached,
            cluster_id=cluster_id,
            raft_id=raft_id,
            certificate_pem=certificate_pem,
            authority_pem=authority_pem,
            private_key_pem=key,
            seed=encode_record(MembershipRecord(PROTOCOL, ConfState((raft_id,)), (member,))),
        )
        transport = self._listening(identity)
        kind, data = encode_conf_change(change_for(ConfChangeKind.ADD_VOTER, member, version=PROTOCOL))
        # The hard state is (term, vote, commit index), so the first entry is committed from the start.
        index = 1
        first = Append(hard_state=(FOUNDING_TERM, 0, index), entries=[(FOUNDING_TERM, index, int(kind), data)])
        await self._become_member(identity, transport, _empty_log(detached), first)
        watch = self._joined().driver.watch
        if not await watch.until(lambda: self.node_state is NodeState.LEADER, timeout_seconds=FOUNDING_SECONDS_MAX):
            raise NoQuorum("the only member of the new cluster did not become the leader; see its log")
        return {"authority_key": authority_key_pem}

    @override
    async def finish_bootstrap(self) -> None:
        """Do nothing: no node can join before the first records exist."""

    @override
    async def admit(self, new: NewMember, authority_key_pem: bytes) -> JoinTicket:
        return await self._joined().members.admit(new, authority_key_pem)

    @override
    def join_request(self) -> JoinRequest:
        """Create a key pair and a request to join.

        Raises:
            JoinRejected: this node belongs to a cluster already.
        """
        detached = self._detached()
        key = new_private_key()
        request_pem = new_request(key, self._node_id)
        return JoinRequest(
            self._node_id, self._announcer.current.cluster_address, request_pem, key, detached.incarnation, PROTOCOL
        )

    @override
    async def join(self, ticket: JoinTicket, private_key_pem: bytes) -> None:
        """Become a member.

        Raises:
            JoinRejected: this node belongs to a cluster already, or the ticket is not for this key.
        """
        detached = self._detached()
        identity = structs.replace(
            detached,
            cluster_id=ticket.cluster_id,
            raft_id=ticket.raft_id,
            certificate_pem=ticket.certificate_pem,
            authority_pem=ticket.authority_pem,
            private_key_pem=private_key_pem,
            seed=ticket.membership,
        )
        identity = with_seed_version(identity, PROTOCOL_MIN)
        try:
            transport = self._listening(identity)
        except ssl.SSLError as error:
            raise JoinRejected(f"the certificate issued by the cluster does not match: {error}") from error
        await self._become_member(identity, transport, _empty_log(detached))

    def _listening(self, identity: Identity) -> Transport:
        """Return a transport for a new member. Its address may have been taken by others after the start of the process.

        Raises:
            CannotListen: the address is not available.
            ssl.SSLError: the identity's certificate and key do not match.
        """
        try:
            return self._connect(identity)
        except ssl.SSLError:  # It is a subclass of OSError, but says nothing about the address.
            raise
        except OSError as error:
            raise CannotListen(f"cannot listen for the other nodes: {error.strerror}") from error

    async def _become_member(self, identity: Identity, transport: Transport, *jobs: Job) -> None:
        """Write these jobs, then the identity: until that is stored, this node remains detached, and can try again."""
        self._is_storing_membership = True
        try:
            for job in (*jobs, SaveIdentity(encode_identity(identity))):
                await self._write(job)
        except BaseException:
            await transport.close()
            raise
        else:
            self._identity = identity
        finally:
            self._is_storing_membership = False
        await self._take_part(identity, transport)
        self._machine.node_state_changed(self.node_state, self.term)

    @override
    async def remove(self, node_id: str) -> bool:
        return await self._joined().members.remove(node_id)

    @override
    async def promote(self, node_id: str) -> bool:
        return await self._joined().members.promote(node_id)

    @override
    async def demote(self, node_id: str) -> bool:
        return await self._joined().members.demote(node_id)

    @override
    def set_autopilot_rules(self, rules: AutopilotRules) -> None:
        self._rules = rules
        if self._part is not None:
            self._part.roster.rules = rules

    @override
    def set_authority_key(self, key_pem: Callable[[], bytes | None]) -> None:
        self._authority_key = key_pem

    @override
    def authority_changed(self) -> None:
        if self._part is not None:
            self._part.renewal.has_news = True

    @override
    def next_authority(self, key_pem: bytes) -> bytes:
        authority = Authority.decode(key_pem)
        identity = self._joined().identity
        if not authority.continues(identity.authority_pem):
            raise NotLeader("the state has another cluster's authority")
        return authority.successor(identity.cluster_id, self._runtime.utc_now()).encode()

    @override
    async def own_authority(self, key_pem: bytes) -> bytes:
        return await self._joined().own_authority(key_pem)

    @override
    async def step_down(self) -> None:
        await self._joined().members.step_down()

    # -- helpers --

    def _detached(self) -> Identity:
        """Return the identity of a node that may found or join a cluster; otherwise raise `JoinRejected`."""
        if self._identity is None or self._identity.raft_id:
            raise JoinRejected("this node belongs to a cluster already; wipe its data directory first")
        if self._is_storing_membership:
            raise JoinRejected("this node is already joining a cluster")
        return self._identity

    def _joined(self) -> Components:
        if self._part is None:
            raise NotLeader("this node is not part of a cluster")
        return self._part

    @property
    def _the_writer(self) -> Writer:
        assert self._writer is not None, "start() comes first"
        return self._writer

    async def _write(self, job: Job) -> None:
        """Wait until a job is durable.

        Raises:
            DiskFailed: it could not be written, or not in time.
        """
        writing = asyncio.ensure_future(written(self._the_writer, job))
        self._writing.add(writing)
        try:
            async with asyncio.timeout(WRITE_SECONDS_MAX):
                await writing
        except TimeoutError:
            raise DiskFailed("the disk does not respond") from None
        except asyncio.CancelledError:
            # A failed disk never finishes the job, so `_disk_failed` reports the fault and cancels the wait.
            if not (fault := self.health.message(Check.LOG)):
                raise
            raise DiskFailed(fault) from None
        finally:
            self._writing.discard(writing)

    async def _run_in_thread[T](self, function: Callable[[], T]) -> T:
        if self._executor is None:
            return function()
        return await asyncio.get_running_loop().run_in_executor(self._executor, function)

    def _disk_failed(self, text: str, is_final: bool) -> None:
        if self._part is not None:
            self._part.driver.disk_failed(text, is_final)
            return
        self.health.report(Check.LOG, text)
        if is_final:
            for writing in self._writing:
                writing.cancel()


def _empty_log(detached: Identity) -> Reset:
    """Return the job that empties the log, in which an interrupted founding may have left its entry."""
    return Reset(index=0, term=0, hard_state=NO_HARD_STATE, identity=encode_identity(detached))


async def _not_serving(_body: bytes, _caller: str) -> bytes:
    raise NotLeader("this node does not serve requests yet")


def tls_transport_factory(listen_address: tuple[str, int]) -> TransportFactory:
    """Return a factory for TLS transports that listen at an address and use a node's own certificate.

    The factory raises OSError if the address is not available, and ssl.SSLError if certificate and key do not match.
    """

    def connect(identity: Identity) -> Transport:
        pems = {
            "certificate_pem": identity.certificate_pem,
            "private_key_pem": identity.private_key_pem,
            "authority_pem": identity.authority_pem,
        }
        server = server_context(**pems)
        client = client_context(**pems)
        return TlsTransport(
            Local(identity.cluster_id, identity.raft_id, identity.incarnation),
            listen(listen_address),
            server=server,
            client=client,
            random=random.random,
        )

    return connect
