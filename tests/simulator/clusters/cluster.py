"""The machines of one cluster, and what has been done to them."""

import asyncio
import sys
from collections.abc import Generator
from typing import Final

from conclave.cluster.node.node import NodeSettings
from conclave.cluster.replica import AutopilotRules, NodeState
from conclave.core.background import scrubber
from conclave.core.levels import Level
from conclave.sdk.engine import Engine
from conclave.storage.state.ranges import ALL_KEYS
from tests.simulator.accounts import Accounts, ExternalSystem
from tests.simulator.production import VaultServer

CHECK_STEP_SECONDS: Final = 0.01


class Machine(VaultServer):
    """One machine of a cluster. Its consensus has the timing of production.

    Attributes:
        check_seconds: how long the check of its state takes, after the next unsealing or repair.
        damage: a storage key and its wrong value, which is None for a missing record.
    """

    cluster: Cluster
    external: ExternalSystem
    check_seconds = 0.0
    was_frozen = False
    damage: tuple[bytes, bytes | None] | None = None

    def engines(self) -> dict[str, Engine]:
        """Return the engines of the vault."""
        return {**super().engines(), "accounts": Accounts(self.external)}

    def _settings(self) -> NodeSettings:
        return NodeSettings(autopilot=AutopilotRules(server_stabilization_time_seconds=0.3))

    def _assemble(self) -> None:
        super()._assemble()
        checker, usual_round = self.vault.scrubber, self.vault.scrubber._round

        def long_round() -> Generator[float]:
            """Begin like the round of a large state. Without that, unsealing includes the whole check."""
            if self.check_seconds and not checker.rounds:
                yield from [scrubber.STEP_SECONDS] * scrubber.AT_ONCE_STEPS
                for _ in range(round(self.check_seconds / CHECK_STEP_SECONDS)):
                    self._loop.spend(CHECK_STEP_SECONDS)
                    yield scrubber.STEP_SECONDS
                self.check_seconds = 0.0
            yield from usual_round()

        vars(checker)["_round"] = long_round
        checker._drop_round()

    @property
    def is_running(self) -> bool:
        """Whether its process exists, and is not frozen."""
        return self.is_up and not self.process.is_frozen

    def records(self) -> dict[bytes, bytes]:
        """Return its committed state."""
        return dict(self.store.overlay.read_range(ALL_KEYS, sys.maxsize, sys.maxsize)[1])

    def damage_record(self, key: bytes, value: bytes | None) -> None:
        """Change or delete a record of its durable state, behind the node's back."""
        state, self.damage = self.disk.state, (key, value)
        state.refresh()
        state.flush({key: value}, state.applied_record)
        state.refresh()

    @property
    def is_damaged(self) -> bool:
        """Whether its state still has the damage."""
        return self.damage is not None and self.disk.state.get(self.damage[0]) == self.damage[1]


class Cluster:
    """One cluster.

    Attributes:
        share: its key share.
        id: of its consensus, as in the archive.
        processes, clocks, network: one disturbance at a time holds each of these locks.
        outages: the present number of faults between it and the bucket.
        outage_seconds: when the last of them has ended, by the world's time.
        ahead_seconds: until when a member may know a reading of a clock that was ahead.
        stopped_seconds: since when none of its nodes has run; None while one does.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.machines: list[Machine] = []
        self.share = self.id = ""
        self.processes, self.clocks, self.network = asyncio.Lock(), asyncio.Lock(), asyncio.Lock()
        self.outages = 0
        self.outage_seconds = self.ahead_seconds = -1.0
        self.stopped_seconds: float | None = None

    @property
    def leader(self) -> Machine | None:
        """The machine whose node leads the newest term, if any says so."""
        leading = [each for each in self.machines if each.node_state is NodeState.LEADER]
        return max(leading, key=lambda each: each.node.term, default=None)

    @property
    def applied_index(self) -> int:
        """The last entry that any of its nodes has applied."""
        return max(each.store.overlay.applied_index for each in self.machines)

    @property
    def is_whole(self) -> bool:
        """Whether all nodes serve, and one is active."""
        leader = self.leader
        return all(each.serves for each in self.machines) and leader is not None and leader.vault.level >= Level.ACTIVE

    def had_outage_since(self, seconds: float) -> bool:
        """Tell whether the bucket was out of its reach at any later time."""
        return self.outages > 0 or self.outage_seconds >= seconds
