"""Measures the CPU time of an operation in alternating rounds, with its deferred work and without the servers' idle use.

A turn is charged with all that its server uses until its next turn. So one server flushes while the others have their turns.
"""

import statistics
import time
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from msgspec import Struct

from bench.harness.noise import TooNoisy
from bench.harness.processes import cpu_seconds_of, cpu_seconds_of_process
from bench.sweep.operations import Operation
from bench.sweep.servers import FOUR_WORKERS, Server

FLUSH_SECONDS: Final = 1.1
"""Conclave flushes its state about a second after a write."""
READ_SECONDS: Final = 0.1
"""For the work that follows a request that stores nothing, such as a garbage collection."""
IDLE_SECONDS: Final = 3.0


class Cost(Struct, frozen=True):
    """The CPU time of one operation in microseconds, by program. For `FOUR_WORKERS`, it is that of the main process."""

    family: str
    name: str
    microseconds: dict[str, float]


class Reading(NamedTuple):
    """A server's CPU clock at some time."""

    cpu_seconds: float
    wall_seconds: float

    def since(self, earlier: "Reading", idle_share: float) -> float:
        """Return the CPU seconds since an earlier reading, less those that the server would have used when idle."""
        return self.cpu_seconds - earlier.cpu_seconds - idle_share * (self.wall_seconds - earlier.wall_seconds)


def idle_shares(servers: Sequence[Server]) -> dict[Server, float]:
    """Return the share of a core that each server uses without requests."""
    time.sleep(IDLE_SECONDS)  # The work of their start ends.
    before = {server: _read(server) for server in servers}
    time.sleep(IDLE_SECONDS)
    return {server: _read(server).since(before[server], 0) / IDLE_SECONDS for server in servers}


def measure(operation: Operation, idle: Mapping[Server, float], rounds: int) -> Cost:
    """Return the medians of some rounds on the servers of `idle`. One more round comes first, to warm up.

    Raises:
        TooNoisy: a server used no more than when it was idle.
    """
    counts = {each: operation.per_ceiling_turn if each.program is FOUR_WORKERS else operation.per_turn for each in idle}
    requests = {each: operation.requests(each, count * (rounds + 1)) for each, count in counts.items() if count}
    readings: dict[Server, list[Reading]] = {server: [] for server in requests}
    settled = dict.fromkeys(requests, 0.0)
    for server in requests:
        server.connect()
    for number in range(rounds + 2):  # The last pass only takes the readings.
        for server, own in requests.items():
            time.sleep(max(0.0, settled[server] - time.monotonic()))
            readings[server].append(_read(server))
            server.send(own[number * counts[server] : (number + 1) * counts[server]])
            # Even before reads, the preparation has stored something.
            settled[server] = time.monotonic() + (READ_SECONDS if operation.is_read_only and number else FLUSH_SECONDS)
    microseconds = {}
    for server, taken in readings.items():
        seconds = statistics.median(after.since(before, idle[server]) for before, after in pairwise(taken[1:]))
        if seconds <= 0:
            raise TooNoisy(f"{operation.name}: {server.program.name} used no more CPU time than when it was idle")
        microseconds[server.program.name] = seconds / counts[server] * 1e6
    return Cost(operation.family, operation.name, microseconds)


def _read(server: Server) -> Reading:
    node = server.node
    used = cpu_seconds_of_process(node.pids()[0]) if server.program is FOUR_WORKERS else cpu_seconds_of(node)
    return Reading(used, time.monotonic())
