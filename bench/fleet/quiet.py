"""Fleets without load: the cost of an idle node."""

import time
from collections.abc import Sequence

from bench.fleet.applications import Fleet
from bench.harness.processes import anonymous_bytes, cpu_seconds_of, proportional_bytes
from bench.reporting.tables import Table, shown


def idle(fleets: Sequence[Fleet], seconds: float) -> Table:
    """Watch all fleets at the same time, after half as long for their deferred work."""
    nodes = [node for each in fleets for node in (each.cluster.leader(), each.cluster.standbys()[0])]
    time.sleep(seconds / 2)  # No peer reports the end of its deferred work.
    before = {node: cpu_seconds_of(node) for node in nodes}
    time.sleep(seconds)  # the measured period
    figures = {
        "CPU, % of a core": [(cpu_seconds_of(node) - before[node]) / seconds * 100 for node in nodes],
        "memory, MB": [proportional_bytes(node) / 1e6 for node in nodes],
        "of that, not reclaimable": [anonymous_bytes(node) / 1e6 for node in nodes],
    }
    rows = [
        (name, *(" / ".join(map(shown, pair)) for pair in zip(each[::2], each[1::2], strict=True)))
        for name, each in figures.items()
    ]
    return Table(("idle: leader / standby", *(each.variant.name for each in fleets)), rows)
