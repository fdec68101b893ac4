"""One machine without a disk: each process starts with an empty state, and loads it from the store."""

from typing import Final, override

from msgspec import structs

from conclave.cluster.external.node import ExternalNode, StoreSettings
from conclave.cluster.external.timing import StoreTiming
from conclave.cluster.replica import NodeState
from conclave.cluster.runtime import NodeRuntime
from conclave.storage.state.memory import MemoryState
from tests.simulator.nodes.checkers import Checkers
from tests.simulator.nodes.machine import REJECTED, Outcome, Register, Reply, Request
from tests.simulator.nodes.server import Server
from tests.simulator.stores.database import Connection, Database

TIMING: Final = StoreTiming(retention_seconds=0.3, checkpoint_seconds=8.0)
BEGIN, STAGE, SWAP, ABANDON = STEPS = b"begin", b"stage", b"swap", b"abandon"
"""The entries of a restore."""


class StoreCheckers(Checkers):
    """The observer; it also sees the store.

    Attributes:
        acknowledged_index: of the newest write that a client may know.
    """

    database: Database
    servers: list[StoreServer]
    acknowledged_index = 0

    @override
    def acknowledged(self, index: int, term: int) -> None:
        self.writes += 1
        self.acknowledged_index = max(self.acknowledged_index, index)
        head = self.database.durable_head
        stored = head.term_at(index)
        if index > head.index or (stored is not None and stored.number != term):
            self.fail(f"the write at {index} of term {term} is acknowledged, but not durable in the store")

    @override
    def node_state_changed(self, name: str, raft_id: int, node_state: NodeState, term: int, applied_index: int) -> None:
        super().node_state_changed(name, raft_id, node_state, term, applied_index)
        for other in self.servers if node_state is NodeState.LEADER else ():
            # A node may learn of its claim after the next one. It is fenced then, and gets no read lease.
            if (
                other.name != name
                and other.is_up
                and other.node.term <= term
                and other.process.boot_seconds() < other.lease_until
            ):
                self.fail(f"{name} leads during the read lease of {other.name}")


class RestoredRegister(Register):
    """Registers with staged restores. As in the product, staged records are in no checkpoint."""

    _staging_since = 0
    _staged_count = 0

    @property
    def is_staging(self) -> bool:
        return self._staging_since > 0

    @property
    @override
    def durable_index(self) -> int:
        return min(self._state.applied[0], self._staging_since - 1) if self._staging_since else self._state.applied[0]

    @override
    def apply(self, index: int, term: int, data: bytes) -> None:
        if data not in STEPS:
            super().apply(index, term, data)
            return
        self._next(index, term)
        if data == STAGE:
            self._staged_count += 1
        else:
            if data == SWAP:
                self.values["restored"] = f"{self._staged_count} records since {self._staging_since}"
            self._staging_since, self._staged_count = index if data == BEGIN else 0, 0
        self._checkers.applied(self.name, index, term, data, self.digest)
        self._settle(index, term, data, REJECTED)

    @override
    def state_replaced(self) -> None:
        self._staging_since = self._staged_count = 0
        super().state_replaced()

    @override
    def flush(self) -> None:
        if not self.is_being_replaced:
            super().flush()
            self._state.flush({}, structs.replace(self._state.applied_record, staging_since=self._staging_since))
            self._state.refresh()


class StoreServer(Server):
    """One machine.

    Attributes:
        lease_until: the read lease that its node has published, by its clock.
    """

    node: ExternalNode  # type: ignore[assignment]  # the world uses only what both kinds have
    _checkers: StoreCheckers
    lease_until = 0.0

    @override
    def _build(self) -> None:
        state = MemoryState()
        self._transport, self.lease_until = None, 0.0
        self.machine = RestoredRegister(self.name, state, self._checkers)
        self.node = ExternalNode(
            node_id=self.name,
            cluster_address=self.address,
            store=Connection(self.name, self._checkers.database),
            state=state,
            machine=self.machine,
            connect=self._connect,
            settings=StoreSettings(TIMING),
            runtime=NodeRuntime(self.process.boot_seconds, self._utc_now, self._random.randbytes),
        )
        self.machine.raft_id = self.node._raft_id  # the simulator sees everything
        self.node.on_read_lease = self._lease_changed
        self.node.set_record_check(lambda _index, _pairs: True)
        self.node.serve(self._respond)
        self.node.set_authority_key(lambda: None if self.is_sealed else self._authority_key())
        self.announce(is_sealed=self.is_sealed)

    def _lease_changed(self, until: float, _index: int) -> None:
        self.lease_until = until

    @override
    async def _read(self, request: Request) -> Reply:
        index_min = self._checkers.acknowledged_index
        reply = await super()._read(request)
        if reply.outcome is Outcome.DONE and self.machine.applied[0] < index_min:
            self._checkers.fail(f"{self.name} reads a stale state, without the acknowledged entry {index_min}")
        return reply
