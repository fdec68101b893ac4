"""The cost of writes through a standby, and the capacity of separate machines that follows from it."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec import Struct

from bench.reporting.tables import Table, paragraph
from bench.suite.operations import Measured

_FORMULA: Final = (
    "**An estimate for separate machines**, not a measurement. It takes the costs at {connections} connections, gives "
    "each node one such core, and spreads the requests evenly over the standbys. With L for the leader's CPU, S for the "
    "asked standby's and F for the other's, n machines serve `1 s / max(L, (S + (n - 2) * F) / (n - 1))` requests a "
    "second. The leader of five also sends its log to two more nodes. The upper figure counts nothing for that, and the "
    "lower adds F to L for each. Disks and the network must keep up, and there must be enough clients."
)


class Pair(Struct, frozen=True):
    """An operation through a standby, on this build and on an earlier one."""

    operation: str
    connections: int
    ours: Measured
    earlier: Measured

    @property
    def leader_share(self) -> float:
        """The leader's CPU time for a request, as a share of the earlier build's."""
        return self.ours.node_cpu_microseconds[0] / self.earlier.node_cpu_microseconds[0]


def blocks(figures: Mapping[str, Any]) -> Iterator[str]:
    """Yield the section's Markdown."""
    pairs = msgspec.convert(figures["pairs"], list[Pair])
    yield f"In a pair, the first figure is this version's, and the second that of {pairs[0].earlier.program}.\n"
    yield costs(pairs).as_markdown()
    yield paragraph(_FORMULA.format(connections=max(pair.connections for pair in pairs)))
    yield capacities(pairs).as_markdown()


def costs(pairs: Sequence[Pair]) -> Table:
    """Return the table of measured figures."""
    rows = []
    for pair in pairs:
        ours, theirs = ((each.rate, *each.node_cpu_microseconds) for each in (pair.ours, pair.earlier))
        rate, leader, asked, other = (f"{own:,.0f} / {its:,.0f}" for own, its in zip(ours, theirs, strict=True))
        rows.append((pair.operation, pair.connections, rate, leader, f"{pair.leader_share:.2f}", asked, other))
    heads = ("operation", "connections", "requests/s", "leader, µs", "ratio", "asked standby, µs", "other standby, µs")
    return Table(heads, rows)


def capacities(pairs: Sequence[Pair]) -> Table:
    """Return the table of estimates, from the figures with the most connections."""
    most = max(pair.connections for pair in pairs)
    rows = []
    for pair in (each for each in pairs if each.connections == most):
        leader, asked, other = pair.ours.node_cpu_microseconds
        three = _capacity(3, leader, asked, other)
        low, high = _capacity(5, leader + 2 * other, asked, other), _capacity(5, leader, asked, other)
        rows.append((pair.operation, three, high if low == high else f"{low} to {high}"))
    return Table(("estimated requests/s", "three machines", "five machines"), rows)


def _capacity(machines: int, leader: float, asked: float, other: float) -> str:
    standby = (asked + (machines - 2) * other) / (machines - 1)
    return f"{round(1e6 / max(leader, standby), -2):,.0f}"
