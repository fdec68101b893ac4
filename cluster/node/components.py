"""One node's part in a cluster, from the assignment of its identity until it stops: creates and connects the components.

    transport ─▶ links ─▶ driver ─▶ writer, state machine
                   │         ▲
       roster, rpcs, snapshots, repair, members, housekeeping

This module builds the components, passes events between them, and stops every task that it started.
Each component has its own file; `node.py` is the interface for other packages.

    transport      the connections to the peers
    links          dispatches received frames, and chooses the connection for each sent one
    driver         the loop around Raft; this class is its `Observer`
    writer         the thread that writes the log, and this node's `Identity`
    roster         the members, and their latest *announcements*: the status that each node sends once a second
    rpcs           requests to other nodes, which wait for a response
    snapshots      `sender` and `receiver` copy a whole state from one member to another
    repair         replaces a corrupt state by that of another member
    members        performs membership changes on the leader
    housekeeping   the periodic work
    discovery      exchanges addresses with nodes that this one has lost
    renewal        renews this node's certificate, which the cluster's own certificate *authority* signs
"""

import asyncio
import contextlib
import datetime as dt
import logging
import random
from collections.abc import Callable
from typing import Final, override

from msgspec import structs

from conclave.cluster.clocks import Clocks
from conclave.cluster.errors import DiskFailed, NotAlone
from conclave.cluster.features import PROTOCOL
from conclave.cluster.health import Health, LeaderWatch
from conclave.cluster.membership.authority import Authority, Issued
from conclave.cluster.membership.records import (
    Identity,
    MembershipRecord,
    decode_record,
    encode_identity,
    version_of,
    with_seed_version,
)
from conclave.cluster.membership.renewal import Renewal
from conclave.cluster.membership.roster import Roster
from conclave.cluster.node.discovery import Discovery
from conclave.cluster.node.dispatch import OUTDATED_TEXT, Handler, Links
from conclave.cluster.node.housekeeping import Housekeeping
from conclave.cluster.node.member_changes import Members
from conclave.cluster.node.repair import Repair, is_in_doubt
from conclave.cluster.raft import AppendJob, ConfChangeV2, Snapshot
from conclave.cluster.replica import AutopilotRules, NodeState, StateMachine
from conclave.cluster.replication.driver import Driver, Observer
from conclave.cluster.replication.persistence import SaveIdentity, Writer
from conclave.cluster.replication.snapshot_install import install, swap_state, written
from conclave.cluster.replication.snapshot_transfer import RunInThread, SnapshotReceiver, SnapshotSender, TransferFailed
from conclave.cluster.runtime import NodeRuntime
from conclave.cluster.timing import Timing
from conclave.cluster.transport.certificates import new_authority, new_private_key, new_request, sign_request
from conclave.cluster.transport.frames import Announce, Channel, ChunkRequest, Service
from conclave.cluster.transport.rpc import Rpcs
from conclave.cluster.transport.tls import Transport
from conclave.storage.errors import UnsupportedFormat
from conclave.storage.state.store import StateStore
from conclave.storage.wal.store import LogStore

log = logging.getLogger(__name__)

SOURCE_LOST_SECONDS_MAX: Final = 1.0
"""How long the sender of a snapshot may be disconnected before the receiver gives up."""


class Components(Observer):
    """The components of a member node.

    Args:
        identity: this node's identity as a member.
        timing: durations.
        rules: of autopilot.
        trailing_entries: number of entries kept for peers that were away.
        transport: the connections to the peers; closed with this object.
        log, state, machine, writer: this node's storage; they outlive this object.
        run_in_thread: runs functions that block on the disk.
        announcement: this node's data for its peers: id, addresses, version, whether it is sealed.
        handlers: of RPCs, by service; read at each request. The cluster's own services are added to it.
        authority_key: the cluster authority's private key, PEM; None while this node is sealed.
        validity: of members' certificates.
        runtime: time and randomness.

    Raises:
        CorruptLog: log and state contradict each other; nothing has been started.
    """

    def __init__(
        self,
        identity: Identity,
        *,
        timing: Timing,
        rules: AutopilotRules,
        trailing_entries: int,
        transport: Transport,
        log: LogStore,
        state: StateStore,
        machine: StateMachine,
        writer: Writer,
        run_in_thread: RunInThread,
        announcement: Callable[[], Announce],
        health: Health,
        clocks: Clocks,
        handlers: dict[Service, Handler],
        authority_key: Callable[[], bytes | None],
        validity: dt.timedelta,
        runtime: NodeRuntime,
    ) -> None:
        self.identity = identity
        self.transport = transport
        self._state = state
        self._machine = machine
        self._writer = writer
        self._announcement = announcement
        self._clocks = clocks
        self._clock = runtime.clock
        self._utc_now = runtime.utc_now
        self._validity = validity
        self._install_task: asyncio.Task[None] | None = None
        self._repair_task: asyncio.Task[None] | None = None
        self._replacing = asyncio.Lock()  # one snapshot at a time
        self._closing: asyncio.Task[None] | None = None  # closes the transport after this node's removal
        self._seed = decode_record(identity.seed)  # the members at the time when this node joined
        self.roster = Roster(identity.raft_id, rules)
        self.sender = SnapshotSender(
            state, machine, run_in_thread, self._clock, runtime.random_bytes, lambda: is_in_doubt(health.conditions)
        )
        self.receiver = SnapshotReceiver(state, self._request_chunk, run_in_thread)
        source = random.Random(runtime.random_bytes(16))
        # Both values are announced. A new session tells the peers that this node has restarted. If its log then began with
        # fewer entries than it had applied before, they know that it runs on an older copy of its disk
        # (`membership/roster.py`).
        self._session = source.randrange(1, 2**63)
        self._began_with_index = log.last_index
        self.rpcs = Rpcs(
            send=lambda peer, frame: transport.send(peer, Channel.BULK, frame), first_id=source.randrange(2**62)
        )
        self.driver = Driver(
            raft_id=identity.raft_id,
            timing=timing,
            log=log,
            machine=machine,
            writer=writer,
            send=lambda peer, channel, frame: self.links.send(peer, channel, frame),  # noqa: PLW0108  # links come later
            take_snapshot=lambda index: self.sender.take(index_min=index),
            observer=self,
            health=health,
            clock=self._clock,
            random=source,
        )
        self.links = Links(
            identity.raft_id,
            transport=transport,
            roster=self.roster,
            driver=self.driver,
            rpcs=self.rpcs,
            sender=self.sender,
            receiver=self.receiver,
            handlers=handlers,
            health=health,
            clocks=clocks,
            announcement=self.announcement,
            clock=self._clock,
        )
        self.members = Members(
            lambda: self.identity,
            self.driver,
            self.roster,
            self.links,
            timing=timing,
            validity=validity,
            runtime=runtime,
        )
        self.discovery = Discovery(
            lambda: self.identity,
            self.links,
            address=lambda: self._announcement().cluster_address,
            takes_part=lambda: not self.identity.is_removed and not self.driver.is_halted,
            runtime=runtime,
        )
        self.renewal = Renewal(
            lambda: self.identity,
            record=lambda: self.driver.record,
            authority_key=authority_key,
            call_leader=lambda body, seconds: self.links.call_leader(
                Service.CERTIFICATE, body, timeout_seconds=seconds
            ),
            adopt=self._adopt,
            is_draining=transport.is_draining,
            validity=validity,
            clock=self._clock,
            utc_now=runtime.utc_now,
        )
        self._repair = Repair(
            health=health,
            driver=self.driver,
            roster=self.roster,
            rpcs=self.rpcs,
            sender=self.sender,
            replace=self._replace_state,
            replacing=self._replacing,
            clock=self._clock,
        )
        handlers[Service.STATE] = self._repair.respond
        handlers[Service.MEMBERSHIP] = self.members.serve_removal
        handlers[Service.DEMOTION] = self.members.serve_demotion
        handlers[Service.CERTIFICATE] = self.renewal.respond
        self.housekeeping = Housekeeping(
            driver=self.driver,
            links=self.links,
            members=self.members,
            renewal=self.renewal,
            roster=self.roster,
            sender=self.sender,
            writer=writer,
            log=log,
            machine=machine,
            announcement=self.announcement,
            leader_watch=LeaderWatch(health, timing.leaderless_seconds),
            trailing_entries=trailing_entries,
            clock=self._clock,
            utc_now=runtime.utc_now,
        )

    async def start(self) -> None:
        """Start to take part."""
        # The members first, because connecting peers are checked against them.
        self.roster.set_record(self._effective(self.driver.record))
        self.roster.announced(self.identity.raft_id, self.announcement())
        await self.transport.start(self.links)
        self.membership_changed(self.driver.record)
        self.driver.ticker.start()
        self.housekeeping.start()
        self._repair_task = asyncio.get_running_loop().create_task(self._repair.run(), name="repair")
        self.driver.schedule()

    async def stop(self) -> None:
        """Stop taking part. This does not hand over leadership; call `Members.step_down` before."""
        self.driver.ticker.stop()
        await self.housekeeping.stop()
        self.links.announce()  # so that the peers know this node's position when it returns
        self.driver.close()
        self.receiver.close()
        for task in filter(None, (self._install_task, self._repair_task)):
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
        await self.rpcs.close()
        await (self._closing or self.transport.close())
        await self.sender.close()

    def announcement(self) -> Announce:
        """Return this node's announcement, with the position of its log."""
        last = self.driver.last_entry
        return structs.replace(
            self._announcement(),
            applied_index=self.driver.applied_index,
            last_index=last.index,
            last_term=last.term,
            session=self._session,
            began_with_index=self._began_with_index,
            protocol=PROTOCOL,
            authority_serial=self.renewal.serial,
            clock=self._clocks.reading(),
        )

    # -- driver.Observer --

    @override
    def node_state_changed(self, node_state: NodeState) -> None:
        self.housekeeping.wake()
        if node_state is NodeState.REMOVED:
            self.identity = structs.replace(self.identity, is_removed=True)
            self._writer.submit(SaveIdentity(encode_identity(self.identity)), lambda: None)
            self.driver.ticker.stop()
            self.rpcs.give_up("this node has been removed")
            # Its peers ignore it, and would only reject further connections.
            self._closing = asyncio.get_running_loop().create_task(self.transport.close(), name="close transport")

    @override
    def leader_changed(self, leader: int) -> None:
        self.housekeeping.wake()
        if leader:  # 0 means that no leader is known.
            self.rpcs.superseded(leader)

    @override
    def change_received(self, change: ConfChangeV2) -> None:
        """Make older programs reject this directory before its log has entries that they would misread.

        The change that finishes an upgrade has a higher protocol version. That version is stored in the identity's `seed`,
        which every release checks before it takes part (`membership/records.py`).

        Raises:
            UnsupportedFormat: this program is such an older one. The driver halts, and stores nothing.
        """
        if (version := version_of(change)) > PROTOCOL:
            raise UnsupportedFormat(OUTDATED_TEXT)
        if (raised := with_seed_version(self.identity, version)) != self.identity:
            self.identity = raised
            self._writer.submit(SaveIdentity(encode_identity(raised)), lambda: None)

    @override
    def membership_changed(self, record: MembershipRecord) -> None:
        self.housekeeping.wake()
        self.links.set_members(self._effective(record))

    def _effective(self, record: MembershipRecord) -> MembershipRecord:
        """Return the members to connect to. Until the log contains this node's admission, those of the seed count."""
        is_known = record.member(self.identity.raft_id) is not None or self.identity.raft_id in record.removed
        return record if is_known else self._seed

    @override
    def snapshot_received(self, job: AppendJob, source: int) -> None:
        self._install_task = asyncio.get_running_loop().create_task(self._install(job, source), name="install snapshot")

    # -- certificate --

    async def own_authority(self, key_pem: bytes) -> bytes:
        """Return the key of this node's authority; see `replica.Membership.own_authority`.

        `key_pem` is the key in the state. After the restore of another cluster's snapshot, it is that cluster's key, and the
        key of this node's authority is lost. This node then creates a new authority.
        """
        identity = self.identity
        now = self._utc_now()
        if Authority.decode(key_pem).continues(identity.authority_pem):
            return key_pem
        if [member.raft_id for member in self.driver.record.members] != [identity.raft_id]:
            raise NotAlone("there are other members, and their authority has another key than the available one")
        authority_pem, authority_key_pem = new_authority(identity.cluster_id, now)
        private_key_pem = new_private_key()
        certificate_pem = sign_request(
            new_request(private_key_pem, identity.node_id),
            cluster_id=identity.cluster_id,
            raft_id=identity.raft_id,
            node_id=identity.node_id,
            authority_pem=authority_pem,
            authority_key_pem=authority_key_pem,
            now=now,
            validity=self._validity,
        )
        await self._adopt(Issued(certificate_pem, authority_pem), private_key_pem)
        if self.identity.authority_pem != authority_pem:
            raise DiskFailed("a snapshot is being installed, and nothing else can be stored until that ends")
        log.info("created a new authority for this cluster")
        return authority_key_pem

    async def _adopt(self, issued: Issued, private_key_pem: bytes) -> None:
        """Store a new certificate, then use it: a certificate in use must still exist after a restart."""
        if self._install_task is not None and not self._install_task.done():
            # An installation marks the stored identity (`Identity.installing`), so that a restart can finish it. Storing the
            # identity now could erase that mark. The renewal is tried again later.
            return
        changed = {
            "certificate_pem": issued.certificate_pem,
            "private_key_pem": private_key_pem,
            "authority_pem": issued.authority_pem,
        }
        self.identity = structs.replace(self.identity, **changed)
        await written(self._writer, SaveIdentity(encode_identity(self.identity)))
        self.transport.renew(**changed)
        self.links.certificate_renewed()

    # -- snapshots --

    def _request_chunk(self, peer: int, request: ChunkRequest) -> bool:
        return self.links.request_chunk(peer, request)

    async def _install(self, job: AppendJob, source: int) -> None:
        snapshot = job.snapshot
        assert snapshot is not None, "only called for jobs with a snapshot"
        log.info("fetching a snapshot", extra={"peer": source, "index": snapshot.meta.index})
        await self._replacing.acquire()
        try:
            await self._fetch(source, snapshot)
            await install(
                snapshot.meta,
                job.hard_state,
                identity=self.identity,
                state=self._state,
                machine=self._machine,
                writer=self._writer,
                close_readers=self.sender.close,
            )
            self.driver.snapshot_installed()  # It rejects the state of a newer version.
        except TransferFailed as error:
            log.warning("cannot fetch a snapshot", extra={"peer": source, "reason": str(error)})
            self.driver.abandon_snapshot()
        except Exception as error:  # the edge of this task: the state may be incomplete
            log.exception("a snapshot could not be installed")
            self.driver.halt(f"a snapshot could not be installed: {error}")
        else:
            log.info("installed a snapshot", extra={"index": snapshot.meta.index})
        finally:
            self._replacing.release()

    async def _replace_state(self, source: int, snapshot: Snapshot) -> None:
        """Replace only the state, for a repair."""
        try:
            await self._fetch(source, snapshot)
        except TransferFailed:
            with contextlib.suppress(OSError):
                self._state.discard_installation()  # It may have filled the disk, which the log needs.
            raise
        await self._machine.prepare_replacement()
        await swap_state(self._state, self._machine, self.sender.close)
        self.driver.applied.skip()  # Raft continues after the last entry of the new state.
        self.membership_changed(self.driver.record)

    async def _fetch(self, source: int, snapshot: Snapshot) -> None:
        watching = asyncio.get_running_loop().create_task(self._watch_source(source), name="watch source")
        try:
            await self.receiver.fetch(source, snapshot)
        finally:
            watching.cancel()
            await asyncio.gather(watching, return_exceptions=True)

    async def _watch_source(self, source: int) -> None:
        """Give up a fetch when its sender has been disconnected for too long."""
        lost_at: float | None = None
        while True:
            await asyncio.sleep(SOURCE_LOST_SECONDS_MAX / 10)
            if self.links.can_request_chunks(source):
                lost_at = None
            elif lost_at is None:
                lost_at = self._clock()
            elif self._clock() - lost_at > SOURCE_LOST_SECONDS_MAX:
                self.receiver.give_up("the sender is gone")
