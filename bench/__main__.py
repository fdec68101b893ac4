"""Measure layers, operations and events, optionally beside the peers. Without arguments: all of them, on three nodes.

--peer                  operations and events, alternating with Vault (on the PATH) and OpenBao
--peer --large          the same for those with 100,000 secrets or leases, which take minutes to create
--layers barrier,log    some layers
--operations read       operations whose name contains a word
--flame 'kv-v2 read'    a flame graph of the leader during an operation (py-spy)
--stress                large data sets
--growth secrets=1000,100000 connections=1,1024 nodes=1,3,5 values=100,65536 leases=100,10000
"""

import argparse
import signal
import sys
import tempfile
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from bench.comparisons import running
from bench.comparisons.headline import HEADLINE_OPERATIONS
from bench.harness.clusters import CONCLAVE, DEFAULT, ONE_WORKER, PEERS, Cluster, temporary_cluster, temporary_clusters
from bench.harness.figures import Figure
from bench.harness.preparing import Setting, prepare
from bench.reporting import peers, results, terminal
from bench.reporting.flame import BESIDE_SECONDS, record
from bench.suite.events import fail_over, restart_on_other_ports, unseal
from bench.suite.growth import DIMENSIONS, Plan, grow
from bench.suite.layers import LAYERS
from bench.suite.operations import (
    MAIN_OPERATIONS,
    OPERATIONS,
    Measured,
    Operation,
    measure,
    measure_idle,
    measure_pauses,
    until_steady,
)
from bench.suite.stress import ITEMS, stress
from tests.support.harness import DEFAULT_WORKERS

IDLE_SECONDS: Final = 5
LEASES: Final = (1_000, 100_000)


def main() -> int:
    """Run the measurements of the command line."""
    arguments = _arguments()
    if arguments.flame:
        _flame(arguments)
    elif arguments.stress is not None:
        return 0 if results.run("stress", arguments, _measure_stress, CONCLAVE.workers).figures["passed"] else 1
    elif arguments.growth:
        results.run("growth", arguments, _measure_growth, CONCLAVE.workers)
    else:
        name = ("peer" if arguments.peer else "suite") + ("-large" if arguments.large else "")
        results.run(name, arguments, _measure_suite, DEFAULT.workers)
    return 0


def _arguments() -> argparse.Namespace:
    parser = results.new_parser("bench", __doc__)
    parser.add_argument("--peer", action="store_true", help="beside Vault and OpenBao, in alternating rounds")
    parser.add_argument("--large", action="store_true", help="only: operations and events on large data sets")
    running.add_earlier(parser)
    parser.add_argument("--layers", default="", help=f"only: some of {','.join(LAYERS)}")
    parser.add_argument("--operations", default="", help="only: operations whose name contains this")
    parser.add_argument("--rounds", type=int, default=5, help="rounds of each operation and event (5)")
    parser.add_argument("--seconds", type=int, default=2, help="seconds of a round (2)")
    parser.add_argument(
        "--growth",
        nargs="+",
        type=_dimension,
        default=[],
        metavar="DIMENSION=SIZE,…",
        help=f"only: the effect of size, in some of {', '.join(DIMENSIONS)}",
    )
    parser.add_argument("--flame", default="", metavar="OPERATION", help="only: a flame graph of the leader")
    parser.add_argument("--stress", nargs="?", const="", help=f"only: measure {','.join(ITEMS)}, or some")
    arguments = parser.parse_args()
    is_recordable = arguments.peer or arguments.growth or arguments.stress is not None
    if arguments.record and (not is_recordable or arguments.layers or arguments.operations or arguments.stress):
        parser.error("--record needs a complete run of --peer, --growth or --stress")
    if arguments.peer:
        running.require_peers(parser)
    return arguments


def _dimension(text: str) -> tuple[str, list[int]]:
    name, _, sizes = text.partition("=")
    if name not in DIMENSIONS:
        raise argparse.ArgumentTypeError(f"no such dimension: {name}")
    return name, [int(size) for size in sizes.split(",")]


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def _measure_layers(wanted: str) -> list[Figure]:
    names = [name for name in wanted.split(",") if name] or list(LAYERS)
    unknown = [name for name in names if name not in LAYERS]
    if unknown:
        raise SystemExit(f"no such layer: {', '.join(unknown)}; there are {', '.join(LAYERS)}")
    figures = []
    for name in names:
        for figure in LAYERS[name]():
            _say(f"{figure.layer}: {figure.name}: {figure.microseconds:.2f} µs")
            figures.append(figure)
    return figures


def _measure_growth(arguments: argparse.Namespace) -> dict[str, Any]:
    with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory:
        plan = Plan(Path(directory), arguments.seconds, _say)
        return {"growth": grow(plan, dict(arguments.growth))}


def _measure_stress(arguments: argparse.Namespace) -> dict[str, Any]:
    names = [name for name in arguments.stress.split(",") if name]
    unknown = [name for name in names if name not in ITEMS]
    if unknown:
        raise SystemExit(f"no such item: {', '.join(unknown)}; there are {', '.join(ITEMS)}")
    checks = stress(names, _say)
    print(terminal.of_stress(checks).as_text(), end="\n\n")
    return {"stress": checks, "passed": all(check.is_within_limit for check in checks)}


def _measure_suite(arguments: argparse.Namespace) -> dict[str, Any]:
    figures: dict[str, Any] = {}
    if arguments.layers or not (arguments.peer or arguments.large or arguments.operations):
        figures["layers"] = _measure_layers(arguments.layers)
        print(terminal.of_layers(figures["layers"]).as_text(), end="\n\n")
    if arguments.operations or not arguments.layers:
        figures |= _measure_clusters(arguments)
        print(terminal.of_operations(figures["operations"]).as_text(), end="\n\n")
        if arguments.peer:
            print(peers.rates(peers.comparisons(figures["operations"])).as_text(), end="\n\n")
    return figures


def _chosen(arguments: argparse.Namespace) -> list[Operation]:
    if arguments.operations:
        return [each for each in OPERATIONS if arguments.operations in each.name]
    recorded_elsewhere = list(HEADLINE_OPERATIONS.values()) if arguments.record else []
    fitting = (each for each in OPERATIONS if (each.setting is Setting.STOCKED) == arguments.large)
    return [each for each in fitting if each not in recorded_elsewhere]


def _measure_clusters(arguments: argparse.Namespace) -> dict[str, Any]:
    chosen = _chosen(arguments)
    programs = [DEFAULT, *PEERS] if arguments.peer else [DEFAULT]
    earlier = running.earlier(arguments, DEFAULT_WORKERS)
    figures: dict[str, Any] = {}
    measured: list[Measured] = []
    for setting in Setting:
        here = [operation for operation in chosen if operation.setting is setting]
        if not here:
            continue
        one_worker = [ONE_WORKER] if arguments.peer and any(each in MAIN_OPERATIONS for each in here) else []
        with temporary_clusters(programs + one_worker + earlier, has_tls=setting is Setting.TLS) as clusters:
            if setting is Setting.PLAIN:
                figures["idle"] = measure_idle(clusters[: len(programs + one_worker)], IDLE_SECONDS)
            measured += _measure_operations(here, clusters, arguments)
            if setting is Setting.PLAIN:
                figures["pauses"] = [measure_pauses(clusters[0])]
            if setting is Setting.PLAIN and not arguments.operations:
                figures["events"] = fail_over(clusters[: len(programs)], arguments.rounds, _say)
                figures["events"].append(restart_on_other_ports(clusters[0], arguments.rounds, _say))
    if arguments.large and not arguments.operations:
        with temporary_clusters(programs, size=1) as clusters:
            figures["events"] = [each for leases in LEASES for each in unseal(clusters, leases, arguments.rounds, _say)]
    return figures | {"operations": [each for operation in chosen for each in measured if each.name == operation.name]}


def _measure_operations(
    operations: Sequence[Operation], clusters: Sequence[Cluster], arguments: argparse.Namespace
) -> Iterator[Measured]:
    prepared = [(cluster, prepare(cluster, operations[0].setting)) for cluster in clusters]
    for operation in operations:
        subjects = [each for each in prepared if each[0].program is not ONE_WORKER or operation in MAIN_OPERATIONS]
        run = partial(measure, operation, subjects, rounds=arguments.rounds, seconds=arguments.seconds, report=_say)
        yield from run() if arguments.noisy else until_steady(operation.name, run, _say)


def _flame(arguments: argparse.Namespace) -> None:
    operation = next((each for each in OPERATIONS if arguments.flame in each.name), None)
    if operation is None:
        raise SystemExit(f"no such operation: {arguments.flame}")
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))  # stops the nodes as well
    with temporary_cluster(CONCLAVE, has_tls=operation.setting is Setting.TLS) as cluster:
        prepared = [(cluster, prepare(cluster, operation.setting))]
        run = partial(measure, operation, prepared, rounds=1, seconds=arguments.seconds + BESIDE_SECONDS, report=_say)
        print(f"written to {record(operation, cluster, run, arguments.seconds)}")


if __name__ == "__main__":
    sys.exit(main())
