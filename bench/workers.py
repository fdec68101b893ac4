"""The gain and the cost of worker processes, on single nodes.

* **Pairs**: one node with two workers, against two nodes with one each that run side by side.
* **Scaling**: processor time and memory with more and more workers, on the cores that the machine has.
* **Entries**: the time that a worker needs to follow the log, in this process.

The candidates alternate, and each figure is the median of the rounds.
"""

import argparse
import contextlib
import mmap
import os
import statistics
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from msgspec import structs

from bench.harness import load
from bench.harness.clusters import Cluster, temporary_cluster, with_workers
from bench.harness.load import LoadOptions
from bench.harness.preparing import MANY, Prepared, Setting, prepare
from bench.harness.processes import children_of, own_bytes, usage_of
from bench.reporting import results
from bench.reporting.tables import Row, Table
from bench.suite.operations import OPERATIONS
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.writeset import WriteSet
from conclave.workers.ipc.ring import MEMORY_BYTES
from conclave.workers.pool.feed import Feed
from conclave.workers.worker.mirror import Mirror

READ: Final = "kv-v2 read, leader"
WRITE: Final = "kv-v2 write, 64 connections"
COUNTS: Final = (1, 2, 4, 8, 16)
PAIRED: Final = (READ, "token lookup-self", "transit encrypt")
CONNECTIONS_PER_WORKER: Final = 16
ENTRIES: Final = 16_000


class Node(NamedTuple):
    """A prepared cluster of one node."""

    cluster: Cluster
    prepared: Prepared

    @property
    def pid(self) -> int:
        """Its main process."""
        process = self.cluster.nodes[0].process
        assert process is not None, "it was started"
        return process.pid


class Throughput(NamedTuple):
    """Requests per second, and processor time per request."""

    rate: float
    cpu_microseconds: float
    main_microseconds: float


@contextlib.contextmanager
def _node(workers: int) -> Iterator[tuple[Node, int]]:
    """Yield a node, and the memory that it took before its first request."""
    with temporary_cluster(with_workers(str(workers)), size=1) as cluster:
        idle_bytes = cluster.usage().resident_bytes
        yield Node(cluster, prepare(cluster, Setting.PLAIN)), idle_bytes


def _throughput(nodes: Sequence[Node], name: str, options: LoadOptions) -> Throughput:
    """Run a load generator for each of the nodes at the same time; a node may be named twice."""
    operation = next(each for each in OPERATIONS if each.name == name)
    if name == WRITE:  # with the usual 1,000 names, hundreds of connections would mostly measure conflicts
        operation = structs.replace(operation, targets=(structs.replace(operation.targets[0], count=MANY),))
    distinct = {node.pid: node.cluster for node in nodes}

    def used() -> tuple[float, float]:
        mains = sum(usage_of(pid).cpu_seconds for pid in distinct)
        return sum(cluster.usage().cpu_seconds for cluster in distinct.values()), mains

    before = used()
    with contextlib.ExitStack() as stack:
        started = [
            stack.enter_context(
                load.running(
                    cluster.nodes[0].address, operation.targets, options, token=prepared.tokens[operation.caller]
                )
            )
            for cluster, prepared in nodes
        ]
        loads = [each.wait(options.seconds + 60) for each in started]
    requests = sum(each.requests for each in loads)
    spent = ((now - then) * 1e6 / requests for now, then in zip(used(), before, strict=True))
    return Throughput(sum(each.rate for each in loads), *spent)


def _alternating(
    candidates: Sequence[tuple[Sequence[Node], LoadOptions]], name: str, rounds: int
) -> list[dict[str, float]]:
    taken = [[_throughput(nodes, name, options) for nodes, options in candidates] for _ in range(rounds)]
    return [
        Throughput(*map(statistics.median, zip(*medians, strict=True)))._asdict()
        for medians in zip(*taken, strict=True)
    ]


def _scaling(nodes: Sequence[Node], name: str, rounds: int, seconds: int) -> list[dict[str, float]]:
    loads = [LoadOptions(max(64, CONNECTIONS_PER_WORKER * count), seconds) for count in COUNTS]
    medians = _alternating([([node], options) for node, options in zip(nodes, loads, strict=True)], name, rounds)
    return [
        throughput | {"worker_bytes": max(map(own_bytes, children_of(node.pid)), default=0)}
        for node, throughput in zip(nodes, medians, strict=True)
    ]


def _entry_microseconds() -> tuple[float, float]:
    """Return the time to publish the entry of a small secret, and the time for one worker to apply it."""
    entries = [WriteSet(0, [(bytes(16) + os.urandom(16), os.urandom(400))]).encode() for _ in range(ENTRIES)]
    memory = mmap.mmap(-1, MEMORY_BYTES)
    feed, mirror = Feed(memory, Overlay(MemoryState()), lambda: (0, 0)), Mirror(memory, MemoryState)
    began = time.process_time()
    for index, data in enumerate(entries, start=1):
        feed.applied(index, data)
        if index % CONNECTIONS_PER_WORKER == 0:
            feed.show_read_lease(0.0, index)
    published, status = time.process_time(), mirror.page.read()
    assert status is not None, "nothing else writes the page"
    while not mirror.follow(status):
        assert mirror.is_open, "the ring holds all entries"
    return (published - began) * 1e6 / ENTRIES, (time.process_time() - published) * 1e6 / ENTRIES


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    rounds, seconds = arguments.rounds, arguments.seconds
    with contextlib.ExitStack() as stack:
        started = [stack.enter_context(_node(count)) for count in (*COUNTS, 1)]
        *nodes, twin = (node for node, _ in started)
        options = LoadOptions(2 * CONNECTIONS_PER_WORKER, seconds)
        pairs = {
            name: _alternating([([nodes[1]] * 2, options), ([nodes[0], twin], options)], name, rounds)
            for name in PAIRED
        }
        scaling = {name: _scaling(nodes, name, rounds, seconds) for name in (READ, WRITE)}
    entry = [statistics.median(each) for each in zip(*(_entry_microseconds() for _ in range(rounds)), strict=True)]
    idle_bytes = [size for _, size in started[:-1]]
    entries = Table(("step", "µs"), list(zip(("publish an entry", "apply it in a worker"), entry, strict=True)))
    return {"tables": [_pairs_table(pairs), _scaling_table(idle_bytes, scaling), entries]}


def _pairs_table(pairs: Mapping[str, Sequence[Mapping[str, float]]]) -> Table:
    rows: list[Row] = [
        (name, *(cell for key in ("rate", "cpu_microseconds") for cell in (one[key], two[key], one[key] / two[key])))
        for name, (one, two) in pairs.items()
    ]
    return Table(("two workers", "requests/s", "two nodes", "ratio", "CPU, µs", "two nodes", "ratio"), rows)


def _scaling_table(idle_bytes: Sequence[int], scaling: Mapping[str, Sequence[Mapping[str, float]]]) -> Table:
    rows: list[Row] = []
    for count, idle, read, write in zip(COUNTS, idle_bytes, scaling[READ], scaling[WRITE], strict=True):
        times = read["cpu_microseconds"], write["cpu_microseconds"], write["main_microseconds"]
        rows.append((count, *times, *(each / 1e6 for each in (idle, read["worker_bytes"], write["worker_bytes"]))))
    heads = ("workers", "read, µs", "write, µs", "of it in the main process", "idle node, MB")
    return Table((*heads, "a worker's own MB after reads", "after writes"), rows)


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.workers", __doc__)
    parser.add_argument("--rounds", type=int, default=5, help="measurements, of which the median counts (5)")
    parser.add_argument("--seconds", type=int, default=2, help="length of each measurement (2)")
    results.run("workers", parser.parse_args(), _measure, f"{COUNTS[0]} to {COUNTS[-1]}")


if __name__ == "__main__":
    main()
