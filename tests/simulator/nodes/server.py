"""One machine: a disk that lasts, and a process with a real `Node` that comes and goes; and the door for its clients."""

import asyncio
import datetime as dt
from collections.abc import Callable
from random import Random
from typing import Final

from conclave.cluster.errors import ClusterError, NotLeader
from conclave.cluster.health import Check
from conclave.cluster.membership.records import Identity, decode_identity
from conclave.cluster.node.node import Node, NodeSettings
from conclave.cluster.replica import AutopilotRules, NodeState, StateMachine
from conclave.cluster.runtime import NodeRuntime
from conclave.cluster.transport.tls import Local, Transport
from conclave.storage.state.memory import MemoryState
from tests.simulator.linearizability import Kind
from tests.simulator.nodes.checkers import Checkers
from tests.simulator.nodes.disk import Disk, SimulatedWriter
from tests.simulator.nodes.faults import Faults
from tests.simulator.nodes.loop import Process, VirtualLoop
from tests.simulator.nodes.machine import (
    DAMAGE,
    REJECTED,
    UNKNOWN,
    Outcome,
    Register,
    Reply,
    Request,
    decode_reply,
    decode_request,
    encoded,
)
from tests.simulator.nodes.network import Network, SimulatedTransport

EPOCH: Final = dt.datetime(2030, 1, 1, tzinfo=dt.UTC)
FORWARD_SECONDS_MAX: Final = 1.0
APPLY_SECONDS_MAX: Final = 1.5
CERTIFICATE_SECONDS: Final = 8.0
"""So short that it is renewed several times in each play."""

Door = Callable[[Request, Callable[[Reply], None]], None]


class Server:
    """One machine.

    Args:
        name: of the node.
        number: makes its address.
        loop, network, checkers: the world around it.
        random: decides what is random on it.
        faults: what may go wrong here.
        authority_key: the cluster authority's private key, once there is one.
    """

    def __init__(
        self,
        name: str,
        number: int,
        *,
        loop: VirtualLoop,
        network: Network,
        checkers: Checkers,
        random: Random,
        faults: Faults,
        authority_key: Callable[[], bytes | None],
    ) -> None:
        self.name = name
        self.address = f"10.0.0.{number}:8201"
        self.faults = faults
        self.is_up = False
        self.is_sealed = False
        self.is_wiped = False  # its disk was lost while it was a member
        self.raft_id = 0
        self.date_offset = dt.timedelta()
        self.lives: list[Process] = []
        self.disk = Disk(loop, random, Faults())
        self._loop = loop
        self._network = network
        self._checkers = checkers
        self._random = random
        self._authority_key = authority_key
        self._transport: SimulatedTransport | None = None
        self._writer: SimulatedWriter | None = None
        network.names[self.address] = name

    def boot(self) -> asyncio.Task[None]:
        """Begin a new life on what the disk holds."""
        drift = self.faults.drift
        self.process = Process(self._loop, 1.0 + self._random.uniform(-drift, drift), self._random.uniform(0.0, 1000.0))
        self.lives.append(self.process)
        self.is_up = True
        self._build()
        return self.process.start(self._begin(), name=f"start {self.name}")

    def _build(self) -> None:
        self._new_node(self._new_machine())
        self.machine.health = self.node.health
        self._report_damage()
        self.node.serve(self._respond)
        self.node.set_authority_key(lambda: None if self.is_sealed else self._authority_key())
        self.announce(is_sealed=self.is_sealed)

    @property
    def runtime(self) -> NodeRuntime:
        """The clocks and the randomness of its present process."""
        return NodeRuntime(self.process.boot_seconds, self._utc_now, self._random.randbytes, self.process.monotonic)

    def _new_node(self, machine: StateMachine) -> Node:
        self._transport = self._writer = None
        self.node = Node(
            node_id=self.name,
            cluster_address=self.address,
            log=self.disk.log,
            state=self.disk.state,
            machine=machine,
            connect=self._connect,
            settings=self._settings(),
            use_threads=False,
            runtime=self.runtime,
            open_writer=self._open_writer,
        )
        return self.node

    def _settings(self) -> NodeSettings:
        return NodeSettings(
            performance_multiplier=0.5,
            autopilot=AutopilotRules(
                server_stabilization_time_seconds=0.3, last_contact_threshold_seconds=2.0, max_trailing_logs=100
            ),
            trailing_entries=self.faults.trailing_entries,
            certificate_seconds=CERTIFICATE_SECONDS,
        )

    def _new_machine(self) -> StateMachine:
        self.machine = Register(self.name, self.disk.state, self._checkers)
        return self.machine

    async def _begin(self) -> None:
        stored = self.disk.log.get_identity()
        identity = decode_identity(stored) if stored else None
        await self.node.start()
        was_removed = identity is not None and identity.is_removed
        self._checkers.started(self.name, was_removed=was_removed, node_state=self.node.node_state)
        self.process.start(self._flush_now_and_then(), name=f"flush {self.name}")

    def _utc_now(self) -> dt.datetime:
        return EPOCH + dt.timedelta(seconds=self._loop.world_time()) + self.date_offset

    def _connect(self, identity: Identity) -> Transport:
        self.raft_id = self.machine.raft_id = identity.raft_id
        self._checkers.disks[identity.raft_id] = self.disk
        local = Local(identity.cluster_id, identity.raft_id, identity.incarnation)
        self._transport = SimulatedTransport(local, self.name, self.address, self.process, self._network)
        self._transport.certificate_pem = identity.certificate_pem
        self._transport.authority_pem = identity.authority_pem
        return self._transport

    def _open_writer(self, on_fault: Callable[[str, bool], None]) -> SimulatedWriter:
        self._writer = SimulatedWriter(self.disk, self.process, on_fault)
        return self._writer

    async def _flush_now_and_then(self) -> None:
        machine = self.machine
        while True:
            await asyncio.sleep(self._random.uniform(0.5, 1.5) * self.faults.flush_seconds)
            machine.flush()

    def announce(self, *, is_sealed: bool) -> None:
        """Say whether this node serves."""
        self.is_sealed = is_sealed
        self.node.announce(
            is_sealed=is_sealed, api_address=f"http://{self.address}", version="0.1.0", hostname=self.name
        )

    # -- what happens to it --

    def crash(self, *, loses_power: bool) -> None:
        """End the process; with the power its connections end without a word."""
        self.is_up = False
        self.process.kill()
        if self._writer is not None:
            self._writer.crash()
        if loses_power:
            self._network.off.add(self.name)
        if self._transport is not None:
            self._transport.end()
        self._network.note("crash", self.name)

    def restart(self) -> asyncio.Task[None]:
        """Begin again after a crash."""
        self._network.off.discard(self.name)
        if self._transport is not None:
            self._transport.end()  # whoever held on to an old connection is told now
        self._network.note("restart", self.name)
        return self.boot()

    def damage_state(self) -> None:
        """Mark the state as corrupt. If the process has ended, all of the state is lost."""
        if not self.is_up:
            self.disk.state = MemoryState()
        self.disk.state.flush({DAMAGE: b""}, self.disk.state.applied_record)
        self.disk.state.refresh()
        self._network.note("damage", self.name)
        if self.is_up:
            self._report_damage()

    def _report_damage(self) -> None:
        if self.is_damaged:
            self.node.health.report(Check.STATE, "the state is corrupt")

    @property
    def is_damaged(self) -> bool:
        """Whether its state waits for a repair."""
        return self.disk.state.get(DAMAGE) is not None

    def wipe(self) -> None:
        """Lose the disk; the process has ended before."""
        assert not self.is_up, "whose process has ended"
        self.disk = Disk(self._loop, self._random, self.disk.faults)
        self.is_wiped, self.raft_id = True, 0
        self._network.note("wipe", self.name)

    @property
    def node_state(self) -> NodeState:
        """What its node is; detached while there is none."""
        return self.node.node_state if self.is_up else NodeState.DETACHED

    @property
    def may_return(self) -> bool:
        """Whether it is down, and has its disk."""
        return not self.is_up and not self.is_wiped

    @property
    def is_changing(self) -> bool:
        """Whether a membership change is under way, as far as this leader knows."""
        part = self.node._part  # the simulator sees everything
        return part is None or not part.driver.may_change

    # -- the door --

    def door(self) -> Door:
        """Return a new connection, which takes a request and the callback for its response."""
        process = self.process
        return lambda request, answered: process.post(self.ask, request, answered)

    def ask(self, request: Request, answered: Callable[[Reply], None]) -> None:
        """Take in a client's request; called within its process."""
        self.process.start(self._serve(request, answered), name="request")

    async def _serve(self, request: Request, answered: Callable[[Reply], None]) -> None:
        if self.is_sealed:
            reply = REJECTED
        elif request.kind in (Kind.READ, Kind.LIST):
            reply = await self._read(request)
        elif self.node.node_state is NodeState.LEADER:
            reply = await self._propose(request)
        else:
            reply = await self._forward(request)
        answered(reply)

    async def _read(self, request: Request) -> Reply:
        try:
            if not self.node.has_read_lease():
                await self.node.read_barrier()
        except ClusterError:
            return REJECTED
        value = self.machine.values.get(request.key)
        self._checkers.reads += 1
        return Reply(Outcome.DONE, value is not None, value)

    async def _propose(self, request: Request) -> Reply:
        data = encoded(request)
        try:
            ticket = self.node.propose(data)
        except ClusterError:
            return REJECTED
        try:
            async with asyncio.timeout(APPLY_SECONDS_MAX):
                return await self.machine.wait(ticket, data)
        except TimeoutError:
            return UNKNOWN

    async def _forward(self, request: Request) -> Reply:
        try:
            return decode_reply(await self.node.call_leader(encoded(request), timeout_seconds=FORWARD_SECONDS_MAX))
        except NotLeader:
            return REJECTED
        except ClusterError:
            return UNKNOWN

    async def _respond(self, body: bytes, asker: str) -> bytes:
        del asker
        return encoded(REJECTED if self.is_sealed else await self._propose(decode_request(body)))
