"""The response to any fault of one machine: its node names it, another node leads, the others serve, and the node resumes."""

from collections.abc import Callable
from typing import Any, Final

from conclave.cluster.health import Check
from tests.e2e.processes.chaos import UNHEALTHY, Run
from tests.support.harness import Node, wait_until

SECONDS_MAX: Final = 120.0
"""Times are not judged: several runs may share the cores."""
POLL_SECONDS: Final = 0.1


def eventually(condition: Callable[[], Any], what: str, seconds_max: float = SECONDS_MAX) -> Any:
    """Wait patiently for a condition, and return its value."""
    return wait_until(condition, what, seconds_max, POLL_SECONDS)


def wait_unhealthy(node: Node, check: Check, seconds_max: float = SECONDS_MAX) -> None:
    """Wait until `sys/health` has the status 474, a fault, and the condition."""

    def is_named() -> bool:
        status, health = node.request("GET", "sys/health")
        return status == UNHEALTHY and bool(health.get("fault")) and _has(health, check)

    eventually(is_named, f"{node.name} reports `{check.label}`", seconds_max)


def wait_announced(run: Run, node: Node, check: Check) -> None:
    """Wait until another member shows a node's condition."""

    def is_shown() -> bool:
        members = run.cluster.insist(run.others(node)[0], "GET", "sys/storage/raft/members")["data"]["members"]
        return any(each["node_id"] == node.name and _has(each, check) for each in members)

    eventually(is_shown, f"another member shows `{check.label}` of {node.name}")


def _has(document: Any, check: Check) -> bool:
    return any(each["name"] == check.label and each["message"] for each in document.get("conditions", ()))


def observe_without(run: Run, node: Node) -> None:
    """Wait until another node leads, and both others are healthy and take writes; then let the harm last."""
    others = run.others(node)
    eventually(lambda: any(other.health() == 200 for other in others), f"another node than {node.name} leads")
    for other in others:
        run.cluster.wait_serving(other)
        run.cluster.insist(other, "POST", "cubbyhole/served", {"by": other.name})
    run.observe()


def wait_resumed(run: Run, node: Node) -> None:
    """Wait until a node has no condition, takes a write, and has caught up."""
    eventually(lambda: node.health() in (200, 429) and not node.conditions(), f"{node.name} has no condition")
    run.cluster.insist(node, "POST", "cubbyhole/served", {"by": node.name})
    run.cluster.wait_whole()


def give_key(run: Run, node: Node) -> None:
    """Unseal a node that may be unhealthy. It may have to load or repair its state first."""

    def is_unsealed() -> bool:
        status, response = node.request("PUT", "sys/unseal", {"key": run.cluster.key})
        return status == 200 and not response["sealed"]

    eventually(is_unsealed, f"{node.name} takes the key")
