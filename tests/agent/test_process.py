"""Whole agents and proxies: the containers of a pod, exec mode, and listeners."""

import http.client
import json
import socket
import threading
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from conclave.agent.upstream import Request
from conclave.client.responses import json_object
from tests.agent.stand import LISTENER, Agents, Server, upstream
from tests.support.harness import conclave
from tests.support.outside import Asked, HttpResponse, OutsideServer

pytestmark = pytest.mark.servers
ASKING = {"x-vault-request": "true"}


@pytest.mark.parametrize(("second_token", "count"), [("jwt", 1), ("rotated", 2)])
def test_a_sidecar_takes_over_from_the_init_container(
    stub: OutsideServer, agents: Agents, second_token: str, count: int
) -> None:
    def respond(asked: Asked) -> HttpResponse:
        terms = {"lease_duration": 3600, "renewable": True}
        if asked.path.endswith("login"):
            return 200, {"auth": {"client_token": "hvs.pod", **terms}}
        return 200, {"lease_id": "db/1", "data": {"password": "hunter2", "ratio": 1.5}, **terms}

    stub.respond = respond
    method = {"type": "kubernetes", "namespace": "team", "config": {"role": "app", "token_path": "jwt"}}
    contents = '{{ with secret "db/creds/a" }}{{ range $k, $v := .Data }}{{ $k }}: {{ $v }}\n{{ end }}{{ end }}'
    persist = {"type": "kubernetes", "path": ".", "service_account_token_file": "jwt"}
    config: dict[str, Any] = {
        "auto_auth": {"method": method, "sink": [{"type": "file", "config": {"path": "token"}}]},
        "pid_file": "pid",
        "vault": {"address": stub.address},
        "template": [{"destination": "secrets/db", "contents": contents, "command": "sleep 0.1; echo ran >> ran"}],
        "listener": [LISTENER],
        "cache": {"use_auto_auth_token": "true", "persist": persist},
    }
    (agents.directory / "jwt").write_text("jwt")
    agents.once(**config)
    assert agents.text("ran") == "ran\n"
    assert "hunter2" not in agents.text("conclave-agent-cache")

    (agents.directory / "jwt").write_text(second_token)
    agents.once(**config)

    paths = [each.path for each in stub.asked]
    assert paths.count("/v1/auth/kubernetes/login") == paths.count("/v1/db/creds/a") == count
    assert {each.headers["x-vault-namespace"] for each in stub.asked} == {"team/"}
    assert agents.text("secrets/db") == "password: hunter2\nratio: 1.5\n"
    assert [agents.text(name) for name in ("token", "ran", "pid")] == ["hvs.pod", "ran\n", ""]


def test_a_program_restarts_with_new_secrets_and_decides_the_exit_code(server: Server, agents: Agents) -> None:
    server.write("secret/data/exec", data={"n": "1"})
    script = 'trap "echo stop >> out; exit" USR1; echo $N >> out; while [ $N = 1 ]; do sleep 0.05; done; exit 7'
    process = agents.start(
        vault=server.block,
        template_config={"static_secret_render_interval": "100ms"},
        env_template={"N": {"contents": '{{ (secret "secret/exec").Data.data.n }}'}},
        exec={"command": ["sh", "-c", script], "restart_stop_signal": "SIGUSR1"},
    )
    agents.wait_for("out", "1")

    server.write("secret/data/exec", data={"n": "2"})

    assert process.wait(60) == 7
    assert agents.text("out").split() == ["1", "stop", "2"]


def test_a_program_below_a_shell_gets_time_to_stop(server: Server, agents: Agents) -> None:
    script = 'trap "sleep 0.1; echo stop >> out; exit" TERM; echo $N >> out; while true; do sleep 0.05; done'
    command = f"sh -c '{script}'; true"
    process = agents.start(vault=server.block, env_template={"N": {"contents": "1"}}, exec={"command": [command]})
    agents.wait_for("out", "1")

    process.terminate()

    assert process.wait(60) == 0
    assert agents.text("out").split() == ["1", "stop"]


def test_a_failed_login_is_one_line_in_the_log(server: Server, agents: Agents) -> None:
    (agents.directory / "root-token").write_text("wrong")
    auth = {"method": {**agents.method, "exit_on_err": True}, "sink": {"file": {"config": {"path": "token"}}}}

    process = agents.start(f"-address={server.address}", "-log-format=json", "-log-file=own.log", auto_auth=auth)

    assert process.wait(60) == 1
    assert json.loads(agents.text("own.log"))["reason"].startswith("login failed: GET auth/token/lookup-self: 403")


def test_a_proxy_on_a_socket_reports_an_absent_server_and_quits(
    stub: OutsideServer, agents: Agents, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(agents.directory)
    listener = {"unix": {"address": "socket", "socket_mode": "600", "proxy_api": {"enable_quit": True}}}
    vault = {"address": stub.address, "namespace": "team"}
    api_proxy = {"use_auto_auth_token": "force", "prepend_configured_namespace": True}
    process = agents.start(program=conclave("proxy"), vault=vault, listener=listener, api_proxy=api_proxy)
    agents.wait_for("log", "authentication successful")
    client = upstream("unix://socket")

    client.call("GET", "a", "own", namespace="inner")
    stub.stop()

    assert {"x-vault-token": "root", "x-vault-namespace": "team/inner"}.items() <= stub.asked[-1].headers.items()
    assert b"connection refused" in client.send(Request("GET", "/v1/a", {})).body
    assert (agents.directory / "socket").stat().st_mode & 0o777 == 0o600
    assert client.send(Request("POST", "/proxy/v1/quit", {})).status == 200
    assert process.wait(60) == 0
    assert not (agents.directory / "socket").exists()


@pytest.fixture(scope="module")
def place(server: Server, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    agents = Agents(tmp_path_factory.mktemp("listening"))
    listener = {**LISTENER, "require_request_header": True, "max_request_size": 1000}
    try:
        agents.start(vault=server.block, listener=listener, cache={"use_auto_auth_token": True})
        agents.wait_for("log", "authentication successful")
        yield agents.place()
    finally:
        agents.stop()


@pytest.mark.parametrize(
    ("sent", "status", "text"),
    [
        (Request("GET", "/v1/sys/mounts", {}), 412, b"X-Vault-Request"),
        (Request("GET", "/v1/sys/mounts", ASKING), 200, b"cubbyhole"),
        (Request("GET", "/v1/sys/mounts", {**ASKING, "authorization": "Bearer wrong"}), 403, b"denied"),
        (Request("LIST", "/v1/sys/policies/acl", ASKING), 200, b"default"),
        (Request("PUT", "/v1/cubbyhole/a", ASKING, b"x" * 100_000), 413, b"too large"),
        (Request("POST", "/agent/v1/quit", {}), 412, b"X-Vault-Request"),
        (Request("POST", "/agent/v1/cache-clear", {}), 412, b"X-Vault-Request"),
        (Request("POST", "/agent/v1/quit", ASKING), 404, b"errors"),
        (Request("POST", "/agent/v1/cache-clear", ASKING, b"["), 400, b"invalid type"),
        (Request("POST", "/agent/v1/cache-clear", ASKING, b'{"type": "all", "value": {}, "namespace": [1]}'), 200, b""),
        (Request("POST", "/agent/v1/cache-clear", ASKING, b'{"type": {"a": [[1]]}}'), 400, b"invalid type"),
        (Request("GET", "/agent/v1/metrics", {}), 200, b'"vault.agent.auth.success"'),
        (Request("GET", "/agent/v1/metrics?format=prometheus", {}), 200, b"\nvault_agent_authenticated 1\n"),
    ],
)
def test_a_listener_responds(place: str, sent: Request, status: int, text: bytes) -> None:
    reply = upstream(f"http://{place}").send(sent)

    assert reply.status == status
    assert text in reply.body


def test_the_lent_token_is_not_revealed(place: str) -> None:
    data = upstream(f"http://{place}").call("GET", "auth/token/lookup-self")["data"]

    assert data.keys() & {"id", "accessor", "policies"} == {"policies"}


def test_one_connection_carries_many_kinds_of_requests(place: str) -> None:
    sent = [("PUT", "cubbyhole/b", iter([b'{"a":', b"1}"])), ("HEAD", "sys/health", None), ("GET", "cubbyhole/b", None)]
    seen = []
    with closing(http.client.HTTPConnection(place, timeout=30)) as connection:
        for method, path, body in sent:
            connection.request(method, f"/v1/{path}", body, ASKING)
            response = connection.getresponse()
            seen.append((response.status, response.will_close, json_object(response.read()).get("data")))

    assert seen == [(204, False, None), (200, False, None), (200, False, {"a": 1})]


def test_an_endless_response_is_passed_on_as_it_arrives(place: str, server: Server) -> None:
    stream = upstream(f"http://{place}").send(Request("GET", "/v1/sys/monitor?log_level=debug", ASKING)).stream
    assert stream is not None

    server.write("sys/rotate")

    with closing(stream):
        assert b"[" in next(iter(stream))


@pytest.mark.parametrize(
    "head", [b"nonsense", b"GET v1/a HTTP/1.1\r\nHost: a", b"PUT / HTTP/1.0\r\nContent-Length: -1"]
)
def test_a_malformed_request_is_rejected(place: str, head: bytes) -> None:
    with socket.create_connection(("127.0.0.1", int(place.partition(":")[2])), 30) as line:
        line.sendall(head + b"\r\n\r\n")

        assert line.recv(1000).startswith(b"HTTP/1.1 400")


def test_the_token_of_a_login_in_flight_reaches_the_sink_before_the_exit(stub: OutsideServer, agents: Agents) -> None:
    asked, stopping = threading.Event(), threading.Event()

    def respond(_: Asked) -> HttpResponse:
        asked.set()
        stopping.wait(60)
        return 200, {"data": {"ttl": 0}}

    stub.respond = respond
    auto_auth = {"method": agents.method, "sink": [{"type": "file", "config": {"path": "token"}}]}
    process = agents.start(auto_auth=auto_auth, vault={"address": stub.address})
    asked.wait(60)

    process.terminate()
    agents.wait_for("log", "stopping")
    stopping.set()

    assert (process.wait(60), agents.text("token")) == (0, "root")
