"""Starts real nodes and clusters for tests and benchmarks. `Node` lists the settings; a `Cluster` passes them on.

    with started(tmp_path, storage=etcd.block(), tls=Authority(tmp_path), workers=2) as cluster:
        cluster.write(cluster.leader(), "app", password="one")

Start reading at `nodes`.
"""

from tests.support.harness.clients import WAIT_SECONDS_MAX, HttpResponse, ask, conclave, environment, wait_until
from tests.support.harness.clusters import ONE_SHARE, Cluster, started
from tests.support.harness.nodes import DEFAULT_WORKERS, STATIC_SEAL, Node
from tests.support.harness.ports import free_ports
from tests.support.harness.tls import Authority

__all__ = [
    "DEFAULT_WORKERS",
    "ONE_SHARE",
    "STATIC_SEAL",
    "WAIT_SECONDS_MAX",
    "Authority",
    "Cluster",
    "HttpResponse",
    "Node",
    "ask",
    "conclave",
    "environment",
    "free_ports",
    "started",
    "wait_until",
]
