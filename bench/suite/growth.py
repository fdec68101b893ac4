"""The effect of size: the same operations while one dimension grows.

`python -m bench --growth secrets=1000,100000 connections=1,1024 nodes=1,3,5` measures each dimension on its own clusters.
Only this reveals designs whose reads or memory grow with the amount of data.
"""

import statistics
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from msgspec import Struct

from bench.harness import load
from bench.harness.clusters import CONCLAVE, Cluster
from bench.harness.load import LoadOptions, Target
from bench.harness.preparing import VALUE, WRITE_BODY, enable, fill
from bench.harness.processes import disk_bytes, usage_of_node
from bench.suite.events import unseal_with_leases

CONNECTIONS: Final = 16
ROUNDS: Final = 5
PLACE: Final = "grown"
FEWEST_BESIDE: Final = "of the fewest meanwhile, ms"


class Point(Struct, frozen=True):
    """The results for one size of a dimension; the names of the figures include their units."""

    dimension: str
    size: int
    figures: dict[str, float]


class Plan(Struct, frozen=True):
    """The place and duration of the measurements."""

    directory: Path
    seconds: int
    say: Callable[[str], None]

    def cluster(self, name: str, size: int = 3) -> Cluster:
        """Return a cluster that was not started, in a directory of its own."""
        return Cluster(CONCLAVE, self.directory / name, size=size)

    def done(self, dimension: str, size: int, figures: dict[str, float]) -> Point:
        """Return a point, and report it."""
        self.say(f"{size:,} {dimension}: " + ", ".join(f"{name} {value:,.2f}" for name, value in figures.items()))
        return Point(dimension, size, figures)


def _secrets(plan: Plan, sizes: Sequence[int]) -> list[Point]:
    """An increasing number of secrets in one directory, with their disk space and the cost of a snapshot.

    A second cluster keeps the smallest number, and is measured in alternating rounds, because the machine's speed may change.
    """
    points = []
    with plan.cluster("secrets") as cluster, plan.cluster("fewest") as beside:
        for each in (cluster, beside):
            enable(each)
        fewest = sizes[0]
        fill(beside, PLACE, fewest)
        held = 0
        for size in sizes:
            fill(cluster, PLACE, size, held=held)
            held = size
            figures = _reads_and_writes(cluster, plan.seconds, held, beside, fewest)
            leader = cluster.leader()
            figures["memory, MB"] = usage_of_node(leader).resident_bytes / 1e6
            figures["disk, MB"] = disk_bytes(leader) / 1e6
            began = time.monotonic()
            saved = leader.exchange("GET", "sys/storage/raft/snapshot", token=cluster.token, seconds_max=300)
            figures["snapshot, s"] = time.monotonic() - began
            figures["snapshot, MB"] = len(saved.body) / 1e6
            points.append(plan.done("secrets", size, figures))
    return points


def _reads_and_writes(cluster: Cluster, seconds: int, held: int, beside: Cluster, fewest: int) -> dict[str, float]:
    """Read random secrets, sixteen at a time, and write them, one at a time; return medians of rounds.

    Each round also reads from the cluster with the smallest number.
    """
    leader, token = cluster.leader(), cluster.token
    path = f"secret/data/{PLACE}/{{n}}"
    known, written = Target("GET", path, count=held), Target("POST", path, WRITE_BODY, count=held)
    few = Target("GET", path, count=fewest)
    reads, writes, reads_beside = [], [], []
    for _ in range(ROUNDS):
        reads_beside.append(
            load.run(beside.leader().address, [few], LoadOptions(CONNECTIONS, seconds), token=beside.token)
        )
        reads.append(load.run(leader.address, [known], LoadOptions(CONNECTIONS, seconds), token=token))
        writes.append(load.run(leader.address, [written], LoadOptions(1, seconds), token=token))
    return {
        "read p50, ms": statistics.median(each.p50_ms for each in reads),
        FEWEST_BESIDE: statistics.median(each.p50_ms for each in reads_beside),
        "reads/s": statistics.median(each.rate for each in reads),
        "write p50, ms": statistics.median(each.p50_ms for each in writes),
    }


def _values(plan: Plan, sizes: Sequence[int]) -> list[Point]:
    """Increasing sizes of values."""
    points = []
    with plan.cluster("values") as cluster:
        enable(cluster)
        for size in sizes:
            body = f'{{"data":{{"k":"{"x" * size}"}}}}'
            fill(cluster, f"v{size}", 100, body=body)
            options = LoadOptions(CONNECTIONS, plan.seconds)
            address, token = cluster.leader().address, cluster.token
            write = load.run(address, [Target("POST", f"secret/data/v{size}/{{n}}", body, 100)], options, token=token)
            read = load.run(address, [Target("GET", f"secret/data/v{size}/{{n}}", "", 100)], options, token=token)
            points.append(plan.done("bytes a value", size, _two(read, write)))
    return points


def _connections(plan: Plan, sizes: Sequence[int]) -> list[Point]:
    """An increasing number of simultaneous connections."""
    with plan.cluster("connections") as cluster:
        enable(cluster)
        fill(cluster, PLACE, 1000)
        return [plan.done("connections", size, _two(*_read_and_write(cluster, size, plan.seconds))) for size in sizes]


def _nodes(plan: Plan, sizes: Sequence[int]) -> list[Point]:
    """Clusters with an increasing number of nodes, all on this machine."""
    points = []
    for size in sizes:
        with plan.cluster(f"nodes-{size}", size) as cluster:
            enable(cluster)
            fill(cluster, PLACE, 1000)
            points.append(plan.done("nodes", size, _two(*_read_and_write(cluster, CONNECTIONS, plan.seconds))))
    return points


def _read_and_write(cluster: Cluster, connections: int, seconds: int) -> tuple[load.Load, load.Load]:
    address, token, options = cluster.leader().address, cluster.token, LoadOptions(connections, seconds)
    read = load.run(address, [Target("GET", f"secret/data/{PLACE}/{{n}}", count=1000)], options, token=token)
    body = f'{{"data":{{"k":"{VALUE}"}}}}'
    write = load.run(address, [Target("POST", "secret/data/w/{n}", body, 1000)], options, token=token)
    return read, write


def _two(read: load.Load, write: load.Load) -> dict[str, float]:
    return {
        "reads/s": read.rate,
        "read p50, ms": read.p50_ms,
        "read p99, ms": read.p99_ms,
        "writes/s": write.rate,
        "write p50, ms": write.p50_ms,
        "write p99, ms": write.p99_ms,
    }


def _leases(plan: Plan, sizes: Sequence[int]) -> list[Point]:
    """An increasing number of leases on a node that is unsealed again."""
    points = []
    with plan.cluster("leases", 1) as cluster:
        held = 0
        for size in sizes:
            seconds = unseal_with_leases(cluster, held, size)
            held = size
            memory = usage_of_node(cluster.nodes[0]).resident_bytes / 1e6
            points.append(plan.done("leases", size, {"unseal, s": seconds, "memory, MB": memory}))
    return points


DIMENSIONS: Final = {
    "secrets": _secrets,
    "values": _values,
    "connections": _connections,
    "nodes": _nodes,
    "leases": _leases,
}


def grow(plan: Plan, wanted: dict[str, Sequence[int]]) -> list[Point]:
    """Measure each requested dimension at its sizes, in ascending order."""
    points: list[Point] = []
    for dimension, sizes in wanted.items():
        points += DIMENSIONS[dimension](plan, sorted(sizes))
    return points
