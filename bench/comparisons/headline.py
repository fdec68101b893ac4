"""The headline operations beside Vault and OpenBao, each program with its default configuration."""

import argparse
from typing import Any, Final

from bench.comparisons import running
from bench.harness.clusters import DEFAULT, ONE_WORKER, PEERS
from bench.reporting import requests_page, results
from bench.suite.operations import BY_NAME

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
    arguments = running.parse(parser)
    running.require_peers(parser)
    results.run("headline", arguments, _measure, DEFAULT.workers)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    operations = [operation for key, operation in HEADLINE_OPERATIONS.items() if key in arguments.operations]
    measured = running.measure_all([DEFAULT, *PEERS, ONE_WORKER], operations, arguments)
    compared = requests_page.comparisons(measured)
    for table in (requests_page.costs(compared), requests_page.rates(compared)):
        print(table.as_text(), end="\n\n")
    return {"operations": measured}


if __name__ == "__main__":
    main()
