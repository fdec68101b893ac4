"""The tables of the sweep."""

import statistics
from collections.abc import Sequence
from typing import Final

from bench.harness.clusters import CONCLAVE, PEERS
from bench.reporting.peers import TITLES
from bench.reporting.tables import Row, Table
from bench.sweep.rounds import Cost
from bench.sweep.servers import FOUR_WORKERS

_PROGRAMS: Final = (CONCLAVE.name, *(each.name for each in PEERS))


def ratio(cost: Cost) -> float:
    """Return the cheaper peer's CPU time as a multiple of Conclave's."""
    return min(cost.microseconds[each.name] for each in PEERS) / cost.microseconds[CONCLAVE.name]


def summary(costs: Sequence[Cost]) -> Table:
    """Return the table of the ratios of all operations, and of each family."""
    families = {"all": [ratio(each) for each in costs]}
    for each in costs:
        families.setdefault(each.family, []).append(ratio(each))
    rows = [
        (name, len(ratios), statistics.geometric_mean(ratios), statistics.median(ratios), min(ratios), max(ratios))
        for name, ratios in families.items()
    ]
    return Table(("ratio to the cheaper peer", "operations", "geometric mean", "median", "lowest", "highest"), rows)


def operations(costs: Sequence[Cost]) -> Table:
    """Return the table of each program's CPU time."""
    rows: list[Row] = [(each.name, *(each.microseconds[name] for name in _PROGRAMS), ratio(each)) for each in costs]
    heads = ("CPU, µs", *(TITLES[name] for name in _PROGRAMS), "ratio")
    return Table(heads, rows or [("none", *[None] * (len(heads) - 1))])


def losses(costs: Sequence[Cost]) -> Table:
    """Return the table of the operations for which a peer is cheaper, with the worst first."""
    return operations(sorted((each for each in costs if ratio(each) < 1), key=ratio))


def ceilings(costs: Sequence[Cost]) -> Table:
    """Return the table of the main process's time, and of the rate at which it fills a core, with two digits."""
    serial = {each.name: each.microseconds.get(FOUR_WORKERS.name) for each in costs}
    rows = [(name, each, int(float(f"{1e6 / each:.2g}"))) for name, each in serial.items() if each]
    return Table(("operation", "main process, µs", "computed ceiling, per second"), rows)
