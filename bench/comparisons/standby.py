"""Each node's CPU time for writes that are sent to a standby."""

import argparse
from typing import Any, Final

from msgspec import structs

from bench.comparisons import running
from bench.harness.clusters import with_workers
from bench.reporting import results
from bench.reporting.tables import Row, Table
from bench.suite.operations import BY_NAME
from tests.support.harness import DEFAULT_WORKERS

CONNECTIONS: Final = (16, 64)
OPERATIONS: Final = {
    "approle": BY_NAME["approle login"],
    "jwt": BY_NAME["jwt login"],
    "certificate": BY_NAME["pki issue ec-p256"],
    "token": BY_NAME["token create"],
    "kv": structs.replace(BY_NAME["kv-v2 write through a standby"], name="kv-v2 write"),
}
HEADS: Final = ("operation, connections", "requests/s", "leader, µs", "asked standby, µs", "other standby, µs")


def main() -> None:
    """Run the benchmark."""
    parser = running.new_parser("standby", __doc__, OPERATIONS)
    parser.add_argument("--connections", nargs="+", type=running.positive, default=CONNECTIONS, help="(16 64)")
    parser.add_argument("--workers", default=DEFAULT_WORKERS, help="of each node (default)")
    running.add_earlier(parser)
    arguments = running.parse(parser)
    results.run("standby", arguments, _measure, arguments.workers)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    cases = [(key, count) for count in sorted(arguments.connections) for key in arguments.operations]
    operations = [
        structs.replace(OPERATIONS[key], name=f"{OPERATIONS[key].name}, {count}", connections=count, on_standby=True)
        for key, count in cases
    ]
    programs = [with_workers(arguments.workers), *running.earlier(arguments, arguments.workers)]
    rows: list[Row] = [
        (f"{each.name}: {each.program}" if arguments.earlier else each.name, each.rate, *each.node_cpu_microseconds)
        for each in running.measure_all(programs, operations, arguments)
    ]
    return {"tables": [Table(HEADS, rows)]}


if __name__ == "__main__":
    main()
