"""The tables of the fleet, and its ratios to the faster peer."""

import math
from collections.abc import Sequence
from typing import NamedTuple

from bench.fleet.applications import SECRETS, Fleet
from bench.fleet.rounds import Series
from bench.fleet.workloads import WORKLOADS
from bench.harness.processes import disk_bytes, proportional_bytes
from bench.observing.rounds import Ratio
from bench.reporting.tables import Row, Table


class Comparison(NamedTuple):
    """One workload on each fleet, with its faster routing among those without errors."""

    ours: Series
    others: Sequence[Series]

    @property
    def peer(self) -> Series:
        return max(self.others, key=lambda each: each.median.rate)

    @property
    def ratio(self) -> float:
        return self.ours.median.rate / self.peer.median.rate

    @property
    def ratio_range(self) -> tuple[float, float]:
        """The lowest and the highest ratio of a round."""
        ratios = [ours.rate / theirs.rate for ours, theirs in zip(self.ours.turns, self.peer.turns, strict=True)]
        return min(ratios), max(ratios)

    @property
    def rounded_ratio(self) -> str:
        """The ratio, rounded down to a tenth, a half or a whole: the first that covers half the range of the rounds."""
        lowest, highest = self.ratio_range
        parts = next((each for each in (10, 2) if (highest - lowest) / 2 <= 1 / each or self.ratio < 1), 1)
        return f"{math.floor(self.ratio * parts) / parts:g}"


def comparisons(measured: Sequence[Series]) -> dict[str, Comparison]:
    """Compare the first fleet with the others, by workload."""
    valid: dict[str, dict[str, list[Series]]] = {}
    for each in measured:
        if not each.error:
            valid.setdefault(each.workload, {}).setdefault(each.fleet, []).append(each)
    found = {}
    for workload, fleets in valid.items():
        ours, *others = (max(routings, key=lambda each: each.median.rate) for routings in fleets.values())
        found[workload] = Comparison(ours, others)
    return found


def rates(measured: Sequence[Series]) -> Table:
    """Return each fleet's rate with its spread, and the first fleet's ratio to the fastest other."""
    names = list(dict.fromkeys(each.fleet for each in measured))
    rows: list[Row] = []
    for workload, each in comparisons(measured).items():
        cells = {it.fleet: f"{it.median.rate:,.0f} ({it.spread:.0%})" for it in (each.ours, *each.others)}
        ratios = (f"{each.ratio:.1f}", "{:.1f} to {:.1f}".format(*each.ratio_range)) if each.others else (None, None)
        rows.append((WORKLOADS[workload].title, *(cells.get(name, "errors") for name in names), *ratios))
    return Table(("per second (spread)", *names, "ratio", "in single rounds"), rows).without_empty_columns()


def rates_on_all_nodes(measured: Sequence[Series]) -> Table:
    """Like `rates`, with the first fleet's clients on all nodes."""
    return rates(on_all_nodes(measured))


def on_all_nodes(measured: Sequence[Series]) -> list[Series]:
    """Leave out the first fleet's series with clients at the leader. The others keep their faster routing."""
    first = measured[0].fleet
    ours = {each.workload: each for each in measured if each.fleet == first and each.routing == "all"}
    return [*ours.values(), *(each for each in measured if each.fleet != first and each.workload in ours)]


def costs(measured: Sequence[Series]) -> Table:
    """Return the cost of an operation, with a figure for each fleet in each cell."""
    names = list(dict.fromkeys(each.fleet for each in measured))
    heads = ("routing", "p99, ms", "CPU, µs", "clients' CPU, µs", "audit log, KB")
    rows: list[Row] = []
    for workload, each in comparisons(measured).items():
        cells = {it.fleet: _cost_cells(it) for it in (each.ours, *each.others)}
        columns = zip(*(cells.get(name, ["-"] * len(heads)) for name in names), strict=True)
        rows.append((WORKLOADS[workload].title, *map(" / ".join, columns)))
    return Table((" / ".join(names), *heads), rows)


def _cost_cells(series: Series) -> list[str]:
    turn = series.median
    times = (turn.p99_ms, turn.cpu_microseconds, turn.client_microseconds)
    return [series.routing, *(f"{each:,.0f}" for each in times), f"{turn.audit_bytes / 1e3:.1f}"]


def cpu_ratios(measured: Sequence[Series]) -> Table:
    """Return the first fleet's CPU time, and each other's multiple of it: the median of the rounds, and their range."""
    has_one_routing = len({each.routing for each in measured}) == 1
    baselines: dict[str, list[float]] = {}
    rows: dict[str, list[str]] = {}
    for each in measured:
        column = WORKLOADS[each.workload].title + ("" if has_one_routing else f", {each.routing}")
        times = [turn.cpu_microseconds for turn in each.turns]
        if column in baselines:
            ratio = Ratio(column, baselines[column], times)
            cell = f"{ratio.median:.2f} ({ratio.ratios[0]:.1f} to {ratio.ratios[-1]:.1f})"
        else:
            baselines[column], cell = times, f"{each.median.cpu_microseconds:,.0f} µs"
        rows.setdefault(each.fleet, [each.fleet]).append(cell)
    return Table(("CPU", *baselines), list(rows.values()))


def sizes(fleets: Sequence[Fleet]) -> Table:
    """Return the memory and the disk space that each fleet's nodes take now."""
    rows: list[Row] = []
    for variant, cluster, _ in fleets:
        memory = [proportional_bytes(node) for node in cluster.nodes]
        figures = sum(memory), max(memory), max(map(disk_bytes, cluster.nodes))
        rows.append((variant.name, variant.applications * SECRETS, *(round(each / 1e6) for each in figures)))
    return Table(
        ("after the load", "secrets", "memory of three nodes, MB", "largest node, MB", "a node's disk, MB"), rows
    )
