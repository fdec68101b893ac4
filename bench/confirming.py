"""The cost of `confirm_reads`: reads of three Raft nodes with and without it, in alternating rounds."""

import argparse
import contextlib
import tempfile
from pathlib import Path
from typing import Any, Final

from bench.harness.clusters import DEFAULT, Cluster
from bench.harness.preparing import FEW, Prepared, enable, fill
from bench.reporting import results
from bench.reporting.tables import Row, Table
from bench.suite.operations import OPERATIONS, measure

READS: Final = ("kv-v2 read, leader", "kv-v2 read, standby")


def _prepare(cluster: Cluster) -> Prepared:
    enable(cluster)
    fill(cluster, "few", FEW)
    cluster.request("PUT", "sys/policies/acl/bench", {"policy": 'path "secret/*" { capabilities = ["read"] }'})
    created = cluster.request("POST", "auth/token/create", {"policies": ["bench"]}).json()
    return Prepared({"service": created["auth"]["client_token"]}, {})


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    rows: list[Row] = []
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        clusters = []
        for value in ("false", "true"):
            cluster = Cluster(DEFAULT, Path(directory, value))
            for node in cluster.nodes:
                node.configure(more_raft=f"confirm_reads = {value}")
            clusters.append((stack.enter_context(cluster), _prepare(cluster)))
        for read in (each for each in OPERATIONS if each.name in READS):
            off, on = measure(read, clusters, rounds=arguments.rounds, seconds=arguments.seconds, report=lambda _: None)
            rows.append((read.name, off.rate, on.rate, on.rate / off.rate, off.p50_ms, on.p50_ms))
    return {"tables": [Table(("operation", "requests/s", "confirmed", "ratio", "median, ms", "confirmed"), rows)]}


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.confirming", __doc__)
    parser.add_argument("--rounds", type=int, default=5, help="measurements, of which the median counts (5)")
    parser.add_argument("--seconds", type=int, default=2, help="length of each measurement (2)")
    results.run("confirming", parser.parse_args(), _measure, DEFAULT.workers)


if __name__ == "__main__":
    main()
