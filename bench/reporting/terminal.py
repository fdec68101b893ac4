"""The figures of `python -m bench`, as tables for a terminal."""

from collections.abc import Sequence
from typing import Final

from bench.harness.figures import Figure
from bench.harness.nodes import CONCLAVE, OPENBAO
from bench.harness.stress_report import Check
from bench.reporting.tables import Table
from bench.suite.floors import Floor
from bench.suite.operations import Measured

PAGE_BYTES: Final = 4096
"""Fewer bytes per request cannot come from the requests."""


def of_layers(figures: Sequence[Figure]) -> Table:
    """Return the table of layers."""
    rows = [
        (figure.layer, figure.name, f"{figure.microseconds:,.1f}", f"{figure.spread_microseconds:,.1f}")
        for figure in figures
    ]
    return Table(("layer", "operation", "µs", "spread"), rows)


def of_floors(floors: Sequence[Floor]) -> Table:
    """Return the table of requests on parts of a server."""
    rows = [
        (
            f"{each.operation}: {each.what}",
            f"{each.rate:,.0f}",
            f"{each.target_cpu_microseconds:,.0f}",
            f"{each.other_cpu_microseconds:,.0f}",
        )
        for each in floors
    ]
    return Table(("stage", "requests/s", "CPU µs of the target node", "of the others"), rows)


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
    """Return the table of operations; with a peer, as pairs with their ratio."""
    rows = []
    has_peer = any(each.program == OPENBAO.name for each in measured)
    for ours in (each for each in measured if each.program == CONCLAVE.name):
        peer = next((each for each in measured if each.program == OPENBAO.name and each.name == ours.name), None)
        row = [ours.name, f"{ours.rate:,.0f}", *_latencies(ours), *_costs(ours)]
        if peer is not None:
            row += [f"{peer.rate:,.0f}", *_latencies(peer), *_costs(peer)]
            row += [f"{ours.rate / peer.rate:.1f}x", _ratio(ours.cpu_microseconds, peer.cpu_microseconds)]
        rows.append(tuple(row))
    heads = ["operation", "req/s", "spread", *_LATENCIES, "CPU µs", "bytes"]
    if has_peer:
        heads += ["peer req/s", "spread", *_LATENCIES, "CPU µs", "bytes", "rate ratio", "CPU ratio"]
    return Table(tuple(heads), rows)


_LATENCIES: Final = ("p50 ms", "p90", "p99", "p99.9")


def _latencies(each: Measured) -> list[str]:
    return [
        f"{each.rate_spread / each.rate:.0%}",
        *(f"{value:.2f}" for value in (each.p50_ms, each.p90_ms, each.p99_ms, each.p999_ms)),
    ]


def _costs(each: Measured) -> list[str]:
    if each.cpu_microseconds is None or each.written_bytes is None:
        return ["", ""]
    return [f"{each.cpu_microseconds:,.0f}", f"{each.written_bytes:,.0f}" if each.written_bytes >= PAGE_BYTES else ""]


def _ratio(ours: float | None, theirs: float | None) -> str:
    return f"{ours / theirs:.2f}" if ours and theirs else ""
