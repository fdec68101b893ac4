"""The headline operations beside Vault and OpenBao, each program with its default configuration.

Fails if a ratio to the faster peer is below its goal, or if the default is slower than one worker beyond the noise. `vault`
must be on the PATH.
"""

import argparse
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from bench.comparisons import running
from bench.harness.nodes import DEFAULT, ONE_WORKER, PEERS
from bench.reporting import requests_page, results
from bench.reporting.requests_page import Comparison
from bench.reporting.tables import Table
from bench.suite.operations import BY_NAME, Operation

NOISE_MIN: Final = 0.05
"""Share of a rate that always counts as noise, because a few rounds can be close by chance."""


class Goal(NamedTuple):
    """An operation, and its lowest acceptable ratio to the faster peer."""

    operation: Operation
    ratio_min: float


GOALS: Final = {
    "read": Goal(BY_NAME["kv-v2 read, leader"], 8),
    "read-standby": Goal(BY_NAME["kv-v2 read, standby"], 5),
    "read-root": Goal(BY_NAME["kv-v2 read, leader, root token"], 3),
    "encrypt": Goal(BY_NAME["transit encrypt"], 6),
    "encrypt-root": Goal(BY_NAME["transit encrypt, root token"], 2.5),
    "list": Goal(BY_NAME["list 10,000 names"], 3),
    "write-16": Goal(BY_NAME["kv-v2 write, 16 connections"], 6),
    "write-64": Goal(BY_NAME["kv-v2 write, 64 connections"], 6),
    "token": Goal(BY_NAME["token create"], 10),
    "approle": Goal(BY_NAME["approle login"], 7),
    "jwt": Goal(BY_NAME["jwt login"], 7),
}


def main() -> None:
    """Run the benchmark."""
    parser = running.new_parser("goals", __doc__, GOALS)
    arguments = running.parse(parser)
    running.require_peers(parser)
    if missed := results.run("goals", arguments, _measure, DEFAULT.workers).figures["missed"]:
        raise SystemExit("\n".join(missed))


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    goals = [goal for key, goal in GOALS.items() if key in arguments.operations]
    measured = running.measure_all([DEFAULT, *PEERS, ONE_WORKER], [goal.operation for goal in goals], arguments)
    compared = requests_page.comparisons(measured)
    missed = [list(misses(each, goal.ratio_min)) for each, goal in zip(compared, goals, strict=True)]
    rates = requests_page.rates(compared)
    rows = [
        (*row, f"{goal.ratio_min:g}", "NO" if reasons else "yes")
        for row, goal, reasons in zip(rates.rows, goals, missed, strict=True)
    ]
    for table in (requests_page.costs(compared), Table((*rates.heads, "goal", "met"), rows)):
        print(table.as_text(), end="\n\n")
    return {"operations": measured, "missed": [reason for reasons in missed for reason in reasons]}


def misses(compared: Comparison, ratio_min: float) -> Iterator[str]:
    """Yield a sentence for each goal that an operation misses."""
    ours, one = compared.ours, compared.programs[ONE_WORKER.name]
    if compared.ratio < ratio_min:
        yield f"{compared.name}: {compared.ratio:.2f} times the rate of {compared.peer.program}; the goal is {ratio_min:g}"
    if one.rate - ours.rate > max(ours.rate_spread, one.rate_spread, NOISE_MIN * one.rate):
        yield f"{compared.name}: the default reaches only {ours.rate / one.rate:.0%} of the rate of one worker"


if __name__ == "__main__":
    main()
