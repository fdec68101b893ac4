"""The headline operations beside Vault and OpenBao, each program with its default configuration."""

import argparse
from collections.abc import Sequence
from typing import Any, Final

from bench.comparisons import running
from bench.harness.clusters import DEFAULT, ONE_WORKER, PEERS
from bench.reporting import peers, results
from bench.reporting.tables import Table
from bench.suite.operations import BY_NAME, Measured

HEADLINE_OPERATIONS: Final = {
    "read": BY_NAME["kv-v2 read, leader"],
    "read-standby": BY_NAME["kv-v2 read, standby"],
    "read-root": BY_NAME["kv-v2 read, leader, root token"],
    "encrypt": BY_NAME["transit encrypt"],
    "encrypt-root": BY_NAME["transit encrypt, root token"],
    "list": BY_NAME["list 10,000 names"],
    "write-16": BY_NAME["kv-v2 write, 16 connections"],
    "write-64": BY_NAME["kv-v2 write, 64 connections"],
    "token": BY_NAME["token create"],
    "approle": BY_NAME["approle login"],
    "jwt": BY_NAME["jwt login"],
}


def main() -> None:
    """Run the benchmark."""
    parser = running.new_parser("headline", __doc__, HEADLINE_OPERATIONS)
    running.add_earlier(parser, "instead of the peers")
    arguments = running.parse(parser)
    if not arguments.earlier:
        running.require_peers(parser)
    results.run("headline", arguments, _measure, DEFAULT.workers)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    operations = [operation for key, operation in HEADLINE_OPERATIONS.items() if key in arguments.operations]
    if earlier := running.earlier(arguments, DEFAULT.workers):
        return {"tables": [_beside_earlier(running.measure_all([DEFAULT, *earlier], operations, arguments))]}
    measured = running.measure_all([DEFAULT, *PEERS, ONE_WORKER], operations, arguments)
    compared = peers.comparisons(measured)
    return {"tables": [peers.rates(compared), peers.costs(compared)], "operations": measured}


def _beside_earlier(measured: Sequence[Measured]) -> Table:
    rows = []
    for name, programs in peers.comparisons(measured):
        ours, earlier = programs.values()
        spread = max(each.rate_spread / each.rate for each in (ours, earlier))
        cpu, earlier_cpu = (sum(each.node_cpu_microseconds) for each in (ours, earlier))
        rates = ours.rate, earlier.rate, ours.rate / earlier.rate, f"{spread:.0%}"
        rows.append((name, *rates, cpu, earlier_cpu, cpu / earlier_cpu))
    return Table(("operation", "requests/s", "earlier", "ratio", "spread", "CPU, µs", "earlier", "ratio"), rows)


if __name__ == "__main__":
    main()
