"""Starts real nodes and clusters for tests and benchmarks. Start reading at `nodes`."""

from tests.support.harness.nodes import WAIT_SECONDS_MAX, Cluster, Node, ask, conclave, environment, started, wait_until
from tests.support.harness.ports import free_ports

__all__ = [
    "WAIT_SECONDS_MAX",
    "Cluster",
    "Node",
    "ask",
    "conclave",
    "environment",
    "free_ports",
    "started",
    "wait_until",
]
