"""What both Kubernetes modules know of a cluster."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from conclave.sdk.connectors import kubernetes_client
from conclave.sdk.connectors.http_client import HttpClient, HttpSettings
from conclave.sdk.connectors.kubernetes_client import ApiServer, pod_address, pod_credentials
from conclave.sdk.errors import InvalidRequest, Unavailable
from tests.support.outside import outside_server


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr("conclave.sdk.connectors.retries.FIRST_PAUSE_SECONDS", 0)


def test_the_address_comes_from_the_pod(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in kubernetes_client.HOST_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    assert pod_address() == ""

    for host, address in (("10.0.0.1", "https://10.0.0.1:443"), ("fd00::1", "https://[fd00::1]:443")):
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", host)
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT_HTTPS", "443")
        assert pod_address() == address


def test_a_node_outside_of_a_pod_has_no_credentials(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(kubernetes_client, "POD_DIRECTORY", tmp_path)
    with pytest.raises(InvalidRequest, match="no credentials of a pod"):
        pod_credentials()
    (tmp_path / "token").write_text("t")
    (tmp_path / "ca.crt").write_bytes(b"\xff")
    with pytest.raises(InvalidRequest, match="not text"):
        pod_credentials()


async def labels_of(address: str, token: str = "t") -> dict[str, str]:
    client = HttpClient(HttpSettings(address))
    try:
        return await ApiServer(client, token).namespace_labels("a/b")
    finally:
        await client.aclose()


def test_labels_are_read_with_the_token() -> None:
    with outside_server(lambda _: (200, {"metadata": {"labels": {"a": "b"}}})) as server:
        assert asyncio.run(labels_of(server.address)) == {"a": "b"}

        (asked,) = server.asked
        assert (asked.raw_path, asked.headers["authorization"]) == ("/api/v1/namespaces/a%2Fb", "Bearer t")
        assert asked.headers["user-agent"].startswith("conclave/")


def test_a_stored_token_with_a_line_break_is_not_quoted() -> None:
    with outside_server(lambda _: (500, None)) as server, pytest.raises(InvalidRequest, match="one line") as raised:
        asyncio.run(labels_of(server.address, "hidden\nhidden"))

    assert "hidden" not in str(raised.value)


@pytest.mark.parametrize(
    ("response", "error"),
    [
        ((403, {"message": "no"}), InvalidRequest),
        ((500, None), Unavailable),
        ((429, None), Unavailable),
        ((200, {"metadata": 5}), Unavailable),
    ],
)
def test_a_response_without_an_object_is_an_error(response: Any, error: type[Exception]) -> None:
    with outside_server(lambda _: response) as server, pytest.raises(error):
        asyncio.run(labels_of(server.address))
