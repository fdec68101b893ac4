"""Compares a cluster with one namespace and with many, each with three mounts: requests, unsealing and failover."""

import argparse
import signal
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from bench.harness import load
from bench.harness.clusters import CONCLAVE, Cluster, temporary_cluster
from bench.harness.load import LoadOptions, Target
from bench.harness.processes import usage_of_node
from bench.reporting import results
from bench.reporting.tables import Table
from bench.suite import events
from tests.support.harness import Node

CONNECTIONS: Final = 32
MOUNTS: Final = {"mounts/secret": "kv-v2", "mounts/transit": "transit", "auth/approle": "approle"}


def _prepare(cluster: Cluster, count: int) -> None:
    cluster.request("POST", "sys/mounts/secret", {"type": "kv-v2"})
    with ThreadPoolExecutor(CONNECTIONS) as threads:
        list(threads.map(partial(_fill, cluster, cluster.leader()), range(count)))
    for namespace in ("", "n0/"):
        cluster.request("POST", f"{namespace}secret/data/a", {"data": {"k": "v"}})


def _fill(cluster: Cluster, leader: Node, number: int) -> None:
    cluster.request("POST", f"sys/namespaces/n{number}", {}, node=leader)
    for path, kind in MOUNTS.items():
        cluster.request("POST", f"n{number}/sys/{path}", {"type": kind}, node=leader)


def _run_round(cluster: Cluster, count: int, seconds: int) -> dict[str, float]:
    targets = {
        "read in the root namespace": Target("GET", "secret/data/a"),
        "read in one namespace": Target("GET", "n0/secret/data/a"),
        "write in one namespace": Target("POST", "n0/secret/data/b", '{"data":{"k":"v"}}'),
        "read of settings in a random namespace": Target("GET", "n{n}/secret/config", count=count),
    }
    leader, figures = cluster.leader(), {}
    for name, target in targets.items():
        before = usage_of_node(leader).cpu_seconds
        done = load.run(leader.address, [target], LoadOptions(CONNECTIONS, seconds), token=cluster.token)
        figures[f"{name}, µs of the leader's CPU"] = (usage_of_node(leader).cpu_seconds - before) / done.requests * 1e6
    figures["standby unsealed, until it serves, ms"] = _unseal(cluster) * 1e3
    for each in events.fail_over([cluster], 1, lambda _: None):
        figures[f"{each.name}, ms"] = each.median_seconds * 1e3
    return figures


def _unseal(cluster: Cluster) -> float:
    node = cluster.standbys()[0]
    node.end(signal.SIGTERM)
    node.start()
    began = time.monotonic()
    cluster.enter_key(node)
    cluster.wait("a read", lambda: node.exchange("GET", "n0/secret/data/a", token=cluster.token).status == 200)
    return time.monotonic() - began


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    with (
        temporary_cluster(CONCLAVE) as small,
        temporary_cluster(CONCLAVE) as large,
    ):
        sized = ((small, 1), (large, arguments.count))
        for cluster, count in sized:
            _prepare(cluster, count)
        rounds = [
            [_run_round(cluster, count, arguments.seconds) for cluster, count in sized] for _ in range(arguments.rounds)
        ]
    rows = [
        (name, *(statistics.median(each[name] for each in side) for side in zip(*rounds, strict=True)))
        for name in rounds[0][0]
    ]
    return {"tables": [Table(("figure", "1 namespace", f"{arguments.count:,} namespaces"), rows)]}


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.namespaces", __doc__)
    parser.add_argument("--count", type=int, default=10_000, help="namespaces (10000)")
    parser.add_argument("--seconds", type=int, default=1, help="duration of each load (1)")
    parser.add_argument("--rounds", type=int, default=5, help="rounds, in which the two clusters alternate (5)")
    results.run("namespaces", parser.parse_args(), _measure, CONCLAVE.workers)


if __name__ == "__main__":
    main()
