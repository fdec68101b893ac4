"""Measures what events, read times and the audit chain cost, as ratios in one run.

Each figure is a module of this package with a function `measure(plan) -> list[Ratio]`.
"""

import argparse
import importlib
import os
from typing import Any, Final

from bench.harness.clusters import with_workers
from bench.observing.rounds import Plan, Ratio, table_of
from bench.reporting import results

FIGURES: Final = ("subscribers", "delay", "read_times", "audit_chain")


def main() -> None:
    """Run the benchmark."""
    workers = os.environ.get("VAULT_WORKERS", "1")
    parser = results.new_parser("bench.observing", __doc__)
    parser.add_argument("--figures", nargs="+", choices=FIGURES, default=list(FIGURES), help="(all)")
    parser.add_argument("--workers", default=workers, help=f"of each node ({workers})")
    parser.add_argument("--rounds", type=int, default=120, help="rounds, in which the two sides alternate (120)")
    parser.add_argument("--seconds", type=float, default=0.25, help="length of each side's load in a round (0.25)")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.seconds < 0.1:
        parser.error("--rounds must be at least 1, and --seconds at least 0.1")
    if arguments.record and set(arguments.figures) != set(FIGURES):
        parser.error("--record replaces all figures, so it cannot be combined with --figures")
    results.run("observing", arguments, _measure, arguments.workers)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    plan = Plan(with_workers(arguments.workers), arguments.rounds, arguments.seconds)
    ratios: list[Ratio] = []
    for name in arguments.figures:
        print(f"measuring {name}", flush=True)
        ratios += importlib.import_module(f"bench.observing.{name}").measure(plan)
    return {"tables": [table_of(ratios)]}


if __name__ == "__main__":
    main()
