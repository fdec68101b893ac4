"""The start, the idle memory and the idle CPU of a node with one worker, beside the last release. Fails beyond a limit.

Starts alternate. Idle nodes of both builds run at the same time, so other programs disturb both alike.
"""

import argparse
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.comparisons import release, running
from bench.harness.nodes import START_SECONDS_MAX, Cluster, NodeProcess, NotReady, temporary_clusters, with_workers
from bench.reporting import results
from bench.reporting.tables import Row, Table

BASE_PORT: Final = 23_700
WORKERS: Final = "1"
START_RATIO_MAX: Final = 0.6
CPU_RATIO_MAX: Final = 0.5
MEMORY_MEGABYTES_MAX: Final = 55
SETTLE_SECONDS: Final = 3.0
"""Time for the work that follows the unsealing."""
POLL_SECONDS: Final = 0.004
"""The resolution of a start's time."""


class Figure(NamedTuple):
    """A figure of both builds. Its limit is for the ratio or for this build's value, if it has one."""

    name: str
    ours: float
    theirs: float
    ratio: float
    ratio_max: float | None = None
    value_max: float | None = None

    @property
    def is_missed(self) -> bool:
        """Whether it exceeds its limit."""
        return self.ratio > (self.ratio_max or self.ratio) or self.ours > (self.value_max or self.ours)

    def row(self) -> Row:
        """Return its cells."""
        limit = f"ratio {self.ratio_max}" if self.ratio_max else self.value_max
        return self.name, self.ours, self.theirs, f"{self.ratio:.2f}", limit


class _Idle(NamedTuple):
    megabytes: float
    cpu_percent: float
    wake_ups: float  # per second


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.idle", __doc__)
    parser.add_argument("--rounds", type=running.positive, default=15, help="starts of each build (15)")
    parser.add_argument("--seconds", type=running.positive, default=15, help="for which idle nodes are watched (15)")
    release.add_argument(parser)
    arguments = parser.parse_args()
    release.check_argument(parser, arguments)
    if missed := results.run("idle", arguments, _measure, WORKERS).figures["missed"]:
        raise SystemExit(f"beyond the limit: {'; '.join(missed)}")


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    with release.earlier(arguments.earlier, WORKERS) as earlier:
        programs = (with_workers(WORKERS), earlier)
        with temporary_clusters(programs, BASE_PORT, size=1) as clusters:
            figures = list(_starts(clusters, arguments.rounds))
            figures += _idling("alone", *_watch(clusters, arguments.seconds))
        with temporary_clusters(programs, BASE_PORT) as clusters:
            ours, theirs = _watch(clusters, arguments.seconds)
    figures += _idling("leader of three", ours[:1], theirs[:1])
    figures += _idling("standby", ours[1:], theirs[1:])
    table = Table(("figure", "Conclave", earlier.name, "ratio", "limit"), [each.row() for each in figures])
    return {"tables": [table], "missed": [each.name for each in figures if each.is_missed]}


# -- the start --


def _starts(clusters: Sequence[Cluster], rounds: int) -> Iterator[Figure]:
    times: dict[Cluster, list[tuple[float, float]]] = {cluster: [] for cluster in clusters}
    for number in range(rounds):
        for cluster in reversed(clusters) if number % 2 else clusters:
            times[cluster].append(_restart(cluster))
    for place, name in enumerate(("start until it listens, ms", "start until it serves a read, ms")):
        ours, theirs = ([each[place] * 1e3 for each in times[cluster]] for cluster in clusters)
        ratio = statistics.median(new / old for new, old in zip(ours, theirs, strict=True))
        yield Figure(name, statistics.median(ours), statistics.median(theirs), ratio, START_RATIO_MAX)


def _restart(cluster: Cluster) -> tuple[float, float]:
    """Return the seconds until a single node listens, and until it serves."""
    node = cluster.nodes[0]
    node.stop()
    began = time.monotonic()
    node.start()
    listening = _when(lambda: cluster.health(node) != 0)
    cluster.unseal(node)
    serving = _when(lambda: node.request("GET", "sys/mounts", token=cluster.root_token).status == 200)
    return listening - began, serving - began


def _when(holds: Callable[[], bool]) -> float:
    deadline = time.monotonic() + START_SECONDS_MAX
    while not holds():
        if time.monotonic() > deadline:
            raise NotReady("a node has not started in time")
        time.sleep(POLL_SECONDS)
    return time.monotonic()


# -- idle nodes --


def _watch(clusters: Sequence[Cluster], seconds: int) -> list[list[_Idle]]:
    """Return the figures of each cluster's nodes, the leader first."""
    nodes = [[cluster.leader, *cluster.standbys] for cluster in clusters]
    time.sleep(SETTLE_SECONDS)
    before = {node: _scheduled(node) for several in nodes for node in several}
    time.sleep(seconds)

    def idle(node: NodeProcess) -> _Idle:
        cpu_ns, runs = (new - old for new, old in zip(_scheduled(node), before[node], strict=True))
        return _Idle(node.usage().resident_bytes / 1e6, cpu_ns / 1e7 / seconds, runs / seconds)

    return [list(map(idle, several)) for several in nodes]


def _scheduled(node: NodeProcess) -> tuple[int, int]:
    """Return the CPU time of a node's threads in nanoseconds, and how often they ran. `usage` has steps of 10 ms."""
    assert node.process is not None, "it runs"
    threads = [file.read_text().split() for file in Path(f"/proc/{node.process.pid}/task").glob("*/schedstat")]
    return sum(int(each[0]) for each in threads), sum(int(each[2]) for each in threads)


def _idling(role: str, ours: Sequence[_Idle], theirs: Sequence[_Idle]) -> list[Figure]:
    new, old = (_Idle(*map(statistics.mean, zip(*nodes, strict=True))) for nodes in (ours, theirs))
    memory, cpu, wake_ups = ((mine, earlier, mine / earlier) for mine, earlier in zip(new, old, strict=True))
    return [
        Figure(f"{role}: memory, MB", *memory, value_max=MEMORY_MEGABYTES_MAX),
        Figure(f"{role}: CPU, % of a core", *cpu, ratio_max=CPU_RATIO_MAX),
        Figure(f"{role}: wake-ups per second", *wake_ups),
    ]


if __name__ == "__main__":
    main()
