"""A cluster with all that the simulator knows of it, without looking inside."""

from dataclasses import dataclass, field
from typing import Any, Final

from msgspec import structs

from conclave.cluster.node.node import NodeSettings
from tests.simulator.clusters.bucket import Link
from tests.simulator.clusters.cluster import Cluster, Machine
from tests.simulator.nodes.server import EPOCH

NEVER: Final = float("inf")


def seconds_of(date_ns: int) -> float:
    """Return the world's time of a date."""
    return (date_ns - int(EPOCH.timestamp()) * 10**9) / 1e9


@dataclass(eq=False)
class Generation:
    """The time of one cluster as the primary, from a promotion or a take-over. It has no number, unlike the product's.

    Attributes:
        older: those that its cluster has followed or replaced. Two forced promotions may know nothing of each other.
        secrets: since when each acknowledged secret is in its state.
    """

    name: str
    older: set[Generation] = field(default_factory=set)
    secrets: dict[str, float] = field(default_factory=dict)

    @property
    def lineage(self) -> set[Generation]:
        return {self, *self.older}

    def secrets_until(self, seconds: float) -> dict[str, float]:
        return {name: since for name, since in self.secrets.items() if since < seconds}


class Site(Cluster):
    """One cluster.

    Attributes:
        is_drill: whether its nodes have `pause_jobs`.
        status: its last status of replication.
        generation: its own, or its last one.
        followed: the one whose state it has; None if an interruption has left that open.
        candidate: the generation that begins if a requested promotion takes effect.
        is_primary: until its status says otherwise.
        has_own_writes: from its promotion until it is paired again.
        has_secondaries: also revoked ones. Without any, it does not expect a claim in an archive that was emptied.
        may_step_down: whether the operator has asked for its demotion.
        may_call: whether it has had a reason to take itself for the primary, since its start or a long freeze.
        is_recovered: from `raft recover` until something that may be the operator's decision.
        may_wait: whether something has happened after which it needs an override.
        connected_seconds: since when it runs, and reaches the bucket.
        forgotten: if its state went back, the time of the first write that it lost, and the time of the loss.
    """

    def __init__(self, name: str, size: int = 1, *, is_drill: bool = False) -> None:
        super().__init__(name)
        self.size, self.is_drill = size, is_drill
        self.link = Link.WORKING
        self.status: dict[str, Any] = {}
        self.generation = Generation(name)
        self.followed: Generation | None = None
        self.candidate: Generation | None = None
        self.is_primary = self.has_own_writes = self.may_step_down = self.may_call = self.may_wait = False
        self.has_secondaries = self.is_recovered = False
        self.connected_seconds = 0.0
        self.forgotten: tuple[float, float] | None = None

    @property
    def is_running(self) -> bool:
        return self.stopped_seconds is None

    @property
    def is_connected(self) -> bool:
        return self.is_running and self.link is Link.WORKING


class SiteMachine(Machine):
    """A machine with coarse ticks, which would otherwise be most of a seed's cost."""

    cluster: Site

    def _settings(self) -> NodeSettings:
        return structs.replace(super()._settings(), performance_multiplier=40 if self.cluster.size == 1 else 5)

    def _assemble(self) -> None:
        self.pauses_jobs = self.cluster.is_drill
        super()._assemble()
