"""The time from the start of a node without local data until it serves a secret, with many secrets in the store."""

import asyncio
import time
from pathlib import Path
from typing import Final

from bench.harness.nodes import Cluster, NodeProcess, NotReady, Program
from bench.harness.preparing import enable
from bench.reporting.tables import Row
from bench.stores import filling
from bench.stores.servers import StoreServer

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


def measure(program: Program, store: StoreServer, directory: Path, base_port: int, count: int) -> Row:
    """Fill an empty store, and start two nodes: the first becomes the leader, and the second a standby."""
    block = store.block("conclave")
    with Cluster(program, directory / "founder", base_port=base_port, size=1, store=block) as founder:
        enable(founder)
        originals = filling.write_originals(founder)
    filled = asyncio.run(filling.fill(store.open_driver(), originals, count, directory / "state"))
    store_bytes = store.size_bytes()
    cluster = Cluster(program, directory / "new", base_port=base_port, size=2, store=block)
    cluster.unseal_key, cluster.root_token = founder.unseal_key, founder.root_token
    try:
        seconds = [_seconds_to_serve(cluster, node, filled) for node in cluster.nodes]
        cache_bytes = sum(file.stat().st_blocks * 512 for file in cluster.nodes[0].data.rglob("*"))
    finally:
        cluster.stop()
    sizes_bytes = (filled.state_bytes, store_bytes, cache_bytes)
    return store.name, count, filled.entries, *seconds, *(size / 1e6 for size in sizes_bytes)


def _seconds_to_serve(cluster: Cluster, node: NodeProcess, filled: filling.Filled) -> float:
    """Start and unseal a node, and read the secret that the log's last entry has changed.

    Raises:
        NotReady: it serves wrong data.
    """

    def unseals() -> bool:
        return (
            node.request("PUT", "sys/unseal", {"key": cluster.unseal_key}, seconds_max=LOAD_SECONDS_MAX).status == 200
        )

    def serves() -> bool:
        return node.request("GET", filling.path_of(filled.last_changed), token=cluster.root_token).status == 200

    began = time.monotonic()
    node.start()
    cluster.wait_listening(node)
    cluster.wait(f"node {node.number} to accept the unseal key", unseals, LOAD_SECONDS_MAX)
    cluster.wait(f"node {node.number} to serve", serves, LOAD_SECONDS_MAX)
    seconds = time.monotonic() - began
    for number, version in ((filled.last_changed, 2), (filled.unchanged, 1)):
        found = cluster.request("GET", filling.path_of(number), node=node).json()["data"]["data"]["password"]
        if found != filling.password_of(number, version):
            raise NotReady(f"node {node.number} does not serve version {version} of {filling.path_of(number)}")
    return seconds
