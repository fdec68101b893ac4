"""The world of whole nodes, with a store, its disturbances, and an operator who restores snapshots."""

import asyncio
import contextlib
from collections.abc import Callable
from random import Random
from typing import cast, override

from msgspec import structs

from conclave.cluster.errors import ClusterError
from conclave.cluster.external.records import DATA_KEYS, NUMBER_MAX
from tests.simulator.nodes.checkers import LogWatch
from tests.simulator.nodes.faults import Faults
from tests.simulator.nodes.server import Server
from tests.simulator.nodes.world import FOUNDING_SECONDS_MAX, Broken, World
from tests.simulator.stores.database import NAME, Database
from tests.simulator.stores.server import ABANDON, BEGIN, STAGE, SWAP, RestoredRegister, StoreCheckers, StoreServer


class StoreWorld(World):
    """One seed."""

    machines = StoreServer
    option = "--stores "

    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, trace)
        # There are no members to change. A clock that jumps breaks the assumption of every read lease.
        faults = structs.replace(self.faults, add=0.0, remove=0.0, vote=0.0, replace=0.0, jump=0.0)
        if seed % 4 == 0:  # A leader renews its head only between writes.
            faults = structs.replace(faults, write_share=0.01)
        self.faults = structs.replace(faults, disturb_seconds=3 * faults.disturb_seconds)
        self.database = Database(self.network, has_history=seed % 2 == 0)
        self.checkers = checkers = StoreCheckers(self.loop.world_time, self.note)
        checkers.database, checkers.servers = self.database, cast("list[StoreServer]", self.servers)
        self.watch = LogWatch(checkers, self.note)

    @override
    async def found(self, count: int, faults: Faults) -> None:
        for _ in range(count):
            await self.server(faults).boot()
        first = self.servers[0]
        keys = await self.call(first, first.node.bootstrap("cluster"), FOUNDING_SECONDS_MAX)
        if keys is None:
            raise Broken("the cluster was not founded")
        await self.call(first, first.node.finish_bootstrap())
        self._authority_key = keys["authority_key"]
        await self.wait_until(
            lambda: all(len(server.node.peers()) == count for server in self.servers),
            FOUNDING_SECONDS_MAX,
            "the nodes did not find each other",
        )

    # -- disturbances --

    async def disturb_store(self) -> None:
        """Disturb the store and the ways to it, until the world heals."""
        random = Random(self.random.random())
        self.database.failing_share = random.choice([0.0, 0.003, 0.03])
        mean_seconds = random.choice([1.0, 3.0])
        while not self.is_healing:
            disturbance = random.choice([self._cut_off, self._stall])
            self.keep(disturbance(random.uniform(0.05, random.choice([0.8, 4.0]))), "disturb the store")
            await asyncio.sleep(random.expovariate(1 / mean_seconds))

    async def _cut_off(self, seconds: float) -> None:
        """Cut the way to the store, the way back, or both; maybe the node loses its peers, too."""
        random = self.random
        name = (self.leader if self.leader and random.random() < 0.6 else random.choice(self.servers)).name
        ways = random.sample([(name, NAME), (NAME, name)], random.choice([1, 2]))
        self.note("cut off", str(ways))
        for way in ways:
            self.network.cut(*way)
        for other in self.servers if random.random() < 0.5 else ():
            self.network.break_between(name, other.name)
        await asyncio.sleep(seconds)
        for way in ways:
            self.network.mend(*way)

    async def _stall(self, seconds: float) -> None:
        """Let changes be visible without being durable; then they become so, or are lost."""
        self.note("stall", "")
        self.database.is_stalled = True
        await asyncio.sleep(seconds)
        if self.random.random() < 0.6 and not self.is_healing:
            self.database.fail_over()
        self.database.is_stalled = False
        self.database.replicate()

    async def restore_now_and_then(self) -> None:
        """Stage a state through the log and swap it in; a change of leader leaves the staged records behind."""
        while not self.is_healing:
            await asyncio.sleep(self.random.uniform(0.5, 6.0))
            if (leader := self.leader) is not None and not self.is_healing:
                await self.call(leader, self._propose(leader, [BEGIN, *[STAGE] * self.random.randrange(8), SWAP]))

    async def _propose(self, leader: Server, steps: list[bytes]) -> None:
        node, term = leader.node, leader.node.term
        with contextlib.suppress(ClusterError):
            for step in steps:
                if node.term == term:
                    node.propose(step)
                    self.note(step.decode(), leader.name)
                    await asyncio.sleep(0.15)

    # -- the end --

    @override
    async def heal(self) -> None:
        self.database.failing_share, self.database.is_stalled = 0.0, False
        self.database.replicate()
        await super().heal()

    @override
    async def settle(self) -> None:
        """Drop the staged records of an interrupted restore, as a leader does."""
        if (leader := self.leader) is not None and _is_staging(leader):
            await self.call(leader, self._propose(leader, [ABANDON]))

    @override
    def has_converged(self) -> bool:
        held = {(server.machine.applied, server.machine.digest, server.node.health.fault) for server in self.servers}
        leader = self.leader  # It may have been elected after `settle`.
        return len(held) == 1 and leader is not None and not leader.node.health.fault and not _is_staging(leader)

    def is_compact(self) -> bool:
        """Tell whether the store holds one checkpoint, and no batch or other chunk."""
        checkpoint = self.database.durable_head.checkpoint
        return len(self.database.standby.find(*DATA_KEYS, NUMBER_MAX)) == checkpoint.end_chunk - checkpoint.first_chunk

    def end_clients(self) -> None:
        """Let no client ask any more."""
        for task in self._tasks:
            if task.get_name().startswith("client"):
                task.cancel()


def _is_staging(server: Server) -> bool:
    return cast("RestoredRegister", server.machine).is_staging
