"""Servers for the agent's tests, and agents that are stopped after each test."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.agent.stand import BAO, Agents, Server, dev_server
from tests.support.harness import conclave
from tests.support.outside import OutsideServer, outside_server


@pytest.fixture(scope="session")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with dev_server(conclave(), tmp_path_factory.mktemp("server")) as running:
        yield running


@pytest.fixture(scope="module")  # Idle for a whole run, it would cost more CPU than these starts.
def peer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """Yield a real OpenBao with TLS and a certificate authority."""
    with dev_server([BAO], tmp_path_factory.mktemp("peer"), has_tls=True) as running:
        running.write("sys/mounts/pki", type="pki")
        running.write("pki/root/generate/internal", common_name="root", key_type="ec", ttl="100h")
        running.write("pki/roles/web", allow_any_name=True, key_type="ec", ttl="1h")
        yield running


@pytest.fixture
def stub() -> Iterator[OutsideServer]:
    with outside_server(lambda _: (200, {"auth": {"client_token": "hvs.stub"}})) as running:
        yield running


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    started = Agents(tmp_path)
    yield started
    started.stop()
