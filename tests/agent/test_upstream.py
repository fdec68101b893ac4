"""The way to the server: redirects, proxies, and errors."""

import shutil
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from conclave.agent.upstream import Request, TlsContextCache, Upstream
from conclave.client.errors import CommandError, Rejected
from conclave.client.http_proxy import proxy_for
from conclave.client.settings import Settings
from conclave.server.dev_certificates import AUTHORITY_FILE, certificates
from tests.agent.stand import Server, upstream
from tests.support.outside import OutsideServer


@pytest.mark.servers
def test_a_redirect_to_the_leader_is_followed(stub: OutsideServer, server: Server) -> None:
    stub.respond = lambda asked: (307, None, {"Location": server.address + asked.path})

    assert upstream(stub.address).call("GET", "auth/token/lookup-self", "root")["data"]["policies"] == ["root"]


@pytest.mark.servers
def test_an_unknown_authority_is_rejected(peer: Server) -> None:
    with pytest.raises(CommandError, match="failed to verify certificate"):
        upstream(peer.address).call("GET", "sys/health")


def test_a_token_with_a_line_break_is_not_shown(stub: OutsideServer) -> None:
    with pytest.raises(
        CommandError, match=r"^the token, a header or the path has characters that HTTP does not allow$"
    ):
        upstream(stub.address).call("GET", "a", "one\ntwo")


@pytest.mark.servers
def test_a_proxy_is_asked_for_a_tunnel(stub: OutsideServer, peer: Server) -> None:
    stub.respond = lambda _: (403, None)

    with pytest.raises(CommandError, match="Tunnel connection failed: 403"):
        Upstream(TlsContextCache(Settings(peer.address)), proxy=stub.address.replace("//", "//a:b@")).call(
            "GET", "a", "root"
        )
    (asked,) = stub.asked
    assert (asked.method, asked.headers["proxy-authorization"]) == ("CONNECT", "Basic YTpi")


@pytest.mark.parametrize(
    ("host", "is_direct"),
    [("a.svc", True), ("asvc", False), ("192.0.2.1", True), ("127.0.0.1", True), ("b:8200", True)],
)
def test_exceptions_bypass_the_proxy(host: str, is_direct: bool) -> None:
    variables = {"HTTPS_PROXY": "proxy:3128", "no_proxy": ".svc, 192.0.2.0/24,b:8200,"}

    assert proxy_for(f"https://{host}", variables) == ("" if is_direct else "http://proxy:3128")


def test_a_rejection_is_one_line_without_credentials(stub: OutsideServer) -> None:
    stub.respond = lambda _: (400, {"errors": ["cannot reach\n amqp://app:canary@host"]})

    with pytest.raises(Rejected, match=r"^GET a: 400 cannot reach amqp://host$") as raised:
        upstream(stub.address).call("GET", "a")
    assert raised.value.cause == "cannot reach amqp://host"


def test_an_error_after_a_redirect_does_not_show_the_path(stub: OutsideServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave.client.connection.RESPONSE_BYTES_MAX", 1)
    stub.respond = lambda asked: (307, None, {"Location": "/v1/canary"}) if asked.path == "/v1/a" else (200, b"long")

    with pytest.raises(CommandError, match=f"^the response of {stub.address} is larger"):
        upstream(stub.address).call("GET", "a")


@pytest.mark.servers
def test_a_replaced_ca_file_is_trusted_without_a_signal(peer: Server, tmp_path: Path) -> None:
    with certificates(str(tmp_path), []):
        server = upstream(peer.address, ca_cert=str(tmp_path / AUTHORITY_FILE))
        with pytest.raises(CommandError, match="failed to verify certificate"):
            server.call("GET", "sys/health")

        shutil.copy(peer.block["ca_cert"], tmp_path / AUTHORITY_FILE)

        assert server.call("GET", "sys/health")["initialized"]


@pytest.mark.parametrize("damage", [Path.unlink, lambda file: file.write_text("half")], ids=["missing", "invalid"])
def test_an_unusable_ca_file_leaves_the_old_authorities_and_one_warning(damage, tmp_path, caplog):
    with certificates(str(tmp_path), []):
        trust = TlsContextCache(Settings(ca_cert=str(tmp_path / AUTHORITY_FILE)))
        first = trust.context()

        damage(tmp_path / AUTHORITY_FILE)

        assert [trust.context(), trust.context()] == [first, first]
        assert caplog.text.count("reload failed") == 1


@pytest.mark.parametrize(("status", "connections"), [(200, 1), (403, 1), (503, 2)])
def test_the_connection_to_an_unavailable_node_is_not_reused(status: int, connections: int) -> None:
    clients = set()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            clients.add(self.connection)
            self.wfile.write(b"HTTP/1.1 %d X\r\nContent-Length: 0\r\n\r\n" % status)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as node:
        threading.Thread(target=node.serve_forever, args=(0.01,), daemon=True).start()
        server = Upstream(TlsContextCache(Settings(f"http://127.0.0.1:{node.server_port}")))
        statuses = [server.send(Request("GET", "/", {})).status for _ in range(2)]
        server._transport.close()
        node.shutdown()

    assert (statuses, len(clients)) == ([status] * 2, connections)
