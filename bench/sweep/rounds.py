"""Measures the CPU time of an operation in alternating rounds, with its deferred work and without the servers' idle use.

A turn is charged with all that its server uses until a rest has passed. One server rests while the others have their turns.
"""

import statistics
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Final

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


def idle_shares(servers: Sequence[Server]) -> dict[Server, float]:
    """Return the share of a core that each server uses without requests."""
    time.sleep(IDLE_SECONDS)  # The work of their start ends.
    before = {server: _cpu_seconds(server) for server in servers}
    time.sleep(IDLE_SECONDS)  # This is the measured time.
    return {server: (_cpu_seconds(server) - before[server]) / IDLE_SECONDS for server in servers}


def measure(operation: Operation, idle: Mapping[Server, float], rounds: int) -> Cost:
    """Return the medians of some rounds on the servers of `idle`. One more round comes first, to warm up.

    Raises:
        TooNoisy: a server used no more than when it was idle.
    """
    counts = {each: operation.per_ceiling_turn if each.program is FOUR_WORKERS else operation.per_turn for each in idle}
    requests = {each: operation.requests(each, count * (rounds + 1)) for each, count in counts.items() if count}
    turns: dict[Server, list[Future[float]]] = {server: [] for server in requests}
    for server in requests:
        server.connect()
    with ThreadPoolExecutor(len(requests)) as threads:
        for number in range(rounds + 1):
            # The first rest is also for the preparation, which has stored something.
            rest_seconds = READ_SECONDS if operation.is_read_only and number else FLUSH_SECONDS
            for server, own in requests.items():
                wait(turns[server])
                before = _cpu_seconds(server)
                server.send(own[number * counts[server] : (number + 1) * counts[server]])
                turns[server].append(threads.submit(_used_after_rest, server, before, rest_seconds, idle[server]))
    microseconds = {}
    for server, taken in turns.items():
        seconds = statistics.median(turn.result() for turn in taken[1:])
        if seconds <= 0:
            raise TooNoisy(f"{operation.name}: {server.program.name} used no more CPU time than when it was idle")
        microseconds[server.program.name] = seconds / counts[server] * 1e6
    return Cost(operation.family, operation.name, microseconds)


def _used_after_rest(server: Server, before: float, rest_seconds: float, idle_share: float) -> float:
    """Subtract the idle use of the rest only: the timers of a busy server cost less, because they need not wake it."""
    time.sleep(rest_seconds)  # Deferred work, such as a flush, counts too.
    return _cpu_seconds(server) - before - idle_share * rest_seconds


def _cpu_seconds(server: Server) -> float:
    node = server.node
    return cpu_seconds_of_process(node.pids()[0]) if server.program is FOUR_WORKERS else cpu_seconds_of(node)
