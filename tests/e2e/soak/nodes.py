"""Nodes with TLS and the default workers, and the resources that they use."""

import contextlib
import re
from pathlib import Path
from typing import NamedTuple

from typing_extensions import override

from tests.e2e.processes.test_tls import Authority, TlsNode
from tests.support.harness import Cluster, Node, wait_until

AUDIT = 'audit "file" "file" {\n  options {\n    file_path = "/proc/self/cwd/audit.log"\n  }\n}\n'
"""All nodes have the same path, so each gets its own working directory."""


class TlsCluster(Cluster):
    """A cluster with TLS. `workers` is the value of VAULT_WORKERS."""

    def __init__(self, directory: Path, names: str = "abc", workers: str = "") -> None:
        super().__init__(directory)
        authority = Authority(directory)
        self.members = [TlsNode(directory, name, authority) for name in names]
        self.nodes = list(self.members)
        for node in self.members:
            node.joins(self.members[0])
            node.more_environment = {"VAULT_WORKERS": workers}

    def declare_audit(self) -> None:
        """Give each node an audit file, before its start."""
        for node in self.nodes:
            node.config.write_text(node.config.read_text() + AUDIT)
            audit_file(node).parent.mkdir()
            node.program = ["env", f"--chdir={audit_file(node).parent}", *node.program]

    @override
    def join(self, node: Node, through: Node) -> None:
        assert isinstance(node, TlsNode)
        wait_until(node.knows_whom_to_join, f"{node.name} knows whom to join")
        self.unseal(node)


def audit_file(node: Node) -> Path:
    return node.directory / f"audit-{node.name}" / "audit.log"


class Usage(NamedTuple):
    """Of all processes of a node. Memory is without mapped files, and shared pages count once."""

    memory_mb: float
    descriptors: float
    disk_mb: float


def usage_of(node: Node) -> Usage:
    memory_kib = descriptors = blocks = 0
    for pid in pids_of(node):
        rollup = Path(f"/proc/{pid}/smaps_rollup").read_text()
        memory_kib += sum(map(int, re.findall(r"(?:Pss_Anon|Pss_Shmem|SwapPss): +(\d+)", rollup)))
        descriptors += len(list(Path(f"/proc/{pid}/fd").iterdir()))
    for file in (*node.data.rglob("*"), *audit_file(node).parent.glob("*")):
        with contextlib.suppress(FileNotFoundError):
            blocks += file.stat().st_blocks
    assert memory_kib, "this kernel does not report the memory"
    return Usage(memory_kib * 1024 / 1e6, descriptors, blocks * 512 / 1e6)


def pids_of(node: Node) -> list[int]:
    """Return the main process, then its children."""
    assert node.process is not None
    pid = node.process.pid
    return [pid, *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]
