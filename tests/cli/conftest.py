"""Runs command lines against a fake server."""

from collections.abc import Iterator
from io import StringIO
from pathlib import Path
from typing import NamedTuple

import pytest

from conclave.cli.main import main
from tests.support.fake_api import FakeServer
from tests.support.harness import Cluster, Node, wait_until


class Run(NamedTuple):
    code: int
    out: str
    err: str


class Shell:
    """Runs command lines as a shell would, with a home of its own."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, home: Path, server: FakeServer) -> None:
        self._monkeypatch = monkeypatch
        self.home = home
        self.server = server
        for name in ("ADDR", "TOKEN", "NAMESPACE", "FORMAT", "WRAP_TTL", "MAX_RETRIES", "CLIENT_TIMEOUT"):
            for prefix in ("BAO_", "VAULT_"):
                monkeypatch.delenv(prefix + name, raising=False)
        self.unset("CONCLAVE_SERVER", "XDG_CONFIG_HOME", "BAO_CONFIG_PATH", "VAULT_CONFIG_PATH", "VISUAL", "EDITOR")
        self.set(HOME=str(home), BAO_ADDR=server.address, BAO_TOKEN="hvs.test")

    def set(self, **variables: str) -> None:
        for name, value in variables.items():
            self._monkeypatch.setenv(name, value)

    def unset(self, *names: str) -> None:
        for name in names:
            self._monkeypatch.delenv(name, raising=False)

    def __call__(self, *words: str, stdin: str = "", is_terminal: bool = False) -> Run:
        out, err = StringIO(), StringIO()
        self._monkeypatch.setattr("sys.stdin", StringIO(stdin))
        self._monkeypatch.setattr("sys.stdin.isatty", lambda: is_terminal)
        self._monkeypatch.setattr("sys.stdout", out)
        self._monkeypatch.setattr("sys.stderr", err)
        code = main(words)
        return Run(code, out.getvalue(), err.getvalue())


@pytest.fixture
def server() -> Iterator[FakeServer]:
    fake = FakeServer()
    yield fake
    fake.close()


@pytest.fixture
def shell(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, server: FakeServer) -> Shell:
    return Shell(monkeypatch, tmp_path, server)


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Yield a node with a versioned and an unversioned key/value engine."""
    directory = tmp_path_factory.mktemp("single")
    cluster = Cluster(directory)
    cluster.nodes = [Node(directory, "a", is_forked=True)]
    try:
        cluster.nodes[0].start()
        cluster.initialize()
        for name, version in (("one", "1"), ("two", "2")):
            mount = {"type": "kv", "options": {"version": version}}
            assert cluster.nodes[0].request("POST", f"sys/mounts/{name}", mount, cluster.token)[0] == 204
        wait_until(lambda: cluster.nodes[0].request("GET", "two/config", token=cluster.token)[0] == 200, "it serves")
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def served(shell: Shell, single: Cluster) -> Shell:
    """Return a shell whose client asks the node."""
    shell.set(BAO_ADDR=single.nodes[0].address, BAO_TOKEN=single.token)
    return shell
