"""Fleets without load: the cost of an idle node, and the latency of a single client."""

import asyncio
import itertools
import statistics
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from typing import Final

from bench.fleet.applications import Fleet
from bench.fleet.client import Client
from bench.fleet.rounds import RESPONSE_SECONDS_MAX
from bench.fleet.workloads import Step, log_in, read, write
from bench.harness.processes import anonymous_bytes, cpu_seconds_of, proportional_bytes
from bench.reporting.tables import Table, shown
from tests.support.harness import Node

PAUSE_SECONDS: Final = 0.02
"""Before each request, so that all nodes have finished the last one."""
_STEPS: Final[dict[str, Step]] = {"read, ms": read, "write, ms": write, "login, ms": partial(log_in, "jwt")}


def idle(fleets: Sequence[Fleet], seconds: float) -> Table:
    """Watch all fleets at the same time, after half as long for their deferred work."""
    nodes = _leaders_and_standbys(fleets)
    time.sleep(seconds / 2)  # No peer reports the end of its deferred work.
    before = {node: cpu_seconds_of(node) for node in nodes}
    time.sleep(seconds)  # the measured period
    figures = {
        "CPU, % of a core": [(cpu_seconds_of(node) - before[node]) / seconds * 100 for node in nodes],
        "memory, MB": [proportional_bytes(node) / 1e6 for node in nodes],
        "of that, not reclaimable": [anonymous_bytes(node) / 1e6 for node in nodes],
    }
    return _table("idle", fleets, figures)


async def one_client(fleets: Sequence[Fleet], requests: int) -> Table:
    """Return the median latencies of one application. The nodes alternate with each request."""
    nodes = _leaders_and_standbys(fleets)
    times: dict[str, dict[Node, list[float]]] = {name: {node: [] for node in nodes} for name in _STEPS}
    with ExitStack() as stack:
        clients = {node: stack.enter_context(closing(Client(node.api_port))) for node in nodes}
        for name, _, node in itertools.product(_STEPS, range(requests), nodes):
            application = nodes[node].applications[0]
            await asyncio.sleep(PAUSE_SECONDS)
            async with asyncio.timeout(RESPONSE_SECONDS_MAX):
                began = time.monotonic()
                await _STEPS[name](clients[node], application, application.tokens[0])
                times[name][node].append((time.monotonic() - began) * 1e3)
    medians = {name: [statistics.median(each[node]) for node in nodes] for name, each in times.items()}
    return _table("one client", fleets, medians)


def _leaders_and_standbys(fleets: Sequence[Fleet]) -> dict[Node, Fleet]:
    return {node: each for each in fleets for node in (each.cluster.leader(), each.cluster.standbys()[0])}


def _table(title: str, fleets: Sequence[Fleet], figures: Mapping[str, Sequence[float]]) -> Table:
    rows = [
        (name, *(" / ".join(map(shown, pair)) for pair in zip(each[::2], each[1::2], strict=True)))
        for name, each in figures.items()
    ]
    return Table((f"{title}: leader / standby", *(each.variant.name for each in fleets)), rows)
