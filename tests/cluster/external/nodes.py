"""Nodes on one store, in one event loop: states in memory, a loopback network, a state machine that only remembers."""

import asyncio
import itertools
from collections.abc import Callable, Coroutine
from typing import Any, override

from conclave.cluster.errors import ClusterError
from conclave.cluster.external import records
from conclave.cluster.external.node import ExternalNode, StoreSettings
from conclave.cluster.external.records import HEAD_KEY, Head
from conclave.cluster.external.stores.store import Change, Store
from conclave.cluster.external.timing import StoreTiming
from conclave.cluster.membership.records import Identity
from conclave.cluster.node.node import TransportFactory
from conclave.cluster.replica import NodeState
from conclave.cluster.transport.tls import Local, Transport
from conclave.storage.state.memory import MemoryState
from tests.cluster.cluster_of_nodes import FakeMachine
from tests.support.fakes import until
from tests.support.loopback import LoopbackNetwork, LoopbackTransport
from tests.support.loops import loop_runtime
from tests.support.memory_store import MemoryStore

TIMING = StoreTiming()


class Connection(Store):
    """One node's way to a store, which a test can disturb.

    Attributes:
        before_swap, after_swap: awaited with each change; they may wait or raise.
        calls: the number so far.
    """

    def __init__(self, store: Store) -> None:
        self.store = store
        self.has_history = store.has_history
        self.before_swap: Callable[[Change], Coroutine[Any, Any, None]] = lambda _: asyncio.sleep(0)
        self.after_swap = self.before_swap
        self.is_open = asyncio.Event()
        self.is_open.set()
        self.calls = 0

    @override
    async def read(self, start: str, end: str, limit: int) -> list[tuple[str, bytes]]:
        self.calls += 1
        await self.is_open.wait()
        return await self.store.read(start, end, limit)

    @override
    async def swap(self, change: Change) -> bool:
        self.calls += 1
        await self.is_open.wait()
        await self.before_swap(change)
        is_done = await self.store.swap(change)
        await self.after_swap(change)
        return is_done

    @override
    async def close(self) -> None:
        await self.store.close()


class StoreMember:
    """One process."""

    def __init__(self, name: str, port: int, store: Store, connect: TransportFactory, settings: StoreSettings) -> None:
        self.name = name
        self.connection = Connection(store)
        self.state = MemoryState()
        self.machine = FakeMachine(self.state)
        self.node = ExternalNode(
            node_id=name,
            cluster_address=f"127.0.0.1:{port}",
            store=self.connection,
            state=self.state,
            machine=self.machine,
            connect=connect,
            settings=settings,
            runtime=loop_runtime(),
        )
        self.raft_id = self.node._raft_id
        self.node.set_record_check(lambda _index, _pairs: True)

    @property
    def leads(self) -> bool:
        return self.node.node_state is NodeState.LEADER

    def announce(self, *, is_sealed: bool) -> None:
        self.node.announce(is_sealed=is_sealed, api_address=f"http://{self.name}", version="0.1.0", hostname=self.name)

    def unseal(self, authority_key: bytes) -> None:
        self.node.set_authority_key(lambda: authority_key)
        self.announce(is_sealed=False)

    async def commit(self, data: bytes) -> None:
        """Propose an entry, and wait until it is applied here."""
        position = self.node.propose(data)
        await until(lambda: (position.index, position.term, data) in self.machine.entries)


class StoreCluster:
    """Members on one store and one loopback network.

    Args:
        open_store: returns a driver; by default, all share `memory`.
    """

    def __init__(self, open_store: Callable[[], Store] | None = None, timing: StoreTiming = TIMING) -> None:
        self.memory = MemoryStore()
        self.network = LoopbackNetwork()
        self.members: list[StoreMember] = []
        self.authority_key = b""
        self._open_store = open_store or (lambda: self.memory)
        self._timing = timing
        self._ports = itertools.count(21001)

    @property
    def head(self) -> Head:
        """The head in `memory`."""
        return records.decode(self.memory.values[HEAD_KEY], Head)

    async def start(
        self, *, accepted_index: int = 0, port: int = 0, connect: TransportFactory | None = None
    ) -> StoreMember:
        """Return a new member that is running and sealed."""
        port = port or next(self._ports)
        settings = StoreSettings(self._timing, accepted_index)
        member = StoreMember(f"n{port}", port, self._open_store(), connect or self._connect, settings)
        self.members.append(member)
        await member.node.start()
        return member

    async def add(self) -> StoreMember:
        """Return a new member that is unsealed and can read."""
        member = await self.start()
        member.unseal(self.authority_key)
        await read(member)
        return member

    async def found(self, count: int = 1) -> list[StoreMember]:
        """Found a cluster, and return its members; the first is the founder."""
        first = await self.start()
        await self.initialize(first)
        return [first, *[await self.add() for _ in range(1, count)]]

    async def initialize(self, member: StoreMember) -> None:
        """Have a member found the cluster, and unseal it."""
        self.authority_key = (await member.node.bootstrap("cluster"))["authority_key"]
        member.unseal(self.authority_key)
        await member.node.finish_bootstrap()

    def kill(self, member: StoreMember) -> None:
        """Let a member reach nobody any more; its peers see their connections break."""
        member.connection.is_open.clear()
        self.network.isolate(member.raft_id)
        if transport := self.network.nodes.get(member.raft_id):
            self.network.detach(transport)

    async def stop(self) -> None:
        while self.members:
            await self.members.pop().node.stop()

    def _connect(self, identity: Identity) -> Transport:
        return LoopbackTransport(Local(identity.cluster_id, identity.raft_id, identity.incarnation), self.network)


async def read(member: Any) -> int:
    """Return the result of a member's first read barrier that succeeds."""
    async with asyncio.timeout(30):
        while True:
            try:
                return int(await member.node.read_barrier())
            except ClusterError:
                await asyncio.sleep(0.01)
