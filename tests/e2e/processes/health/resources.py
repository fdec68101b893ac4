"""One node runs out of space for its audit log, or of file descriptors."""

import contextlib
import resource
import socket
import time
from collections.abc import Callable, Iterator
from typing import Final

from conclave.cluster.health import Check
from conclave.storage.wal.file_log import SEGMENT_BYTES_MAX
from tests.e2e.processes.chaos import AUDIT_DISK, Run
from tests.e2e.processes.faults import AuditDisk
from tests.e2e.processes.health.conditions import (
    eventually,
    observe_without,
    wait_announced,
    wait_resumed,
    wait_unhealthy,
)
from tests.e2e.processes.load import places_of
from tests.e2e.processes.worker_watch import workers_of
from tests.support.harness import Node

DEVICE_PATH: Final = "sys/audit/chaos"
LOW_FILES: Final = 200
"""Enough for a process and its share of the load."""
NO_FILES: Final = 8
"""Fewer than any process of a node has open."""


def fill_audit_disk(run: Run) -> None:
    """Change to an audit device on a small disk, and fill that on one node."""
    assert run.audit is not None
    cluster, disks = run.cluster, run.runtime.audit_disks
    cluster.insist(
        cluster.leader(),
        "PUT",
        DEVICE_PATH,
        {"type": "file", "options": {"file_path": f"{AUDIT_DISK}/{AuditDisk.FILE}"}},
    )
    run.audit.disable()
    node = run.any_node()
    with run.fault("full audit disk", node):
        run.load.unaudited = {each.name for each in cluster.nodes}  # The others pass on the responses of a leader.
        disks[node.name].fill()
        wait_unhealthy(node, Check.AUDIT)
        observe_without(run, node)
        run.load.unaudited = {node.name}
        wait_announced(run, node, Check.AUDIT)
        cluster.insist(node, "GET", "sys/metrics")
        run.observe()
        disks[node.name].free()
        wait_resumed(run, node)
    run.load.unaudited = set()
    run.audit.enable()
    cluster.insist(node, "DELETE", DEVICE_PATH)
    for disk in disks.values():
        run.audit.read(disk.directory / AuditDisk.FILE)
        (disk.directory / AuditDisk.FILE).write_bytes(b"")


def rotate_audit_file(run: Run) -> None:
    """Rename a node's audit file, and send SIGHUP."""
    assert run.audit is not None
    node = run.any_node()
    with run.fault("audit rotation", node):
        run.audit.rotate(node)


def hold_connections(run: Run) -> None:
    """Open more idle connections than a node may have files. It stays healthy, also when its log needs a new file."""
    node = run.any_node()
    with run.fault("idle connections", node):
        with _limited_files(node, LOW_FILES), contextlib.ExitStack() as stack:
            run.wait_accepted(time.monotonic() + 2)  # A process reads its limit once a second.
            for _ in range(LOW_FILES * (run.workers.count + 2)):
                stack.enter_context(socket.create_connection(("127.0.0.1", node.api_port)))
            eventually(lambda: Check.CONNECTIONS.label in node.conditions(), f"{node.name} reports `connections`")
            _fill_segment(run, node)
            run.observe()
            run.cluster.wait_whole()
        wait_resumed(run, node)


def take_descriptors(run: Run) -> None:
    """Let a node open no file and accept no connection. Only its peers can show its condition."""
    node = run.any_node()
    with run.fault("no descriptors", node):
        with _limited_files(node, NO_FILES):
            wait_announced(run, node, Check.FILE_DESCRIPTORS)
            run.load.only(places_of(run.others(node)))  # Otherwise, all clients soon wait in its backlog.
            observe_without(run, node)
            _fill_segment(run, node)
        run.load.only(run.places)
        wait_resumed(run, node)


def _fill_segment(run: Run, node: Node) -> None:
    if (node.data / "log").exists():
        run.write_ballast(run.others(node)[0], SEGMENT_BYTES_MAX)


@contextlib.contextmanager
def _limited_files(node: Node, count: int) -> Iterator[None]:
    """Lower the soft limit of a node's processes. Raising a hard limit again would take a privilege."""
    assert node.process is not None
    limits = {pid: resource.prlimit(pid, resource.RLIMIT_NOFILE) for pid in (node.process.pid, *workers_of(node))}
    for pid, (_, hard) in limits.items():
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (count, hard))
    try:
        yield
    finally:
        for pid, limit in limits.items():
            with contextlib.suppress(ProcessLookupError):  # The run reports a process that has ended.
                resource.prlimit(pid, resource.RLIMIT_NOFILE, limit)


RESOURCE_FAULTS: Final[dict[str, Callable[[Run], None]]] = {
    "fill-audit-disk": fill_audit_disk,
    "rotate-audit-file": rotate_audit_file,
    "hold-connections": hold_connections,
    "take-descriptors": take_descriptors,
}
