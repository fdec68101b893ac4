"""One seed: two clusters, their bucket and an external system, and the operator who sets them up and unseals them."""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Final

from conclave.cluster.replica import NodeState
from conclave.sdk.engine import Operation
from tests.simulator.clusters.bucket import Bucket, Link
from tests.simulator.clusters.cluster import Cluster, Machine
from tests.simulator.clusters.ledger import Ledger
from tests.simulator.clusters.regions import Regions
from tests.simulator.clusters.times import Times
from tests.simulator.nodes.faults import Faults

SIZES: Final = ((1, 1), (1, 1), (3, 1), (3, 1), (1, 3), (3, 3))
"""The nodes of both clusters. A leader of one node stays the leader through any freeze, and costs little."""
STATUS_READS: Final = 6


class ClusterWorld(Regions):
    """The clusters "east", which begins as the primary, and "west".

    Attributes:
        spare_keys: the storage keys of records that no request reads or changes.
        counted_token: has a use limit, so that each of its requests writes an entry, also during the check of a state.
        ended_accounts: those that a cluster has deleted in the external system, and when it first did.
    """

    option = "--clusters "

    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, trace)
        self.sizes = self.random.choice(SIZES)
        self.faults = Faults(disturb_seconds=self.random.choice([1.5, 3.0, 6.0]))
        self.clusters = [Cluster("east"), Cluster("west")]
        self.ledger = Ledger(self.clusters, self.note)
        self.times = Times(self.loop)
        self.bucket = Bucket(
            self.loop,
            Random(self.random.random()),
            lambda: Link.REFUSED if self.caller.cluster.outages else Link.WORKING,
            lambda segment: self.ledger.archived(segment.header),
        )
        self.spare_keys: list[bytes] = []
        self.counted_token = ""
        self.ended_accounts: dict[str, float] = {}

    @property
    def primary(self) -> Cluster:
        """The cluster with the last claim."""
        return self.ledger.owner

    @property
    def secondary(self) -> Cluster:
        """The other one."""
        return next(each for each in self.clusters if each is not self.primary)

    async def order(self, kind: str, name: str) -> None:
        """Implement `ExternalSystem`."""
        self.note(kind, name)
        if kind == "delete":
            self.ended_accounts.setdefault(name, self.now)
        await asyncio.sleep(0.01)

    async def unseal(self, machine: Machine) -> None:
        """Unseal a node whenever it is sealed, and watch it come up."""
        while True:
            await asyncio.sleep(0.25)
            if machine.serves or machine.node_state is NodeState.DETACHED or not machine.cluster.share:
                continue
            await self.ask(machine, Operation.UPDATE, "sys/unseal", {"key": machine.cluster.share})
            for _ in range(STATUS_READS if self.counted_token else 0):
                await self.ask(machine, Operation.READ, "sys/storage/raft/configuration", token=self.counted_token)
