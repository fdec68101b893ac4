"""Nodes on an external store: they build a new cache at each start, and do not join."""

import asyncio
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from typing_extensions import override

from conclave.cluster.external import records
from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.stores.store import StoreError
from conclave.config.reader import load
from conclave.config.schema import ExternalStorage
from conclave.server.external_storage import open_store
from tests.e2e.processes.stores.members import Members
from tests.support.harness import Cluster, Node, wait_until

PLANTED: Final = {"fencing": Path(__file__).with_name("unfenced.py")}
"""The scripts that run a server with a planted fault."""
STOPPED: Final = "this node has stopped"
"""What a node logs if the store has lost data, or cannot be loaded. No fault of a run may cause that."""
CALL_SECONDS: Final = 5.0


class StoreNode(Node):
    """A node that reaches the store and is reached by its peers through relays."""

    def __init__(
        self, directory: Path, name: str, members: Members, environment: Mapping[str, str], plant: str | None
    ) -> None:
        self._members = members
        program = (sys.executable, "-W", "error", str(PLANTED[plant])) if plant else ()
        port = members.wires.ports[name]
        super().__init__(directory, name, known_port=port, more_environment=environment, program=program)

    @override
    def _storage_block(self) -> str:
        return self._members.block(node_id=self.name, cache_path=self.data)

    @property
    @override
    def state(self) -> Path:
        (found,) = self.data.rglob("state")
        return found

    @override
    def _responds(self) -> bool:
        # While the store is down, a new node does not know whether the cluster is initialised.
        return super()._responds() or self.request("GET", "sys/seal-status")[0] == 503


def stops_of(node: Node) -> list[str]:
    """Return the lines of its log in which a node reports that it has stopped."""
    return [line for line in node.log.read_text().splitlines() if STOPPED in line]


class StoreCluster(Cluster):
    """Three nodes on one store."""

    @override
    def _gather(self) -> None:
        for node in self.nodes[1:]:
            self.unseal(node)

    @override
    def unseal(self, node: Node) -> None:
        # A new node takes the key only once it has loaded the state.
        wait_until(lambda: node.request("PUT", "sys/unseal", {"key": self.key})[0] == 200, f"{node.name} takes the key")
        self.wait_serving(node)

    @override
    def wait_whole(self) -> None:
        for node in self.nodes:
            self.wait_serving(node)
            self.wait_caught_up(node)

    @override
    def wait_caught_up(self, node: Node) -> None:
        if (node.request("GET", "sys/seal-status")[1] or {}).get("sealed"):
            return  # It tells no index, and no other node depends on it.
        index = wait_until(lambda: self._applied_index(self.leader()), "the leader tells its index")
        wait_until(lambda: self._applied_index(node) >= index, f"{node.name} has caught up")

    def _applied_index(self, node: Node) -> int:
        status, response = node.request("GET", "sys/leader")
        return int(response["raft_applied_index"]) if status == 200 else 0

    def stored(self) -> tuple[records.Head, int]:
        """Read the store itself; return its head, and the last index of the oldest batch that it holds, or 0."""
        storage = load([self.nodes[0].config], {}).config.storage
        assert isinstance(storage, ExternalStorage)
        found: tuple[records.Head, int] = wait_until(lambda: asyncio.run(_read(storage)), "the store can be read")
        return found


async def _read(storage: ExternalStorage) -> tuple[records.Head, int] | None:
    store = open_store(storage)
    try:
        async with asyncio.timeout(CALL_SECONDS):
            head = await StoredLog(store, CALL_SECONDS).head()
            oldest = await store.read(records.batch_key(0), records.batch_key(records.NUMBER_MAX), 1)
    except (StoreError, TimeoutError):
        return None
    finally:
        await store.close()
    assert head is not None, "the store is empty"
    return head, records.number_in(oldest[0][0]) if oldest else 0
