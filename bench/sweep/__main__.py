"""The CPU time of about 40 operations on single nodes with TLS and an audit file, beside Vault and OpenBao.

A fourth node has four workers. The time of its main process gives the rates that more cores cannot raise.
With --record, the run also writes its tables on the performance page, and its line in the README.
"""

import argparse
import re
import sys
from typing import Any, Final

from bench import pages
from bench.comparisons import running
from bench.harness.clusters import DEFAULT, PEERS
from bench.reporting import results
from bench.sweep import report, rounds
from bench.sweep.operations import OPERATIONS, Operation
from bench.sweep.servers import FOUR_WORKERS, temporary_servers

ROUNDS: Final = 2
"""Each takes about 45 seconds, and a whole run must stay below four minutes."""


def main() -> int:
    """Run the benchmark, and return the exit code."""
    parser = results.new_parser("bench.sweep", __doc__)
    parser.add_argument("--only", default="", metavar="PATTERN", help="only operations whose name contains a match")
    parser.add_argument(
        "--rounds", type=running.positive, default=ROUNDS, help="of which the median counts (%(default)s)"
    )
    arguments = parser.parse_args()
    if arguments.record and arguments.only:
        parser.error("--record replaces all figures, so it cannot be combined with --only")
    if not _chosen(arguments):
        parser.error(f"no such operation; there are: {'; '.join(each.name for each in OPERATIONS)}")
    running.require_peers(parser)
    results.run("sweep", arguments, _measure, DEFAULT.workers)
    return pages.publish("sweep") if arguments.record else 0


def _chosen(arguments: argparse.Namespace) -> list[Operation]:
    return [each for each in OPERATIONS if re.search(arguments.only, each.name)]


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    costs = []
    with temporary_servers([DEFAULT, *PEERS, FOUR_WORKERS]) as servers:
        idle = rounds.idle_shares(servers)
        for operation in _chosen(arguments):
            costs.append(rounds.measure(operation, idle, arguments.rounds))
            running.say(f"{operation.name}: {report.ratio(costs[-1]):.2f}")
    return {"tables": [table(costs) for table in (report.summary, report.losses, report.ceilings, report.operations)]}


if __name__ == "__main__":
    sys.exit(main())
