"""What the logs of nodes and their store show about a run."""

import asyncio
from typing import Final

from conclave.cluster.external import records
from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.stores.store import StoreError
from conclave.config.reader import load
from conclave.config.schema import ExternalStorage
from conclave.server.external_storage import open_store
from tests.support.harness import Cluster, Node, wait_until

STOPPED: Final = "this node has stopped"
"""What a node logs if the store has lost data, or cannot be loaded. No fault of a run may cause that."""
CALL_SECONDS: Final = 5.0


def stops_of(node: Node) -> list[str]:
    """Return the lines of its log in which a node reports that it has stopped."""
    return [line for line in node.log.read_text().splitlines() if STOPPED in line]


def stored(cluster: Cluster) -> tuple[records.Head, int]:
    """Read the store itself; return its head, and the last index of the oldest batch that it holds, or 0."""
    storage = load([cluster.nodes[0].config], {}).config.storage
    assert isinstance(storage, ExternalStorage)
    found: tuple[records.Head, int] = wait_until(lambda: asyncio.run(_read(storage)), "the store can be read")
    return found


async def _read(storage: ExternalStorage) -> tuple[records.Head, int] | None:
    store = open_store(storage)
    try:
        async with asyncio.timeout(CALL_SECONDS):
            head = await StoredLog(store, CALL_SECONDS).head()
            oldest = await store.read(records.batch_key(0), records.batch_key(records.NUMBER_MAX), 1)
    except StoreError, TimeoutError:
        return None
    finally:
        await store.close()
    assert head is not None, "the store is empty"
    return head, records.number_in(oldest[0][0]) if oldest else 0
