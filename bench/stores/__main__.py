"""Conclave on PostgreSQL and on etcd: three nodes beside three of Vault, and the start of a node with many secrets.

`vault` must be on the PATH.
"""

import argparse
import os
import shutil
import subprocess
import tempfile
from functools import partial
from pathlib import Path
from typing import Any, Final

from bench.harness.clusters import Program, with_workers
from bench.reporting import results
from bench.reporting.tables import Row, Table
from bench.stores import comparison, new_nodes
from bench.stores.servers import STORES

SIZES: Final = (100_000, 1_000_000)

say = partial(print, flush=True)


def main() -> None:
    """Run the benchmark."""
    workers = os.environ.get("VAULT_WORKERS", "1")
    parser = results.new_parser("bench.stores", __doc__)
    parser.add_argument("--stores", nargs="+", choices=STORES, default=list(STORES), help="(both)")
    parser.add_argument("--workers", default=workers, help=f"of each Conclave node ({workers})")
    parser.add_argument("--seconds", type=int, default=2, help="length of each measurement (2)")
    parser.add_argument("--rounds", type=int, default=3, help="measurements, of which the median counts; 0: none (3)")
    parser.add_argument("--failovers", type=int, default=3, help="killed leaders of each program; 0: none (3)")
    parser.add_argument("--sizes", type=int, nargs="*", default=SIZES, help="secrets for new nodes (100000 1000000)")
    arguments = parser.parse_args()
    if not shutil.which("vault"):
        parser.error("vault is not on the PATH; `make bench NAME=stores` installs it")
    if any(size < new_nodes.SECRETS_MIN for size in arguments.sizes):
        parser.error(f"each of --sizes must be at least {new_nodes.SECRETS_MIN}")
    results.run("stores", arguments, _measure, arguments.workers)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    conclave, vault = with_workers(arguments.workers), _vault()
    plan = comparison.Plan(arguments.seconds, arguments.rounds, arguments.failovers, say)
    rates: list[Row] = []
    failovers: list[Row] = []
    starts: list[Row] = []
    for start_store in map(STORES.__getitem__, arguments.stores):
        if plan.rounds or plan.failovers:
            with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory, start_store() as store:
                compared = comparison.compare((conclave, vault), store, Path(directory), plan)
            rates += compared.rates
            failovers += compared.failovers
        for count in arguments.sizes:
            with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory, start_store() as store:
                starts.append(new_nodes.measure(conclave, store, Path(directory), count))
                say(f"{store.name}: new nodes serve {count:,} secrets")
    tables = (
        Table(comparison.rate_heads(vault), rates),
        Table(comparison.failover_heads(vault), failovers),
        Table(new_nodes.HEADS, starts),
    )
    return {"tables": [table for table in tables if table.rows]}


def _vault() -> Program:
    """Return Vault, with its version in its name."""
    done = subprocess.run(["vault", "version"], capture_output=True, text=True, check=True, timeout=60)
    return Program(f"Vault {done.stdout.split()[1].strip('v,')}", ("vault",))


if __name__ == "__main__":
    main()
