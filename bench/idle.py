"""The start, the idle memory and the idle CPU of a node with one worker.

With `--earlier`, starts alternate. Idle nodes of both builds run at the same time, so other programs disturb both alike.
"""

import argparse
import signal
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.comparisons import running
from bench.harness.clusters import Cluster, NotReady, temporary_clusters, with_workers
from bench.harness.processes import usage_of_node
from bench.reporting import results
from bench.reporting.tables import Row, Table
from tests.support.harness import WAIT_SECONDS_MAX, Node

WORKERS: Final = "1"
SETTLE_SECONDS: Final = 3.0
"""Time for the work that follows the unsealing."""
POLL_SECONDS: Final = 0.004
"""The resolution of a start's time."""


class _Idle(NamedTuple):
    megabytes: float
    cpu_percent: float
    wake_ups: float  # per second


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.idle", __doc__)
    parser.add_argument("--rounds", type=running.positive, default=15, help="starts of each build (15)")
    parser.add_argument("--seconds", type=running.positive, default=15, help="for which idle nodes are watched (15)")
    running.add_earlier(parser)
    arguments = parser.parse_args()
    results.run("idle", arguments, _measure, WORKERS)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    programs = [with_workers(WORKERS), *running.earlier(arguments, WORKERS)]
    with temporary_clusters(programs, size=1) as clusters:
        rows = list(_starts(clusters, arguments.rounds))
        rows += _idling("alone", watch(clusters, arguments.seconds))
    with temporary_clusters(programs) as clusters:
        builds = watch(clusters, arguments.seconds)
    rows += _idling("leader of three", [nodes[:1] for nodes in builds])
    rows += _idling("standby", [nodes[1:] for nodes in builds])
    return {"tables": [Table(("figure", "Conclave", *(each.name for each in programs[1:])), rows)]}


# -- the start --


def _starts(clusters: Sequence[Cluster], rounds: int) -> Iterator[Row]:
    times: dict[Cluster, list[tuple[float, float]]] = {cluster: [] for cluster in clusters}
    for number in range(rounds):
        for cluster in reversed(clusters) if number % 2 else clusters:
            times[cluster].append(_restart(cluster))
    for place, name in enumerate(("start until it listens, ms", "start until it serves a read, ms")):
        yield name, *(statistics.median(each[place] * 1e3 for each in times[cluster]) for cluster in clusters)


def _restart(cluster: Cluster) -> tuple[float, float]:
    """Return the seconds until a single node listens, and until it serves."""
    node = cluster.nodes[0]
    node.end(signal.SIGTERM)
    began = time.monotonic()
    node.launch()
    listening = _when(lambda: node.health() != 0)
    cluster.enter_key(node)
    serving = _when(lambda: node.exchange("GET", "sys/mounts", token=cluster.token).status == 200)
    return listening - began, serving - began


def _when(holds: Callable[[], bool]) -> float:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not holds():
        if time.monotonic() > deadline:
            raise NotReady("a node has not started in time")
        time.sleep(POLL_SECONDS)
    return time.monotonic()


# -- idle nodes --


def watch(clusters: Sequence[Cluster], seconds: int) -> list[list[_Idle]]:
    """Return the figures of each cluster's nodes, the leader first."""
    nodes = [[cluster.leader(), *cluster.standbys()] for cluster in clusters]
    time.sleep(SETTLE_SECONDS)
    before = {node: _scheduled(node) for several in nodes for node in several}
    time.sleep(seconds)

    def idle(node: Node) -> _Idle:
        cpu_ns, runs = (new - old for new, old in zip(_scheduled(node), before[node], strict=True))
        return _Idle(usage_of_node(node).resident_bytes / 1e6, cpu_ns / 1e7 / seconds, runs / seconds)

    return [list(map(idle, several)) for several in nodes]


def _scheduled(node: Node) -> tuple[int, int]:
    """Return the CPU time of a node's threads in nanoseconds, and how often they ran. `usage` has steps of 10 ms."""
    assert node.process is not None, "it runs"
    threads = [file.read_text().split() for file in Path(f"/proc/{node.process.pid}/task").glob("*/schedstat")]
    return sum(int(each[0]) for each in threads), sum(int(each[2]) for each in threads)


def _idling(role: str, builds: Sequence[Sequence[_Idle]]) -> Iterator[Row]:
    for place, name in enumerate(("memory, MB", "CPU, % of a core", "wake-ups per second")):
        yield f"{role}: {name}", *(statistics.mean(node[place] for node in nodes) for nodes in builds)


if __name__ == "__main__":
    main()
