"""The pytest fixtures and their marker. pytest loads this module only if a test suite names `conclave.sdk.testing`."""

import os
from collections.abc import Iterator

import pytest

from conclave.testing.process import PREFIXES, RunningServer, running_server
from conclave.testing.server import Server


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker."""
    config.addinivalue_line("markers", "conclave(**arguments): the arguments of the Server in the fixture `vault`")


@pytest.fixture
def vault(request: pytest.FixtureRequest) -> Iterator[Server]:
    """Yield a new Conclave server in memory. `@pytest.mark.conclave(…)` has its arguments; the closest marker wins."""
    arguments = {}
    # `iter_markers` starts with the test's own marker. In reverse, that one overrides those of its class and its module.
    for marker in reversed(list(request.node.iter_markers("conclave"))):
        if marker.args:
            raise TypeError("pytest.mark.conclave takes keyword arguments only, such as engines=[…]")
        arguments.update(marker.kwargs)
    with Server(**arguments) as server:
        yield server


@pytest.fixture
def conclave_server(
    monkeypatch: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RunningServer]:
    """Yield a new server with kv-v2 at secret/. During the test, VAULT_ADDR and VAULT_TOKEN lead to it."""
    home = tmp_path_factory.mktemp("conclave")
    # The developer's variables, stored token and default server could lead a client in the test to a real server.
    for name in [each for each in os.environ if each.startswith(PREFIXES)]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("VAULT_TOKEN_PATH", str(home / "token"))
    monkeypatch.setenv("VAULT_CONFIG_PATH", os.devnull)  # no token helper
    monkeypatch.setenv("CONCLAVE_SERVER", "-")  # no default server
    # Clients must reach the server without an HTTP proxy. "*" already exempts all hosts.
    direct = os.environ.get("no_proxy", os.environ.get("NO_PROXY", ""))
    if direct != "*":
        for name in ("no_proxy", "NO_PROXY"):
            monkeypatch.setenv(name, f"{direct},127.0.0.1".lstrip(","))
    with running_server(home) as server:
        monkeypatch.setenv("VAULT_ADDR", server.address)
        monkeypatch.setenv("VAULT_TOKEN", server.token)
        yield server
