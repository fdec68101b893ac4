"""Where the transport connects, and when it reuses a connection."""

import socket
import ssl
import threading

import pytest

from conclave.client.connection import HttpRequest, Transport
from conclave.client.errors import NoResponse
from conclave.client.http_proxy import proxy_for
from conclave.client.settings import Settings


@pytest.mark.parametrize(("url", "port"), [("http://[::1]/v1/a", 80), ("https://[::1]/v1/a", 443)])
def test_an_ipv6_address_without_a_port_gets_the_default(monkeypatch: pytest.MonkeyPatch, url: str, port: int) -> None:
    dialed = []

    def refuse(address: tuple[str, int], *_: object) -> None:
        dialed.append(address)
        raise ConnectionRefusedError

    monkeypatch.setattr(socket, "create_connection", refuse)

    with pytest.raises(NoResponse, match="connection refused"):
        Transport(Settings(), ssl.create_default_context).send(HttpRequest("GET", url, {}, None))
    assert dialed == [("::1", port)]


@pytest.mark.parametrize("variable", ["HTTPS_PROXY", "VAULT_PROXY_ADDR"])
@pytest.mark.parametrize("login", ["", r"http://CORP\svc:canary@", "a:1/[canary]#@"])
def test_a_proxy_that_is_down_is_named_without_its_login(variable: str, login: str) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        place = f"127.0.0.1:{unused.getsockname()[1]}"
        proxy = proxy_for("https://vault.test", {variable: login + place})

        with pytest.raises(NoResponse) as caught:
            Transport(Settings(), ssl.create_default_context, proxy=proxy).send(
                HttpRequest("GET", "https://vault.test/v1/a", {}, None)
            )

    refused = f"dial tcp {place}: connect: connection refused"
    assert caught.value.reason == f"proxyconnect tcp: the proxy http://{place}: {refused}"


def test_a_mistyped_proxy_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise socket.gaierror

    monkeypatch.setattr(socket, "create_connection", fail)
    transport = Transport(Settings(), ssl.create_default_context, proxy="http://porxy.test:3128")

    with pytest.raises(
        NoResponse, match=r"the proxy http://porxy.test:3128: dial tcp: lookup porxy.test: no such host"
    ):
        transport.send(HttpRequest("GET", "https://vault.test/v1/a", {}, None))


@pytest.mark.parametrize(("keeps_alive", "connections"), [(True, 1), (False, 2)])
def test_a_connection_is_reused_only_on_request(keeps_alive: bool, connections: int) -> None:
    transport = Transport(Settings(timeout_seconds=10), ssl.create_default_context)
    accepted: list[socket.socket] = []

    def serve() -> None:
        for last in (b"", b"Connection: close\r\n"):
            if len(accepted) < connections:
                accepted.append(server.accept()[0])
            accepted[-1].recv(4096)
            accepted[-1].sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n" + last + b"\r\nok")

    with socket.create_server(("127.0.0.1", 0)) as server:
        request = HttpRequest("GET", f"http://127.0.0.1:{server.getsockname()[1]}/v1/a", {}, None)
        threading.Thread(target=serve, daemon=True).start()
        bodies = []
        for _ in range(2):
            with transport.send(request, keeps_alive=keeps_alive) as response:
                bodies.append(response.read())
    for each in accepted:
        each.close()

    assert bodies == [b"ok", b"ok"]
