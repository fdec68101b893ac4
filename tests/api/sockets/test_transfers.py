"""Large messages, sessions and the end of a connection, through every kind of listener, on the server's event loop."""

import asyncio
import contextlib
import http.client
import json
import socket

import pytest
import uvloop

from conclave.api.acceptor import ProxyRules
from conclave.api.listener import Listeners, ListenerSettings
from conclave.api.protocol.proxy_headers import Networks
from conclave.api.sockets.listening import UnixSocket
from conclave.api.sockets.tls import TlsSettings
from conclave.core.state.http_settings import HttpRules
from tests.api.conftest import FakeVault
from tests.api.sockets.test_client_certificates import CLIENT, SERVER, caller
from tests.support.fakes import until

BODY = json.dumps({"a": "0123456789" * 500_000})


def exchange(connection):
    """Send a request in small records and a large one behind it, and read until the server closes."""
    for byte in b"GET /v1/a HTTP/1.1\r\nHost: a\r\n\r\n":
        connection.sendall(bytes([byte]))
    head = "PUT /v1/b HTTP/1.1\r\nHost: a\r\nX-Vault-Token: t\r\nConnection: close\r\n"
    head += f"Content-Length: {len(BODY)}\r\n\r\n"
    connection.sendall((head + BODY).encode())
    received = b"".join(iter(lambda: connection.recv(1000), b""))
    assert received.count(b"HTTP/1.1 200") == 2
    assert json.loads(received.rpartition(b"\r\n\r\n")[2])["data"]["body"] == BODY


async def last_request(settings, talk, rules=None):
    vault = FakeVault()
    vault.is_late = True
    listeners = Listeners(vault, [settings], rules=rules)
    await listeners.start()
    try:
        await asyncio.to_thread(talk, *listeners.ports)
    finally:
        await listeners.stop()
    assert not listeners.capacity.occupants
    return vault.requests[-1]


@pytest.mark.parametrize("version", ["tls12", "tls13"])
@pytest.mark.parametrize("chain", [(), (CLIENT,)], ids=len)
def test_tls_behind_a_proxy_carries_large_messages_and_ends_with_close_notify(tmp_path, version, chain):
    file, rules = str(SERVER.save(tmp_path / "server.pem")), HttpRules()
    rules.wants_certificates = bool(chain)
    tls, proxy = TlsSettings(file, file, max_version=version), ProxyRules("use_always", Networks(()))

    def talk(port):
        plain = socket.create_connection(("127.0.0.1", port), timeout=60)
        plain.sendall(b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n")
        context = caller(tmp_path, *chain)
        with context.wrap_socket(plain, server_hostname="127.0.0.1", suppress_ragged_eofs=False) as connection:
            exchange(connection)
            connection.unwrap()

    request = uvloop.run(last_request(ListenerSettings(tls=tls, proxy=proxy), talk, rules))

    assert (request.remote_address, request.client_certificates) == ("192.0.2.1", tuple(each.der for each in chain))


def test_a_unix_socket_carries_large_messages(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # The path of a socket must be short.

    def talk():
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(60)
            connection.connect("api")
            exchange(connection)

    assert uvloop.run(last_request(ListenerSettings(unix=UnixSocket("api")), talk)).path == "b"


@pytest.mark.parametrize(("version", "resumes"), [("tls12", True), ("tls13", False)])
def test_a_client_that_offers_its_session_is_served_but_resumes_only_in_tls_12(tmp_path, version, resumes):
    file, context, reused = str(SERVER.save(tmp_path / "server.pem")), caller(tmp_path), []

    def talk(port):
        session = None
        for _ in range(3):
            plain = socket.create_connection(("127.0.0.1", port), timeout=60)
            with context.wrap_socket(plain, server_hostname="127.0.0.1", session=session) as connection:
                connection.sendall(b"GET /v1/a HTTP/1.1\r\nHost: a\r\n\r\n")
                connection.recv(4096)
                session = connection.session
                reused.append(connection.session_reused)

    uvloop.run(last_request(ListenerSettings(tls=TlsSettings(file, file, max_version=version)), talk))

    assert reused == [False, resumes, resumes]


def test_a_client_that_begins_its_handshake_only_after_it_was_accepted_is_served(tmp_path):
    file = str(SERVER.save(tmp_path / "server.pem"))

    async def run():
        listeners = Listeners(FakeVault(), [ListenerSettings(tls=TlsSettings(file, file))])
        await listeners.start()
        try:
            reader, writer = await asyncio.open_connection("127.0.0.1", *listeners.ports)
            await until(lambda: listeners.capacity.occupants)
            await writer.start_tls(caller(tmp_path), server_hostname="127.0.0.1")
            writer.write(b"GET /v1/a HTTP/1.1\r\nHost: a\r\n\r\n")
            assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"
            writer.close()
            await writer.wait_closed()
        finally:
            await listeners.stop()

    uvloop.run(run())


@pytest.mark.parametrize("name", ["host", "x-vault-token"])
def test_each_request_of_a_connection_has_its_own_token(name):
    rules = HttpRules()
    rules.audited_headers, rules.passed_headers = {name: True}, {name}

    def talk(port):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            for token in ("first", "second"):
                connection.request("GET", "/v1/a", headers={"Host": "second", "X-Vault-Token": token})
                connection.getresponse().read()

    request = uvloop.run(last_request(ListenerSettings(), talk, rules))

    assert [request.token] == request.headers[name].values == request.passed_headers[name] == ["second"]
