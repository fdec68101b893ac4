"""A wrong wall clock on one node. No token's lifetime changes, and no wrong date stays behind."""

import signal
import time
from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import Final

from conclave.cluster.health import Check
from tests.e2e.processes.chaos import Run
from tests.e2e.processes.health.conditions import give_key, observe_without, wait_resumed, wait_unhealthy
from tests.e2e.processes.load import MOUNT
from tests.support.harness import Node

HOUR: Final = 3600
OFFSET_SECONDS: Final = (range(60, HOUR), range(HOUR, 24 * HOUR), range(24 * HOUR, 1000 * 24 * HOUR))
"""A node that is more than a day behind rejects the certificates of a new cluster."""
DATE_ERROR_SECONDS_MAX: Final = 5.0


def set_clock(run: Run, sign: int, *, is_at_start: bool) -> None:
    """Set a node's clock ahead or back, and correct it while the node runs."""
    node = run.any_node()
    clock, other = run.runtime.clocks[node.name], run.others(node)[0]
    seconds = sign * run.chooser.choice(run.chooser.choice(OFFSET_SECONDS))
    name = f"clock {'ahead' if sign > 0 else 'back'}{' at start' if is_at_start else ''}"
    run.tokens.add_lasting(node)
    with run.fault(name, node), run.alarms.expecting(node, Check.CLOCK) as is_raised:
        run.detail = f"{seconds:+d} s"
        if is_at_start:
            node.end(signal.SIGKILL)
        clock.jump(seconds)
        if is_at_start:
            node.start()
            give_key(run, node)
        run.tokens.add_expired(other)
        wait_unhealthy(node, Check.CLOCK)
        observe_without(run, node)
        run.complaints += run.tokens.complaints(f"during {name} of {node.name} by {run.detail}", unhealthy=node)
        clock.back()
        _check_corrected(run, node)
        assert is_raised(), "the log does not name the wrong clock"


def correct_before_unsealing(run: Run) -> None:
    """Start a node with a wrong clock that is corrected at once, as NTP does after a boot; then change the leader."""
    node = run.any_node()
    clock = run.runtime.clocks[node.name]
    seconds = run.chooser.choice((-1, 1)) * run.chooser.choice(run.chooser.choice(OFFSET_SECONDS))
    run.tokens.add_lasting(node)
    with run.fault("clock set at boot", node), run.alarms.expecting(node, Check.CLOCK):
        run.detail = f"{seconds:+d} s"
        node.end(signal.SIGKILL)
        clock.jump(seconds)
        node.start()
        clock.back()
        give_key(run, node)
        wait_resumed(run, node)
        for _ in run.cluster.nodes:  # The leader chooses its successor, so this may not reach the node.
            if node.health() != 200:
                run.cluster.insist(node, "PUT", "sys/step-down")
                run.observe()
        run.tokens.add_expired(node)
        _check_corrected(run, node)


def _check_corrected(run: Run, node: Node) -> None:
    wait_resumed(run, node)
    when = f"after the clock of {node.name} was wrong by {run.detail}"
    run.complaints += run.tokens.complaints(when)
    for each in run.cluster.nodes:
        before = time.time()
        written = run.cluster.insist(each, "POST", f"{MOUNT}/data/dated", {"data": {}})
        date = datetime.fromisoformat(written["data"]["created_time"]).timestamp()
        if not before - DATE_ERROR_SECONDS_MAX < date < time.time() + DATE_ERROR_SECONDS_MAX:
            run.complaints.append(f"a secret's date from {each.name} is wrong by {date - before:+.0f} s, {when}")


CLOCK_FAULTS: Final[dict[str, Callable[[Run], None]]] = {
    "clock-ahead": partial(set_clock, sign=1, is_at_start=False),
    "clock-back": partial(set_clock, sign=-1, is_at_start=False),
    "clock-ahead-at-start": partial(set_clock, sign=1, is_at_start=True),
    "clock-back-at-start": partial(set_clock, sign=-1, is_at_start=True),
    "clock-set-at-boot": correct_before_unsealing,
}
