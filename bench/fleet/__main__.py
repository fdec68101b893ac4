"""Many applications on three nodes with TLS and an audit file, beside Vault and OpenBao.

cold        each token reads one secret, and both are used for the first time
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
from bench.harness.clusters import DEFAULT, OPENBAO, PEERS
from bench.reporting import results
from bench.reporting.peers import TITLES


def main() -> None:
    """Run the benchmark."""
    parser = rounds.new_parser("bench.fleet", __doc__)
    parser.add_argument(
        "--namespaces",
        type=running.positive,
        default=0,
        help="that share the applications; omits Vault, which has none",
    )
    running.add_earlier(parser, "instead of the peers")
    arguments = rounds.parse(parser)
    if not arguments.earlier:
        running.require_peers(parser)
    results.run("fleet", arguments, _measure, DEFAULT.workers)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    peers = [OPENBAO] if arguments.namespaces else PEERS
    programs = [DEFAULT, *(running.earlier(arguments, DEFAULT.workers) or peers)]
    with temporary_fleets(
        [Variant(TITLES.get(each.name, each.name), each, arguments.apps, arguments.namespaces) for each in programs]
    ) as fleets:
        measured = rounds.measure(fleets, arguments)
        tables = [report.rates(measured), report.costs(measured), report.sizes(fleets)]
        return {"tables": [*tables, report.rates_on_all_nodes(measured)], "series": measured}


if __name__ == "__main__":
    main()
