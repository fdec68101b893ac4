"""The worker processes of a run, seen through /proc: are they all there, and how much of the load do they carry?"""

import contextlib
from collections import Counter
from pathlib import Path
from typing import Final

from conclave.storage.environment import LMDB_FILE
from conclave.workers.pool.supervisor import SHARING_WORKERS_MAX
from tests.e2e.processes.load import Load, Tally
from tests.support.harness import Node, wait_until
from tests.workers.processes import children, open_files

SHARE_MIN: Final = 0.2
"""Of the traced answers. With two workers, the main process keeps about half of the connections."""
REPLACED_SECONDS_MAX: Final = 60.0
"""A node waits 10 s for a frozen worker, and 20 s for a frozen template."""


def workers_of(node: Node) -> list[int]:
    """Return the ids of a node's worker processes."""
    assert node.process is not None
    return list(children(node.process.pid))


def has_state(pid: int) -> bool:
    """Tell whether a worker has opened the state, which it does to answer a request itself."""
    return any(name.endswith(LMDB_FILE) for name in _files_of(pid))


def _files_of(pid: int) -> set[str]:
    with contextlib.suppress(OSError):
        return set(open_files(pid).values())
    return set()


class WorkerWatch:
    """Watches the workers of all nodes.

    Args:
        workers: the value of the configuration key.
        load: its connections are traced.

    Attributes:
        count: the worker processes of a node, without the main process.
        ended: by node, the workers that a fault has ended.
    """

    def __init__(self, workers: int, load: Load) -> None:
        self.count = workers - (workers <= SHARING_WORKERS_MAX)
        self.ended: Counter[str] = Counter()
        self._load = load
        self._traced: set[Tally] = set()
        self._in_workers: set[Tally] = set()

    def wait_complete(self, node: Node, without: int = 0) -> list[int]:
        """Wait until a node has all its workers, not counting one process, and return them."""

        def find() -> list[int]:
            pids = [pid for pid in workers_of(node) if pid != without]
            return pids if len(pids) == self.count else []

        return list(wait_until(find, f"{node.name} has {self.count} worker processes", REPLACED_SECONDS_MAX))

    def trace(self, nodes: list[Node]) -> None:
        """Find out which of the load's open connections belong to a worker that has the state."""
        if not self.count:
            return
        tallies = [each.tally for each in self._load.connections if each.tally is not None]
        rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
        sockets = {(int(row[1][-4:], 16), int(row[2][-4:], 16)): f"socket:[{row[9]}]" for row in rows}
        held = {name for node in nodes for pid in workers_of(node) if has_state(pid) for name in _files_of(pid)}
        self._traced.update(tallies)
        self._in_workers.update(tally for tally in tallies if sockets.get(tally.ports) in held)

    def rebalance(self, nodes: list[Node]) -> None:
        """Make the clients of main processes reconnect. Otherwise, each lost worker would leave more of them there."""
        self.trace(nodes)
        for tally in self._traced - self._in_workers:
            tally.is_retired = True

    def share(self) -> tuple[bool, str]:
        """Return whether workers have carried enough of the load, and a line for the report."""
        traced, proven = (sum(tally.responses for tally in each) for each in (self._traced, self._in_workers))
        return proven > SHARE_MIN * traced, f"worker processes sent {proven} of {traced} answers on traced connections"

    def complaints(self, node: Node) -> list[str]:
        """Return the failures of a node's workers that no fault has caused."""
        log = node.log.read_text()
        found = [f"{node.name}: {line}" for line in sorted(set(log.splitlines())) if "A worker has failed" in line]
        if (ended := log.count("a worker has ended")) != self.ended[node.name]:
            found.append(f"{node.name} has logged the end of {ended} workers; faults ended {self.ended[node.name]}")
        return found
