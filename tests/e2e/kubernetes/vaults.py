"""Three real nodes with an audit device, which hold the keys of a control plane."""

import contextlib
import json
import signal
import subprocess
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path
from typing import Any

from tests.support.harness import Cluster, Node, conclave, environment
from tests.support.manual import administrator


class Vault(Cluster):
    """The nodes, and the shell of their administrator."""

    @property
    def audit_log(self) -> Path:
        """The file to which all nodes append."""
        return self.directory / "audit.log"

    @property
    def addresses(self) -> list[str]:
        return [node.address for node in self.nodes]

    @cached_property
    def _administrator(self) -> str:
        return administrator(self.leader().address, self.token, self._ca_file())

    def _ca_file(self) -> str:
        return str(tls.file) if (tls := self.leader().tls) else ""

    def variables(self) -> dict[str, str]:
        """Return the environment of the operator's shell."""
        login = {"VAULT_ADDR": self.leader().address, "VAULT_TOKEN": self._administrator}
        return environment(self.directory, VAULT_CACERT=self._ca_file(), **login)

    def run(self, *arguments: str) -> str:
        """Return the output of a `conclave` command that must succeed."""
        done = subprocess.run(conclave(*arguments), capture_output=True, text=True, check=False, env=self.variables())
        assert done.returncode == 0, done.stderr
        return done.stdout

    def call(self, method: str, path: str, /, **fields: Any) -> Any:
        """Return the data of a request that must succeed."""
        status, response = self.leader().request(method, path, fields or None, self.token)
        assert status in {200, 204}, response
        return response and response.get("data")

    def audit_records(self, containing: str) -> list[Any]:
        return [json.loads(line) for line in self.audit_log.read_text().splitlines() if containing in line]

    def restart(self, node: Node, number: signal.Signals = signal.SIGKILL) -> None:
        """End a node, start and unseal it, and wait until the cluster is whole."""
        node.end(number)
        node.start()
        self.unseal(node)
        self.wait_whole()

    @contextlib.contextmanager
    def sealed(self) -> Iterator[None]:
        """Keep every node sealed. Each is restarted, because only a leader can be sealed by request."""
        for node in self.nodes:
            node.end(signal.SIGTERM)
        for node in self.nodes:
            node.start()
        try:
            yield
        finally:
            for node in self.nodes:
                node.request("PUT", "sys/unseal", {"key": self.key})
            self.wait_whole()


@contextlib.contextmanager
def started_vault(directory: Path) -> Iterator[Vault]:
    vault = Vault(directory)
    try:
        vault.start()
        vault.call("PUT", "sys/audit/file", type="file", options={"file_path": str(vault.audit_log)})
        yield vault
    finally:
        vault.stop()
