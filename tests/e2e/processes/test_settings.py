"""What parts of a real server hear of each other: log lines that are watched, rules for browsers, audited headers."""

import contextlib
import http.client
import json
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.harness import Cluster, Node, conclave, environment, wait_until


@pytest.fixture
def single(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path, "a", is_forked=True)
    cluster.nodes[0].start()
    cluster.initialize()
    yield cluster
    cluster.stop()


def test_the_log_can_be_watched_from_afar(single: Cluster, tmp_path: Path) -> None:
    (node,), shown = single.nodes, tmp_path / "shown"
    variables = environment(tmp_path, VAULT_ADDR=node.address, VAULT_TOKEN=single.token)

    def sees() -> bool:
        node.send(signal.SIGUSR2)  # which makes it log
        node.request("GET", "sys/health")  # Signals without a pause would leave it no time for the monitor.
        return "thread MainThread" in shown.read_text()

    with shown.open("w") as output, subprocess.Popen(conclave("monitor"), stdout=output, env=variables) as monitor:
        try:
            wait_until(sees, "a line is shown", poll_seconds=0.1)
        finally:
            monitor.terminate()


def test_a_browser_learns_which_origins_may_ask(single: Cluster) -> None:
    (node,) = single.nodes
    rules = {"allowed_origins": ["https://ui.test"]}
    assert node.request("POST", "sys/config/cors", rules, single.token)[0] == 204

    headers = {"Origin": "https://ui.test", "Access-Control-Request-Method": "GET"}
    response = headers_of(node, "OPTIONS", "/v1/secret/a", headers)

    assert response["Access-Control-Allow-Origin"] == "https://ui.test"


def headers_of(node: Node, method: str, path: str, headers: dict[str, str]) -> http.client.HTTPMessage:
    """Return the headers of a response."""
    connection = http.client.HTTPConnection("127.0.0.1", node.api_port, timeout=20)
    connection.request(method, path, headers=headers)
    response = connection.getresponse()
    response.read()
    connection.close()
    return response.headers


def test_settings_of_headers_hold_after_a_restart(single: Cluster, tmp_path: Path) -> None:
    (node,), token, log = single.nodes, single.token, tmp_path / "audit.log"
    for path, fields in {
        "sys/audit/file": {"type": "file", "options": {"file_path": str(log)}},
        "sys/config/auditing/request-headers/X-Build": {"hmac": False},
        "sys/config/ui/headers/X-Own": {"values": ["a"]},
    }.items():
        assert node.request("POST", path, fields, token)[0] == 204, path
    node.end()
    node.start()
    single.unseal(node)

    assert headers_of(node, "GET", "/ui/", {})["X-Own"] == "a"
    headers_of(node, "GET", "/v1/auth/token/lookup-self", {"X-Vault-Token": token, "X-Build": "b7"})

    records = [json.loads(line)["request"] for line in log.read_text().splitlines()]
    assert records[-1]["path"] == "auth/token/lookup-self"
    assert records[-1]["headers"] == {"x-build": ["b7"]}


@pytest.mark.parametrize("workers", [1, 2])
def test_a_request_from_before_the_unseal_is_not_served_without_its_audited_headers(tmp_path, workers):
    with Cluster(tmp_path, "a", workers=workers, is_forked=True) as cluster, contextlib.ExitStack() as stack:
        cluster.start()
        (node,) = cluster.nodes
        node.end()
        node.start()
        token = {"X-Vault-Token": cluster.token}
        clients = [stack.enter_context(contextlib.closing(node.connection())) for _ in range(6)]
        for client in clients:
            headers = token | {"Content-Length": "2", "Expect": "100-continue"}
            client.request("POST", "/v1/auth/token/create", headers=headers)
            assert client.sock.recv(100).startswith(b"HTTP/1.1 100 ")

        cluster.unseal(node)
        cluster.leader()

        for client in clients:
            client.send(b"{}")
            response = client.getresponse()
            assert (response.status, json.load(response).get("errors")) == (503, ["Vault is sealed"])
            client.request("POST", "/v1/auth/token/create", "{}", token)
            assert client.getresponse().status == 200


def test_a_bundle_for_helpers_names_requests_in_flight_by_their_mounts(single: Cluster, tmp_path: Path) -> None:
    (node,), bundle = single.nodes, tmp_path / "bundle"
    variables = environment(tmp_path, VAULT_ADDR=node.address, VAULT_TOKEN=single.token)

    words = ("debug", "-duration=0", "-compress=false", f"-output={bundle}")
    done = subprocess.run(conclave(*words), env=variables, check=False, capture_output=True, text=True)

    assert done.returncode == 0, done.stderr
    index = json.loads((bundle / "index.json").read_text())
    assert index["errors"] == []
    (sample,) = json.loads((bundle / "requests.json").read_text())
    assert [each["request_path"] for each in sample["answer"].values()] == ["/v1/sys/in-flight-req/"]
    assert single.token not in "".join(file.read_text() for file in bundle.iterdir())
