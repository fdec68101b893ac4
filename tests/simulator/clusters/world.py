"""One seed: two clusters, their bucket and an external system, and the operator who sets them up and unseals them."""

import asyncio
from collections.abc import Callable, Iterable
from random import Random
from typing import Any, Final

from conclave.cluster.replica import NodeState
from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from tests.simulator.clusters.bucket import Bucket
from tests.simulator.clusters.cluster import Cluster, Machine
from tests.simulator.clusters.ledger import Ledger
from tests.simulator.clusters.times import Times
from tests.simulator.nodes.faults import Faults
from tests.simulator.nodes.loop import current_process
from tests.simulator.nodes.world import Broken
from tests.simulator.production import ProductionWorld
from tests.support.fakes import data_of

SIZES: Final = ((1, 1), (1, 1), (3, 1), (3, 1), (1, 3), (3, 3))
"""The nodes of both clusters. A leader of one node stays the leader through any freeze, and costs little."""
INSIST_SECONDS_MAX: Final = 90.0
STATUS_READS: Final = 6


class ClusterWorld(ProductionWorld):
    """The clusters "east", which begins as the primary, and "west".

    Attributes:
        spare_keys: the storage keys of records that no request reads or changes.
        counted_token: has a use limit, so that each of its requests writes an entry, also during the check of a state.
        ended_accounts: those that a cluster has deleted in the external system, and when it first did.
    """

    machines = Machine
    option = "--clusters "
    rejections = (InvalidRequest, NotFound, PermissionDenied)

    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, trace)
        self.sizes = self.random.choice(SIZES)
        self.faults = Faults(disturb_seconds=self.random.choice([1.5, 3.0, 6.0]))
        self.clusters = [Cluster("east"), Cluster("west")]
        self.ledger = Ledger(self.clusters, self.note)
        self.times = Times(self.loop)
        self.bucket = Bucket(
            self.loop, Random(self.random.random()), lambda: not self.caller.cluster.outages, self.ledger.archived
        )
        self.spare_keys: list[bytes] = []
        self.counted_token = ""
        self.ended_accounts: dict[str, float] = {}

    @property
    def now(self) -> float:
        """The true time, in seconds since the beginning."""
        return self.loop.world_time()

    @property
    def all_machines(self) -> list[Machine]:
        """The machines of both clusters."""
        return [machine for cluster in self.clusters for machine in cluster.machines]

    @property
    def caller(self) -> Machine:
        """The machine whose process is running."""
        return next(each for each in self.all_machines if current_process() in each.lives)

    @property
    def primary(self) -> Cluster:
        """The cluster with the last claim."""
        return self.ledger.owner

    @property
    def secondary(self) -> Cluster:
        """The other one."""
        return next(each for each in self.clusters if each is not self.primary)

    def report(self, faults: Iterable[str]) -> None:
        """Fail the seed if a checker has found something."""
        for fault in faults:
            self.checkers.fail(fault)

    async def order(self, kind: str, name: str) -> None:
        """Implement `ExternalSystem`."""
        self.note(kind, name)
        if kind == "delete":
            self.ended_accounts.setdefault(name, self.now)
        await asyncio.sleep(0.01)

    # -- requests --

    async def request(
        self, cluster: Cluster, operation: Operation, path: str, fields: Any = None, token: str = ""
    ) -> Outcome | None:
        """Return the response of any node of a cluster; None if there is none."""
        return await self.ask(self.random.choice(cluster.machines), operation, path, fields, token)

    async def insist(self, cluster: Cluster, path: str, fields: Any = None) -> Response:
        """Repeat a write until it succeeds."""
        deadline = self.now + INSIST_SECONDS_MAX
        while not isinstance(outcome := await self.request(cluster, Operation.UPDATE, path, fields), Response):
            await self.pause_before(deadline, f"{cluster.name} rejects {path}: {outcome!r}")
        return outcome

    async def pause_before(self, deadline: float, otherwise: str) -> None:
        """Wait before another attempt; raise `Broken` if it is too late for that."""
        if self.now > deadline:
            raise Broken(f"for {INSIST_SECONDS_MAX:.0f} s, {otherwise}")
        await asyncio.sleep(0.3)

    async def status(self, cluster: Cluster) -> dict[str, Any]:
        """Return a cluster's status of replication; empty if it gives none."""
        outcome = await self.request(cluster, Operation.READ, "sys/replication/dr/status")
        return data_of(outcome) if isinstance(outcome, Response) else {}

    # -- machines --

    async def _new_machine(self, cluster: Cluster) -> Machine:
        machine = self.server(self.faults)
        assert isinstance(machine, Machine), "it is of `machines`"
        machine.cluster, machine.external = cluster, self
        cluster.machines.append(machine)
        await machine.boot()
        self.keep(self._keep_unsealed(machine), "unseal")
        return machine

    async def found_cluster(self, cluster: Cluster) -> str:
        """Found a cluster of one node, and return its root token."""
        first = await self._new_machine(cluster)
        made = await self.call(first, first.lifecycle.initialize(1, 1))
        assert made is not None, "nothing goes wrong yet"
        cluster.share, cluster.id = made.shares_hex[0], first.node.cluster_id
        await self.wait_until(lambda: cluster.is_whole, 20, f"{cluster.name} does not serve")
        return made.root_token

    async def grow(self, cluster: Cluster, size: int) -> None:
        """Let nodes join, until all of them vote and serve."""
        first = cluster.machines[0]
        await self.wait_until(lambda: cluster.is_whole, 20, f"{cluster.name} does not serve")
        while len(cluster.machines) < size:
            await self.admit(await self._new_machine(cluster), first, first.lifecycle.authority_key())
        await self.wait_until(
            lambda: cluster.is_whole and sum(peer.is_voter for peer in first.node.peers()) == size, 20, "not all vote"
        )

    async def _keep_unsealed(self, machine: Machine) -> None:
        """Unseal a node whenever it is sealed, and watch it come up."""
        while True:
            await asyncio.sleep(0.25)
            if machine.serves or machine.node_state is NodeState.DETACHED or not machine.cluster.share:
                continue
            await self.ask(machine, Operation.UPDATE, "sys/unseal", {"key": machine.cluster.share})
            for _ in range(STATUS_READS if self.counted_token else 0):
                await self.ask(machine, Operation.READ, "sys/storage/raft/configuration", token=self.counted_token)
