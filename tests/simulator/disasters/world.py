"""One seed: its clusters, their bucket and an external system."""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Any, Final

from conclave.cli.commands.generate_root import decode_token
from conclave.cluster.replica import NodeState
from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Operation, Response
from conclave.storage.archive.objects import one_piece
from conclave.storage.archive.segment import Segment
from tests.simulator.clusters.bucket import Bucket
from tests.simulator.clusters.cluster import Machine
from tests.simulator.clusters.regions import Regions
from tests.simulator.disasters.ownership import Ownership
from tests.simulator.disasters.sites import Site, SiteMachine
from tests.simulator.nodes.faults import Faults
from tests.support.fakes import data_of, request_for

SIZES: Final = {(1, 1): 26, (1, 1, 1): 10, (3, 1): 3, (1, 3): 1}
"""The nodes of each cluster, with weights. Three nodes cost several times as much as one."""


class DisasterWorld(Regions):
    """The clusters "east", which begins as the primary, "west" and perhaps "north"; and restored copies.

    Attributes:
        interruptions: the share of the operator's requests during which something fails.
        loss_seconds: when objects last vanished or came back; 0 if they never did.
        lost_objects: those that may come back.
        reported: the secrets whose loss the operator was told of.
    """

    machines = SiteMachine
    option = "--disasters "
    clusters: list[Site]

    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, trace)
        self.faults = Faults()
        self.clusters = list(map(Site, ("east", "west", "north"), self.draw(SIZES), strict=False))
        self.bucket = Bucket(self.loop, Random(self.random.random()), lambda: self.calling_site.link, self._stored)
        self.ownership = Ownership(self)
        self.interruptions = self.loss_seconds = 0.0
        self.lost_objects: dict[str, bytes] = {}
        self.reported: set[str] = set()

    @property
    def calling_site(self) -> Site:
        site = self.caller.cluster
        assert isinstance(site, Site), "it is of `clusters`"
        return site

    @property
    def primaries(self) -> list[Site]:
        """The running clusters that take themselves for the primary; the last to be promoted comes first."""
        found = [site for site in self.clusters if site.is_running and site.is_primary]
        return sorted(found, key=lambda site: -self.ownership.generations.index(site.generation))

    @property
    def secondaries(self) -> list[Site]:
        """The other running clusters."""
        return [site for site in self.clusters if site.is_running and not site.is_primary]

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    async def wait(self, seconds: float) -> None:
        """Let time pass, without polling."""
        await asyncio.sleep(seconds)
        self.check()

    async def order(self, kind: str, name: str) -> None:
        """Implement `ExternalSystem`."""
        self.note(kind, f"{self.calling_site.name} {name}")
        self.report(self.ownership.judge_call(self.calling_site, f"{kind} {name}"))
        await asyncio.sleep(0.01)

    def _stored(self, segment: Segment) -> None:
        sites = (each.cluster for each in self.servers if isinstance(each, SiteMachine))
        self.report(self.ownership.judge_segment(next(it for it in sites if it.id == segment.header.owner), segment))

    async def unseal(self, machine: Machine) -> None:
        """Unseal the present process of a machine."""
        process = machine.process
        while not (machine.serves or process.is_dead):
            await asyncio.sleep(0.1)
            if machine.node_state is not NodeState.DETACHED and machine.cluster.share:
                await self.ask(machine, Operation.UPDATE, "sys/unseal", {"key": machine.cluster.share})

    async def read(self, site: Site, path: str) -> dict[str, Any]:
        """Return the data at a path; empty if the cluster gives none."""
        outcome = await self.request(site, Operation.READ, path) if site.is_running else None
        return data_of(outcome) if isinstance(outcome, Response) else {}

    async def write(self, site: Site, path: str, body: Any = None, token: str = "") -> Outcome | None:
        """Send fields, or upload a file and ask for a report."""
        is_file = isinstance(body, bytes)
        request = request_for(Operation.UPDATE, path, None if is_file else body, token=token or self.token)
        if is_file:
            request.upload, request.query = one_piece(body), {"report": "true"}
        outcome = await self.deliver(self.random.choice(site.machines), request)
        self.note(
            "write",
            f"{site.name} {path}: {outcome.warnings or 'done' if isinstance(outcome, Response) else repr(outcome)}",
        )
        if not token and "cannot be checked" in str(outcome) and (token := await self._operation_token(site)):
            return await self.write(site, path, body, token)
        return outcome

    async def _operation_token(self, site: Site) -> str:
        """Return one from the key share; empty if a request fails."""
        path = "sys/replication/dr/secondary/generate-operation-token/"
        await self.request(site, Operation.DELETE, path + "attempt")
        if not isinstance(attempt := await self.request(site, Operation.UPDATE, path + "attempt"), Response):
            return ""
        share = {"key": site.share, "nonce": data_of(attempt)["nonce"]}
        if not isinstance(result := await self.request(site, Operation.UPDATE, path + "update", share), Response):
            return ""
        return decode_token(data_of(result)["encoded_token"], data_of(attempt)["otp"])

    async def observe(self, site: Site) -> dict[str, Any]:
        """Read and judge a cluster's status of replication; empty if it gives none."""
        generation = site.generation
        site.status = await self.status(site) if site.is_running else {}
        if site.status and site.generation is generation:
            self.note(
                "status", " ".join([site.name, *(site.status.get(key, "") for key in ("mode", "state", "reason"))])
            )
            self.report(self.ownership.judge_status(site))
        return site.status
