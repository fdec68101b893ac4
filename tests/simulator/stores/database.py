"""A store that is as bad as its interface allows: a primary with a synchronous standby, behind a network.

A change is visible at once, and acknowledged when the standby has it. A failover loses the changes in between. A call may
fail before or after its effect, and take effect long after its caller has given up.

A store with a history is like etcd instead: reads show only what the standby has.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final, override

from conclave.cluster.external import records
from conclave.cluster.external.records import HEAD_KEY, Head
from conclave.cluster.external.stores.store import Change, Store, StoreError
from tests.simulator.nodes.network import Network
from tests.support.memory_store import MemoryStore

NAME: Final = "store"
"""Of its machine in the network."""
LATE_SECONDS_MAX: Final = 5.0

Respond = Callable[[object], None]
"""Takes a call's result, or its `StoreError`."""


class Database:
    """The servers.

    Attributes:
        failing_share: of the calls.
        is_stalled: whether the standby receives nothing.
    """

    def __init__(self, network: Network, *, has_history: bool) -> None:
        self.has_history = has_history
        self.network = network
        self.primary = MemoryStore()
        self.standby = MemoryStore()
        self.failing_share = 0.0
        self.is_stalled = False
        self._unreplicated: deque[tuple[Change, Respond]] = deque()

    @property
    def durable_head(self) -> Head:
        """The head that survives a failover."""
        return records.decode(self.standby.values[HEAD_KEY], Head)

    def swap(self, change: Change, respond: Respond) -> None:
        """Perform a change, and respond when it is durable."""
        if not self.primary.perform(change):
            respond(False)
            return
        if change.is_renewal:
            self.network.note("renewal", change.key)
        self._unreplicated.append((change, respond))
        self.network.loop.in_world(self.network.delay_seconds(NAME, NAME), self.replicate)

    def replicate(self) -> None:
        """Give the standby what it lacks, unless it is stalled."""
        while self._unreplicated and not self.is_stalled:
            change, respond = self._unreplicated.popleft()
            respond(self.standby.perform(change))

    def fail_over(self) -> None:
        """Continue with the standby's data."""
        self.primary.values = dict(self.standby.values)
        while self._unreplicated:
            change, respond = self._unreplicated.popleft()
            self.network.note("lost write", change.key)
            respond(StoreError("the connection was closed"))


class Connection(Store):
    """The driver on one machine."""

    def __init__(self, name: str, database: Database) -> None:
        self.has_history = database.has_history
        self._name = name
        self._database = database
        self._network = database.network

    @override
    async def read(self, start: str, end: str, limit: int) -> list[tuple[str, bytes]]:
        visible = self._database.standby if self.has_history else self._database.primary
        return list(await self._call(lambda respond: respond(visible.find(start, end, limit))))

    @override
    async def swap(self, change: Change) -> bool:
        return bool(await self._call(lambda respond: self._database.swap(change, respond)))

    @override
    async def close(self) -> None:
        pass

    async def _call(self, perform: Callable[[Respond], None]) -> Any:
        network, random = self._network, self._network.random
        response: asyncio.Future[object] = network.loop.create_future()

        def respond(result: object) -> None:
            self._send(NAME, self._name, lambda: None if response.done() else response.set_result(result))

        def fail(_: object = None) -> None:
            respond(StoreError("the connection was reset"))

        is_failing = random.random() < self._database.failing_share
        fault = random.choice(["failed before", "failed after", "late effect"]) if is_failing else ""
        network.note(fault or "call", self._name)
        if fault == "late effect":
            network.loop.in_world(random.uniform(0.0, LATE_SECONDS_MAX), lambda: perform(lambda _: None))
        if fault in ("failed before", "late effect"):
            fail()
        else:
            self._send(self._name, NAME, lambda: perform(fail if fault else respond))
        result = await response
        if isinstance(result, StoreError):
            raise result
        return result

    def _send(self, source: str, to: str, arrive: Callable[[], None]) -> None:
        """Deliver a message once its way is open, even if its sender has given up or ended."""
        network = self._network

        def attempt() -> None:
            if network.is_cut(source, to):
                network.loop.in_world(network.random.uniform(0.05, 0.5), attempt)
            else:
                arrive()

        network.loop.in_world(network.delay_seconds(source, to), attempt)
