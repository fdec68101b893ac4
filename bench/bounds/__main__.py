"""Fails if a cost grows where it should not. Each figure is a ratio of two measurements from this run.

report   the longest stall of another client during a report: a token whose rules have `+`, against one without
page     the CPU time of a page of 100 entities: among many, against among a tenth of them
read     the instructions of a fleet's read: this tree, against an earlier commit; needs valgrind
write    the same for a fleet's write

Each measurement is the median on a single node with one worker. A stall is the node's CPU time while a request to
`sys/health` waits. Instructions are counted with filled caches and without timers, so the state is not flushed.
"""

import argparse
import sys
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from bench.bounds import instructions, sizes
from bench.comparisons.running import positive
from bench.fleet import workloads
from bench.harness.clusters import ONE_WORKER
from bench.reporting import results
from bench.reporting.tables import Table

BASELINE: Final = "f8c0b347"
"""Release 0.6.0."""


class Ratio(NamedTuple):
    """`measure` returns a figure, and the one that it is compared with."""

    title: str
    bound: float
    measure: Callable[[argparse.Namespace], tuple[float, float]]


RATIOS: Final = {
    "report": Ratio(
        "stall in ms: {rules:,} rules with `+`, and without; {mounts:,} mounts",
        2,
        lambda given: sizes.report_stalls(given.mounts, given.rules, given.rounds),
    ),
    "page": Ratio(
        "ms for a page: among {entities:,} entities, and a tenth",
        2,
        lambda given: sizes.page_costs(given.entities, given.rounds),
    ),
    "read": Ratio(
        "instructions of a read: this tree, and {baseline}",
        1.03,
        lambda given: instructions.of_step(workloads.read, given.baseline, given.apps, given.reads),
    ),
    "write": Ratio(
        "instructions of a write: this tree, and {baseline}",
        1.03,
        lambda given: instructions.of_step(workloads.write, given.baseline, given.apps, given.reads),
    ),
}


def main() -> int:
    """Run the benchmark; return 1 if a ratio exceeds its bound."""
    parser = results.new_parser("bench.bounds", __doc__)
    add = parser.add_argument
    add("--figures", nargs="+", choices=RATIOS, default=list(RATIOS), help="(all)")
    add("--mounts", type=positive, default=1500, help="for the report (%(default)s)")
    add("--rules", type=positive, default=2000, help="of the report's token (%(default)s)")
    add("--entities", type=positive, default=50_000, help="in the larger vault (%(default)s)")
    add("--rounds", type=positive, default=11, help="of reports and pages (%(default)s)")
    add("--apps", type=positive, default=50, help="applications of the fleet (%(default)s)")
    add("--reads", type=positive, default=160, help="or writes, in each round of counting (%(default)s)")
    add("--baseline", default=BASELINE, metavar="COMMIT", help="to compare the instructions with (%(default)s)")
    return 0 if results.run("bounds", parser.parse_args(), _measure, ONE_WORKER.workers).figures["passed"] else 1


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    rows = []
    for title, bound, measure in (RATIOS[name] for name in arguments.figures):
        figure, other = measure(arguments)
        verdict = "ok" if figure <= bound * other else "EXCEEDED"
        rows.append((title.format(**vars(arguments)), figure, other, f"{figure / other:.3f}", f"{bound:g}", verdict))
    table = Table(("figure", "measured", "against", "ratio", "at most", "verdict"), rows)
    return {"tables": [table], "passed": all(row[-1] == "ok" for row in rows)}


if __name__ == "__main__":
    sys.exit(main())
