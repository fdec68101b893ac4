"""Watches the nodes of an upgrade for alarms. Nothing is wrong with them, so each alarm is a false one."""

import contextlib
import re
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from conclave.cluster.external.redirects import REDIRECTS
from conclave.cluster.health import Check
from tests.support.harness import Node, wait_until

POLL_SECONDS: Final = 0.1
LOGGED: Final = re.compile(
    r"Traceback|(WARN|ERROR)(?!.*a stored object is incompatible)"
    r".*(?i:corrupt|damage|diverge|differ|digest|repair|clock|cluster.{1,3}time)"
)
"""The report of an incompatible object is no alarm, whatever words its reason has."""


@contextlib.contextmanager
def no_alarm(nodes: Sequence[Node]) -> Iterator[None]:
    """Fail if a node reports or logs an alarm. Only the connection to the leader may be missing, and not at the end."""
    is_over = threading.Event()

    def watch() -> set[str]:
        found: set[str] = set()
        while not is_over.wait(POLL_SECONDS):
            found.update(filter(None, (_reported(node, Check.LEADER_CONNECTION.label) for node in nodes)))
        return found

    with ThreadPoolExecutor(1) as threads:
        reported = threads.submit(watch)
        try:
            yield
        finally:
            is_over.set()
    logged = [line for node in nodes for line in node.log.read_text().splitlines() if LOGGED.search(line)]
    alarms = [*reported.result(), *logged]
    assert not alarms, alarms
    wait_until(lambda: not any(map(_reported, nodes)), "no node has a condition")


def _reported(node: Node, tolerated: str = "") -> str:
    status, body = node.request("GET", "sys/health", seconds_max=2)
    health = body or {}
    conditions = [each for each in health.get("conditions", ()) if each["name"] != tolerated]
    is_excused = tolerated and health.get("fault") == REDIRECTS  # A standby may be slow to connect after a failover.
    is_alarm = conditions or (not is_excused and (status == 474 or health.get("fault")))
    return f"{node.name}: {status} {health.get('fault')} {conditions}" if is_alarm else ""
