"""What the status of a cluster costs: its time with few and with many leases, and the CPU of idle nodes.

The command's time is mostly the start of Python, so the route is timed, too. The comparison of CPU needs `--earlier`.
"""

import argparse
import os
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from bench import idle
from bench.comparisons import running
from bench.harness.clusters import CONCLAVE, Cluster, temporary_clusters, with_workers
from bench.reporting import results
from bench.reporting.tables import Row, Table

FACTOR: Final = 100
CLIENTS: Final = 16


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.status", __doc__)
    parser.add_argument(
        "--leases", type=running.positive, default=1000, help="the other node has 100 times more (1000)"
    )
    parser.add_argument("--rounds", type=running.positive, default=21, help="calls to each node (21)")
    parser.add_argument("--seconds", type=running.positive, default=60, help="for which idle nodes are watched (60)")
    running.add_earlier(parser)
    results.run("status", parser.parse_args(), _measure, idle.WORKERS)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    program, counts = with_workers(idle.WORKERS), (arguments.leases, FACTOR * arguments.leases)
    with temporary_clusters([program, program], size=1) as clusters:
        for cluster, count in zip(clusters, counts, strict=True):
            _create_leases(cluster, count)
        rows = list(_times(clusters, arguments.rounds))
    tables = [Table(("median, ms", *(f"{count:,} leases" for count in counts), "ratio"), rows)]
    for earlier in running.earlier(arguments, idle.WORKERS):
        with temporary_clusters([earlier, program]) as clusters:
            builds = idle.watch(clusters, arguments.seconds)
        before, now = (statistics.mean(node.cpu_percent for node in nodes) for nodes in builds)
        row = ("idle CPU of one of three nodes, % of a core", before, now, now / before)
        tables.append(Table(("figure", earlier.name, "Conclave", "ratio"), [row]))
    return {"tables": tables}


def _create_leases(cluster: Cluster, count: int) -> None:
    node, fields = cluster.leader(), {"policies": ["default"], "ttl": "24h"}
    with ThreadPoolExecutor(CLIENTS) as pool:
        codes = set(
            pool.map(lambda _: node.request("POST", "auth/token/create", fields, cluster.token)[0], range(count))
        )
    assert codes == {200}, codes


def _times(clusters: list[Cluster], rounds: int) -> Iterator[Row]:
    for name, work in (("status -cluster", _run_command), ("sys/cluster-status", _read_route)):
        times = [[_milliseconds(work, cluster) for cluster in clusters] for _ in range(rounds)]
        few, many = map(statistics.median, zip(*times, strict=True))
        yield name, few, many, many / few


def _milliseconds(work: Callable[[Cluster], None], cluster: Cluster) -> float:
    began = time.perf_counter()
    work(cluster)
    return (time.perf_counter() - began) * 1e3


def _run_command(cluster: Cluster) -> None:
    variables = os.environ | {"BAO_ADDR": cluster.nodes[0].address, "BAO_TOKEN": cluster.token}
    subprocess.run([*CONCLAVE.command, "status", "-cluster"], env=variables, check=True, capture_output=True)


def _read_route(cluster: Cluster) -> None:
    code, body = cluster.nodes[0].request("GET", "sys/cluster-status", token=cluster.token)
    assert code == 200, body


if __name__ == "__main__":
    main()
