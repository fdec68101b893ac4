"""Conclave's CPU time in variants of the fleet, as a multiple of the plain fleet's.

sizes       other numbers of applications
namespaces  the applications are divided among namespaces, each with its own mounts
changes     ten entities and one policy change each second; the CPU time includes these writes
"""

import argparse
from typing import Any, Final

from bench.comparisons.running import positive
from bench.fleet import report, rounds
from bench.fleet.applications import Variant, temporary_fleets
from bench.harness.clusters import DEFAULT
from bench.reporting import results

VARIANTS: Final = ("sizes", "namespaces", "changes")


def main() -> None:
    """Run the benchmark."""
    parser = rounds.new_parser("bench.fleet.variants", __doc__)
    parser.add_argument("--variants", nargs="*", choices=VARIANTS, default=VARIANTS, help="(all)")
    parser.add_argument("--sizes", nargs="+", type=positive, help="numbers of applications (ten times --apps)")
    parser.add_argument("--namespaces", type=positive, default=10, help="(10)")
    parser.set_defaults(workloads=["reads", "mix", "starts"], routings=["all"], rounds=5)
    results.run("fleet-variants", rounds.parse(parser), _measure, DEFAULT.workers)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    apps, namespaces = arguments.apps, arguments.namespaces
    plain, *sizes = (
        Variant(f"{size:,} applications", DEFAULT, size) for size in (apps, *(arguments.sizes or [10 * apps]))
    )
    variants = {
        "sizes": sizes,
        "namespaces": [Variant(f"{apps:,} in {namespaces:,} namespaces", DEFAULT, apps, namespaces)],
        "changes": [Variant(f"{apps:,} with changes", DEFAULT, apps, has_changes=True)],
    }
    chosen = dict.fromkeys([plain, *(each for name in arguments.variants for each in variants[name])])
    with temporary_fleets(list(chosen)) as fleets:
        measured = rounds.measure(fleets, arguments)
        return {"tables": [report.cpu_ratios(measured), report.sizes(fleets)], "series": measured}


if __name__ == "__main__":
    main()
