"""Where a request's time goes: the same load on smaller and smaller parts of a server.

    a response    only an event loop and sockets (`floor_server.py`)
    HTTP          HTTP requests and responses, with an echo as the handler
    one node      a complete single-node server
    three nodes   the complete cluster, as in `operations.py`

The processor time of the target node limits the rate of one event loop: 1,000,000 µs per second. The time of all nodes and
of the load generator limits a machine whose cores they share.
"""

import contextlib
import socket
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from msgspec import Struct

from bench.harness import load
from bench.harness.load import LoadOptions, Target
from bench.harness.nodes import CONCLAVE, temporary_cluster, usage_of, wait_until
from bench.harness.preparing import Setting, prepare
from bench.suite.operations import MAIN_OPERATIONS, measure

START_SECONDS_MAX: Final = 20
KINDS: Final = {"response": "a response, nothing else", "http": "HTTP, an echo behind"}
SIZES: Final = {1: "one node", 3: "three nodes"}


class Floor(Struct, frozen=True):
    """The cost of one request on a part of a server."""

    operation: str
    what: str
    rate: float
    target_cpu_microseconds: float
    other_cpu_microseconds: float


def floors(base_port: int, *, rounds: int, seconds: int, report: Callable[[str], None]) -> list[Floor]:
    """Measure every stage."""
    found = [_bare(kind, base_port, rounds, seconds) for kind in KINDS]
    for size, what in SIZES.items():
        found += _cluster(size, what, base_port, rounds, seconds, report)
    return found


def _bare(kind: str, port: int, rounds: int, seconds: int) -> Floor:
    target, options = [Target("GET", "secret/data/few/1")], LoadOptions(16, seconds)
    rates, costs = [], []
    with _serving(kind, port) as process:
        for _ in range(rounds):
            before = usage_of(process.pid)
            done = load.run(f"http://127.0.0.1:{port}", target, options, token="none")  # noqa: S106  (never checked)
            rates.append(done.rate)
            costs.append((usage_of(process.pid).cpu_seconds - before.cpu_seconds) / done.requests * 1e6)
    return Floor("any", KINDS[kind], statistics.median(rates), statistics.median(costs), 0.0)


@contextlib.contextmanager
def _serving(kind: str, port: int) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([sys.executable, "-m", "bench.suite.floor_server", kind, str(port)]) as process:

        def listens() -> bool:
            if process.poll() is not None:
                raise load.LoadFailed(f"the {kind} server has exited")
            return _listens(port)

        try:
            wait_until(f"the {kind} server to listen", listens, START_SECONDS_MAX)
            yield process
        finally:
            process.terminate()


def _listens(port: int) -> bool:
    with socket.socket() as dialing:
        return dialing.connect_ex(("127.0.0.1", port)) == 0


def _cluster(
    size: int, what: str, base_port: int, rounds: int, seconds: int, report: Callable[[str], None]
) -> Sequence[Floor]:
    chosen = [each for each in MAIN_OPERATIONS if size > 1 or not each.on_standby]
    found = []
    with temporary_cluster(CONCLAVE, base_port, size=size) as cluster:
        prepared = [(cluster, prepare(cluster, Setting.PLAIN))]
        for operation in chosen:
            (done,) = measure(operation, prepared, rounds=rounds, seconds=seconds, report=report)
            target = done.node_cpu_microseconds[1 if operation.on_standby else 0]
            found.append(Floor(operation.name, what, done.rate, target, sum(done.node_cpu_microseconds) - target))
    return found
