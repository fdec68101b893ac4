"""Faults for nodes with worker processes. `Run.kill` and `Run.freeze` hit only the main process."""

import contextlib
import os
import re
import signal
from collections.abc import Callable
from typing import Final

from tests.e2e.processes.chaos import Run
from tests.e2e.processes.worker_watch import has_state, workers_of
from tests.support.harness import Node, wait_until
from tests.workers.processes import children


def kill_worker(run: Run) -> None:
    """SIGKILL for a worker."""
    _lose_worker(run, "kill worker", signal.SIGKILL)


def hang_worker(run: Run) -> None:
    """SIGSTOP for a worker, until its node gives up on it."""
    _lose_worker(run, "worker hangs", signal.SIGSTOP)


def lose_template(run: Run) -> None:
    """Kill or freeze the template, and kill a worker: its replacement needs a new template."""
    if run.chooser.random() < 0.7:
        _lose_worker(run, "kill fork server", signal.SIGKILL, for_template=signal.SIGKILL)
    else:
        _lose_worker(run, "fork server hangs", signal.SIGKILL, for_template=signal.SIGSTOP)


def _lose_worker(run: Run, name: str, number: signal.Signals, for_template: signal.Signals | None = None) -> None:
    node = run.any_node()
    assert node.process is not None
    before = run.workers.wait_complete(node)
    victim = run.chooser.choice(before)
    with run.fault(name, node):
        if for_template is not None:
            (template,) = children(node.process.pid, "conclave-fork")
            os.kill(template, for_template)
        os.kill(victim, number)
        run.workers.ended[node.name] += 1
        run.observe()
        run.workers.wait_complete(node, without=victim)
        wait_until(
            lambda: any(has_state(pid) for pid in workers_of(node) if pid not in before),
            f"the new worker of {node.name} serves clients",
        )


def freeze_worker(run: Run) -> None:
    """SIGSTOP for a worker, and SIGCONT when it lags behind."""
    node = run.any_node()
    victim = run.chooser.choice(run.workers.wait_complete(node))
    with run.fault("freeze worker", node):
        os.kill(victim, signal.SIGSTOP)
        run.observe()
        _continue(run, node, victim)


def _continue(run: Run, node: Node, worker: int) -> None:
    """A worker that was stopped in a write to the audit log has been killed."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(worker, signal.SIGCONT)
    if re.search(rf"a stopped worker blocks the audit log.*\b{worker}\b", node.log.read_text()):
        run.workers.ended[node.name] += 1
        run.workers.wait_complete(node, without=worker)


def freeze_node(run: Run) -> None:
    """SIGSTOP for all processes of a node. The workers continue first, with an outdated lease page."""
    node = run.any_node()
    assert node.process is not None
    workers = run.workers.wait_complete(node)
    with run.fault("freeze whole node", node):
        os.killpg(node.process.pid, signal.SIGSTOP)  # each node has its own process group
        run.observe()
        for pid in workers:
            os.kill(pid, signal.SIGCONT)
        run.observe()
        os.killpg(node.process.pid, signal.SIGCONT)
        run.cluster.wait_whole()


WORKER_FAULTS: Final[dict[str, Callable[[Run], None]]] = {
    "kill-worker": kill_worker,
    "freeze-worker": freeze_worker,
    "hang-worker": hang_worker,
    "lose-template": lose_template,
    "freeze-node": freeze_node,
}
