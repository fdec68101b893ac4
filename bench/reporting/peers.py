"""Operations beside the peers: Conclave's ratio to the faster peer of each, and the cost for each node."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from bench.harness.clusters import CONCLAVE, ONE_WORKER, OPENBAO, PEERS, VAULT
from bench.reporting.tables import Row, Table
from bench.suite.operations import Measured

TITLES: Final = {
    CONCLAVE.name: "Conclave",
    VAULT.name: "Vault",
    OPENBAO.name: "OpenBao",
}
PAGE_BYTES: Final = 4096
"""Fewer bytes per request cannot come from the requests."""
NODE_HEADS: Final = ("leader", "standby", "other standby")
COST_HEADS: Final = ("p50, ms", "p99, ms", "CPU, µs", *NODE_HEADS, "written, KiB")


class Comparison(NamedTuple):
    """One operation on each program that ran it, by the program's name."""

    name: str
    programs: Mapping[str, Measured]

    @property
    def ours(self) -> Measured:
        """Conclave with its default configuration."""
        return self.programs[CONCLAVE.name]

    @property
    def peer(self) -> Measured:
        """The faster peer."""
        return max((self.programs[each.name] for each in PEERS if each.name in self.programs), key=lambda it: it.rate)

    @property
    def ratio(self) -> float:
        """Conclave's rate as a multiple of the faster peer's."""
        return self.ours.rate / self.peer.rate


def comparisons(measured: Sequence[Measured]) -> list[Comparison]:
    """Group figures by their operation, in order."""
    found: dict[str, dict[str, Measured]] = {}
    for each in measured:
        found.setdefault(each.name, {})[each.program] = each
    return [Comparison(name, programs) for name, programs in found.items()]


def rates(compared: Sequence[Comparison]) -> Table:
    """Return the table of requests per second."""
    rows: list[Row] = []
    for each in compared:
        others = (each.programs.get(program.name) for program in (*PEERS, ONE_WORKER))
        *peers, one_worker = (None if other is None else f"{other.rate:,.0f}" for other in others)
        spread = max(it.rate_spread / it.rate for it in (each.ours, each.peer))
        ratio = f"{each.ratio:.1f}"
        rows.append((each.name, f"{each.ours.rate:,.0f}", *peers, ratio, f"{spread:.0%}", one_worker))
    heads = ("operation", "requests/s", *(TITLES[each.name] for each in PEERS), "ratio", "spread", "with one worker")
    return Table(heads, rows).without_empty_columns()


def costs(compared: Sequence[Comparison]) -> Table:
    """Return the table of latencies, CPU time and written bytes, each beside the faster peer's."""
    rows = [(each.name, *map(_pair, cost_cells(each.ours), cost_cells(each.peer), strict=False)) for each in compared]
    return Table(("operation", *COST_HEADS), rows).without_empty_columns()


def cost_cells(each: Measured) -> list[str]:
    """Return the cells below `COST_HEADS`; those that were not measured are empty."""
    cpu = (each.cpu_microseconds, *(each.node_cpu_microseconds or [None] * len(NODE_HEADS)))
    written = each.written_bytes or 0
    return [
        f"{each.p50_ms:.1f}",
        f"{each.p99_ms:.1f}",
        *("" if microseconds is None else f"{microseconds:,.0f}" for microseconds in cpu),
        f"{written / 1024:.0f}" if written >= PAGE_BYTES else "",
    ]


def _pair(own: str, peer: str) -> str:
    return f"{own or '-'} / {peer or '-'}" if own or peer else ""
