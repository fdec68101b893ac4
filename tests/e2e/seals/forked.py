"""Real nodes that start quickly: each is forked from a process that has already imported the server and the libraries."""

import multiprocessing
import os
import signal
import sys
from collections.abc import Mapping
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

from conclave.cli.main import main
from tests.support.harness import Node, wait_until

_FORKS = multiprocessing.get_context("forkserver")
_FORKS.set_forkserver_preload(["tests.e2e.seals.preloaded"])


def _serve(config: Path, log: Path, environment: Mapping[str, str]) -> None:
    os.environ.clear()  # a developer's cloud credentials and proxies must not reach the libraries
    os.environ.update(environment)
    with log.open("ab") as file:
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)
    sys.exit(main(["server", f"-config={config}", "-log-level=debug"]))


class ForkedNode(Node):
    """A node whose seal can change between starts."""

    def __init__(self, directory: Path, name: str, environment: Mapping[str, str]) -> None:
        super().__init__(directory, name, more_environment=environment)
        self._base = self.config.read_text()
        self._child: BaseProcess | None = None

    def configure(self, seals: str, peers: tuple[Node, ...] = ()) -> None:
        joins = "".join(f'  retry_join {{ leader_api_addr = "{peer.address}" }}\n' for peer in peers)
        self.config.write_text(self._base.replace("  node_id", f"{joins}  node_id") + seals)

    def start(self, umask: int = 0o022) -> None:
        del umask
        self._child = _FORKS.Process(target=_serve, args=(self.config, self.log, self._variables()), daemon=True)
        self._child.start()
        wait_until(self._responds, f"{self.name} responds")

    def _responds(self) -> bool:
        assert self._child is not None
        assert self._child.is_alive(), self.log.read_text()
        return bool(self.status())

    def end(self, number: signal.Signals = signal.SIGKILL) -> int:
        child, self._child = self._child, None
        if child is None or child.pid is None:
            return 0
        if child.is_alive():
            os.kill(child.pid, number)
        child.join()
        return child.exitcode or 0

    def status(self) -> dict[str, Any]:
        """Return the seal status; empty without a response."""
        return self.request("GET", "sys/seal-status")[1] or {}
