"""Each node's CPU time for writes that are sent to a standby, beside the last release. Fails if a goal is missed."""

import argparse
from typing import Any, Final

from msgspec import structs

from bench.comparisons import release, running
from bench.harness.nodes import DEFAULT_WORKERS, with_workers
from bench.reporting import results, standby_page
from bench.suite.operations import BY_NAME

CONNECTIONS: Final = (16, 64)
OPERATIONS: Final = {
    "approle": BY_NAME["approle login"],
    "jwt": BY_NAME["jwt login"],
    "certificate": BY_NAME["pki issue ec-p256"],
    "token": BY_NAME["token create"],
    "kv": structs.replace(BY_NAME["kv-v2 write through a standby"], name="kv-v2 write"),
}
WITH_GOAL: Final = ("approle", "jwt", "certificate")
LEADER_SHARE_MAX: Final = 1 / 3
"""Of the leader's CPU time in the release."""


def main() -> None:
    """Run the benchmark."""
    parser = running.new_parser("standby", __doc__, OPERATIONS)
    parser.add_argument("--connections", nargs="+", type=running.positive, default=CONNECTIONS, help="(16 64)")
    parser.add_argument("--workers", default=DEFAULT_WORKERS, help="of each node of both builds (their defaults)")
    release.add_argument(parser)
    arguments = running.parse(parser)
    release.check_argument(parser, arguments)
    if missed := results.run("standby", arguments, _measure, arguments.workers).figures["missed"]:
        raise SystemExit(f"the leader needs more than a third of its earlier CPU time: {'; '.join(missed)}")


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    cases = [(key, count) for count in sorted(arguments.connections) for key in arguments.operations]
    operations = [
        structs.replace(OPERATIONS[key], name=f"{OPERATIONS[key].name}, {count}", connections=count, on_standby=True)
        for key, count in cases
    ]
    with release.earlier(arguments.earlier, arguments.workers) as earlier:
        measured = running.measure_all([with_workers(arguments.workers), earlier], operations, arguments)
    pairs = [
        standby_page.Pair(OPERATIONS[key].name, count, ours, theirs)
        for (key, count), ours, theirs in zip(cases, measured[::2], measured[1::2], strict=True)
    ]
    judged = [pair for (key, _), pair in zip(cases, pairs, strict=True) if key in WITH_GOAL]
    print(standby_page.costs(pairs).as_text(), standby_page.capacities(pairs).as_text(), sep="\n\n", end="\n\n")
    return {"pairs": pairs, "missed": [pair.ours.name for pair in judged if pair.leader_share > LEADER_SHARE_MAX]}


if __name__ == "__main__":
    main()
