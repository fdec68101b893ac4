"""The longest time without an accepted write when the leader is lost, in each way of `make fault NAME=failover`.

Clients write all the time through the standbys. Their history is checked as well, and a wrong one fails the run.
"""

import argparse
import tempfile
from pathlib import Path
from typing import Any, Final

from bench.reporting import results
from bench.reporting.tables import Table
from tests.e2e.processes.chaos import running
from tests.e2e.processes.chaos_plans import failover, report

FAULTS: Final = {
    "kill": "killed",
    "freeze": "frozen",
    "cut off": "cut off from the network",
    "disk hangs": "on a disk that hangs",
    "disk fails": "on a disk that fails",
    "step down": "told to step down",
    "terminate": "stopped (SIGTERM)",
}
"""By their names in `chaos_plans.BOUNDS`."""


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    verdicts = []
    for has_wires in (False, True):  # The relays that cut off a leader would delay the other failovers.
        with (
            tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory,
            running(Path(directory), arguments.seed, has_wires=has_wires, workers=arguments.workers) as run,
        ):
            failover(run, arguments.rounds)
            verdicts.append(run.finish())
    if complaints := [complaint for verdict in verdicts for complaint in verdict.complaints]:
        raise SystemExit("\n".join(complaints))
    measured = report("failover", arguments.seed, verdicts).measured
    rows = [
        (FAULTS[each.fault], each.gap.count, round(each.gap.p50 * 1e3), round(each.gap.max * 1e3)) for each in measured
    ]
    return {"tables": [Table(("the leader is", "times", "median, ms", "worst, ms"), rows)]}


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.failover", __doc__)
    parser.add_argument("--rounds", type=int, default=10, help="failovers of each kind (10)")
    parser.add_argument("--workers", type=int, default=1, help="of each node (1)")
    parser.add_argument("--seed", type=int, default=1, help="for the moments of the faults (1)")
    arguments = parser.parse_args()
    results.run("failover", arguments, _measure, str(arguments.workers))


if __name__ == "__main__":
    main()
