"""The figures of `python -m bench`, as tables for a terminal."""

from collections.abc import Sequence

from bench.harness.figures import Figure
from bench.harness.stress_report import Check
from bench.reporting.peers import COST_HEADS, cost_cells
from bench.reporting.tables import Table
from bench.suite.operations import Measured


def of_layers(figures: Sequence[Figure]) -> Table:
    """Return the table of layers."""
    rows = [
        (figure.layer, figure.name, f"{figure.microseconds:,.1f}", f"{figure.spread_microseconds:,.1f}")
        for figure in figures
    ]
    return Table(("layer", "operation", "µs", "spread"), rows)


def of_stress(checks: Sequence[Check]) -> Table:
    """Return the table of stress results."""
    rows = [
        (
            check.item,
            check.what,
            f"{check.value:,.2f}".rstrip("0").rstrip(".") + f" {check.unit}".rstrip(),
            "" if check.bound is None else f"{check.bound:g}",
            "" if check.bound is None else "yes" if check.is_within_limit else "NO",
        )
        for check in checks
    ]
    return Table(("item", "figure", "measured", "limit", "within it"), rows)


def of_operations(measured: Sequence[Measured]) -> Table:
    """Return the table of operations, with a row for each program."""
    rows = [
        (f"{each.name}: {each.program}", f"{each.rate:,.0f}", f"{each.rate_spread / each.rate:.0%}", *cost_cells(each))
        for each in measured
    ]
    return Table(("operation", "requests/s", "spread", *COST_HEADS), rows)
