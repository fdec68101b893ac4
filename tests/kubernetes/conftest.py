from collections.abc import Iterator
from pathlib import Path

import pytest

from conclave.sdk.connectors import kubernetes_client
from tests.kubernetes.api_server import ADMIN, ApiServer, api_server


@pytest.fixture(autouse=True)
def _outside_any_cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Keep tests away from the cluster in which they may be running."""
    for name in kubernetes_client.HOST_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(kubernetes_client, "POD_DIRECTORY", tmp_path)


@pytest.fixture
def api(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[ApiServer]:
    """An API server that takes this process for one of its pods; the credentials are in `tmp_path`."""
    with api_server() as server:
        server.write_credentials(tmp_path, ADMIN)
        for name, value in server.environment.items():
            monkeypatch.setenv(name, value)
        yield server
