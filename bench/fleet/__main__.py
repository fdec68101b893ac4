"""Many applications on three nodes with TLS and an audit file, beside Vault and OpenBao.

reads       a random token reads a random secret of its application
mix         reads, token lookups, renewals, logins and writes
starts      a new pod: TLS handshake, jwt login, mount lookup and three reads
kubernetes  the same with the `kubernetes` method and a real API server
"""

import argparse
from typing import Any

from bench.comparisons import running
from bench.fleet import report, rounds
from bench.fleet.applications import Variant, temporary_fleets
from bench.harness.clusters import DEFAULT, PEERS
from bench.reporting import results
from bench.reporting.peers import TITLES


def main() -> None:
    """Run the benchmark."""
    parser = rounds.new_parser("bench.fleet", __doc__)
    running.add_earlier(parser, "instead of the peers")
    arguments = rounds.parse(parser)
    if not arguments.earlier:
        running.require_peers(parser)
    results.run("fleet", arguments, _measure, DEFAULT.workers)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    programs = [DEFAULT, *(running.earlier(arguments, DEFAULT.workers) or PEERS)]
    with temporary_fleets(
        [Variant(TITLES.get(each.name, each.name), each, arguments.apps) for each in programs]
    ) as fleets:
        measured = rounds.measure(fleets, arguments)
        return {"tables": [report.rates(measured), report.costs(measured), report.sizes(fleets)], "series": measured}


if __name__ == "__main__":
    main()
