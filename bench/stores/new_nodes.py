"""The time from the start of a node without local data until it serves a secret, with many secrets in the store."""

import asyncio
import signal
import time
from pathlib import Path
from typing import Final

from bench.harness.clusters import Cluster, NotReady, Program
from bench.harness.preparing import enable
from bench.harness.processes import disk_bytes
from bench.reporting.tables import Row
from bench.stores import filling
from bench.stores.servers import StoreServer
from tests.support.harness import Node

SECRETS_MIN: Final = 1000
LOAD_SECONDS_MAX: Final = 300.0
HEADS: Final = (
    "store",
    "secrets",
    "entries in the log",
    "first node, s",
    "second node, s",
    "state, MB",
    "store, MB",
    "a node's cache, MB",
)


def measure(program: Program, store: StoreServer, directory: Path, count: int) -> Row:
    """Fill an empty store, and start two nodes: the first becomes the leader, and the second a standby."""
    block = store.block("conclave")
    with Cluster(program, directory / "founder", size=1, store=block) as founder:
        enable(founder)
        originals = filling.write_originals(founder)
    filled = asyncio.run(filling.fill(store.open_driver(), originals, count, directory / "state"))
    store_bytes = store.size_bytes()
    cluster = Cluster(program, directory / "new", size=2, store=block)
    cluster.key, cluster.token = founder.key, founder.token
    try:
        seconds = [_seconds_to_serve(cluster, node, filled) for node in cluster.nodes]
        cache_bytes = disk_bytes(cluster.nodes[0])
    finally:
        cluster.stop(signal.SIGTERM)
    sizes_bytes = (filled.state_bytes, store_bytes, cache_bytes)
    return store.name, count, filled.entries, *seconds, *(size / 1e6 for size in sizes_bytes)


def _seconds_to_serve(cluster: Cluster, node: Node, filled: filling.Filled) -> float:
    """Start and unseal a node, and read the secret that the log's last entry has changed.

    Raises:
        NotReady: it serves wrong data.
    """

    def unseals() -> bool:
        return node.exchange("PUT", "sys/unseal", {"key": cluster.key}, seconds_max=LOAD_SECONDS_MAX).status == 200

    def serves() -> bool:
        return node.exchange("GET", filling.path_of(filled.last_changed), token=cluster.token).status == 200

    began = time.monotonic()
    node.start()
    cluster.wait(f"{node.name} to accept the unseal key", unseals, LOAD_SECONDS_MAX)
    cluster.wait(f"{node.name} to serve", serves, LOAD_SECONDS_MAX)
    seconds = time.monotonic() - began
    for number, version in ((filled.last_changed, 2), (filled.unchanged, 1)):
        found = cluster.request("GET", filling.path_of(number), node=node).json()["data"]["data"]["password"]
        if found != filling.password_of(number, version):
            raise NotReady(f"{node.name} does not serve version {version} of {filling.path_of(number)}")
    return seconds
