"""The resources that a node uses, its audit file included."""

import contextlib
import re
from pathlib import Path
from typing import NamedTuple

from tests.support.harness import Cluster, Node

AUDIT = 'audit "file" "file" {\n  options {\n    file_path = "/proc/self/cwd/audit.log"\n  }\n}\n'
"""All nodes have the same path, so each gets its own working directory."""


def declare_audit(cluster: Cluster) -> None:
    for node in cluster.nodes:
        audit_file(node).parent.mkdir()
        node.configure(more_config=AUDIT, working_directory=audit_file(node).parent)


def audit_file(node: Node) -> Path:
    return node.directory / f"audit-{node.name}" / "audit.log"


class Usage(NamedTuple):
    """Of all processes of a node. Memory is without mapped files, and shared pages count once."""

    memory_mb: float
    descriptors: float
    disk_mb: float


def usage_of(node: Node) -> Usage:
    memory_kib = descriptors = blocks = 0
    for pid in node.pids():
        rollup = Path(f"/proc/{pid}/smaps_rollup").read_text()
        memory_kib += sum(map(int, re.findall(r"(?:Pss_Anon|Pss_Shmem|SwapPss): +(\d+)", rollup)))
        descriptors += len(list(Path(f"/proc/{pid}/fd").iterdir()))
    for file in (*node.data.rglob("*"), *audit_file(node).parent.glob("*")):
        with contextlib.suppress(FileNotFoundError):
            blocks += file.stat().st_blocks
    assert memory_kib, "this kernel does not report the memory"
    return Usage(memory_kib * 1024 / 1e6, descriptors, blocks * 512 / 1e6)
