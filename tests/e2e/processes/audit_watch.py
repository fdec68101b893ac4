"""A chained audit device during a run: its log must verify, and have every request that got a response."""

import contextlib
import signal
import subprocess
from pathlib import Path
from typing import Final

import msgspec

from tests.e2e.processes.history import History
from tests.support.harness import Cluster, Node, conclave, environment, wait_until

PATH: Final = "sys/audit/chained"
FILE: Final = "chained.log"
"""Relative, so each node has its own."""


def working_directory(node: Node) -> Path:
    """Give a node a directory for its audit files, before it starts."""
    node.working_directory = node.directory / f"audit-{node.name}"
    node.working_directory.mkdir(exist_ok=True)
    return node.working_directory


class AuditWatch:
    """The audit logs of nodes with a `working_directory`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._recorded: dict[str, set[int]] = {"request": set(), "response": set()}

    def enable(self) -> None:
        device = {"type": "file", "options": {"file_path": FILE, "chain": "true"}}
        self._cluster.insist(self._cluster.leader(), "PUT", PATH, device)

    def disable(self) -> None:
        self._cluster.insist(self._cluster.leader(), "DELETE", PATH)

    def rotate(self, node: Node) -> None:
        """Do what logrotate does."""
        file = working_directory(node) / FILE
        file.rename(f"{file}.{len(self._files())}")
        node.send(signal.SIGHUP)
        wait_until(file.exists, f"{node.name} opens a new audit file")

    def read(self, file: Path) -> None:
        """Note the records of a file."""
        with file.open("rb") as lines:
            for line in lines:
                with contextlib.suppress(msgspec.DecodeError, KeyError):  # a torn line, or not a request of the load
                    record = msgspec.json.decode(line)
                    self._recorded[record["type"]].add(int(record["request"]["headers"]["x-correlation-id"][0]))

    def complaints(self, history: History) -> list[str]:
        """Judge the logs after the load. A write has no response record if the next leader has reported its outcome."""
        found = self._verify()
        for file in self._files():
            self.read(file)
        reads = {number for number, method in history.responded.items() if method == "GET"}
        for kind, expected in (("request", set(history.responded)), ("response", reads)):
            if missing := sorted(expected - self._recorded[kind]):
                found.append(f"{len(missing)} requests have no {kind} record, such as X-Correlation-Id {missing[0]}")
        return found

    def _files(self) -> list[Path]:
        return sorted(self._cluster.directory.glob(f"audit-*/{FILE}*"))

    def _verify(self) -> list[str]:
        cluster = self._cluster
        variables = environment(cluster.directory, VAULT_ADDR=cluster.leader().address, VAULT_TOKEN=cluster.token)
        command = conclave("audit", "verify", *map(str, self._files()))
        done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
        return [f"audit verify: {done.stdout}{done.stderr}"] if done.returncode else []
