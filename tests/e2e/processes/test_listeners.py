"""What a listener's configuration does to the bytes on the wire, by real nodes."""

import http.client
import signal
import socket
import ssl
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.harness import Authority, Node, free_ports, wait_until

HEALTH = b"GET /v1/sys/health HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"


def listens(node: Node, **keys: str) -> None:
    """Give a node's listener more keys, each value as HCL."""
    lines = "\n".join(f"  {key} = {value}" for key, value in keys.items())
    node.configure(more_listener=lines)


def respond_to_to(port: int, sent: bytes) -> bytes:
    """Send bytes on a new connection and return all that comes back until it is closed."""
    received = b""
    with (
        socket.create_connection(("127.0.0.1", port), 20) as connection,
        suppress(ConnectionResetError, BrokenPipeError),
    ):
        connection.sendall(sent)
        while piece := connection.recv(65536):
            received += piece
    return received


def starts_with_response(node: Node, sent: bytes, wanted: bytes) -> None:
    """Start a node that answers as it should once it answers these bytes like that."""

    def responds() -> bool:
        try:
            return wanted in respond_to_to(node.api_port, sent)
        except ConnectionRefusedError:
            return False

    node.launch()
    wait_until(responds, "it responds")


def ask(node: Node, path: str, headers: dict[str, str]) -> http.client.HTTPResponse:
    """Return the response to a GET with headers of its own, without its body."""
    connection = http.client.HTTPConnection("127.0.0.1", node.api_port, timeout=20)
    try:
        connection.request("GET", f"/v1/{path}", headers=headers)
        return connection.getresponse()
    finally:
        connection.close()


class Client:
    """Asks a node that is unsealed, with headers of its own."""

    def __init__(self, node: Node) -> None:
        self.node = node
        made = node.request("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})[1]
        node.request("PUT", "sys/unseal", {"key": made["keys"][0]})
        self.token = made["root_token"]
        wait_until(lambda: node.request("GET", "sys/health")[0] == 200, "the node serves")


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    """A node that is not started yet."""
    made = Node(tmp_path, "a", is_forked=True)
    yield made
    made.end()


def test_a_token_is_bound_to_the_address_that_a_proxy_names(node: Node) -> None:
    listens(node, x_forwarded_for_authorized_addrs='"127.0.0.1/32"', x_forwarded_for_reject_not_present='"false"')
    node.start()
    root = Client(node).token
    node.request("POST", "auth/token/roles/web", {"token_bound_cidrs": "10.0.0.0/8"}, root)
    made = node.request("POST", "auth/token/create/web", {"policies": ["default"]}, root)[1]
    token = made["auth"]["client_token"]

    def status(forwarded: str) -> int:
        return ask(node, "auth/token/lookup-self", {"X-Vault-Token": token, "X-Forwarded-For": forwarded}).status

    assert [status("192.0.2.1, 10.1.1.1"), status("10.1.1.1, 192.0.2.1")] == [200, 403]


def test_a_request_without_the_forwarding_header_is_rejected_unless_allowed(node: Node) -> None:
    listens(node, x_forwarded_for_authorized_addrs='["127.0.0.1"]')

    starts_with_response(node, HEALTH, b"missing x-forwarded-for header")

    assert respond_to_to(node.api_port, HEALTH).startswith(b"HTTP/1.1 400 ")


@pytest.mark.parametrize(
    "header",
    [
        b"PROXY TCP4 192.0.2.7 127.0.0.1 56324 443\r\n",
        b"\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c" + bytes([192, 0, 2, 7, 127, 0, 0, 1]) + struct.pack("!HH", 5, 443),
    ],
    ids=["version 1", "version 2"],
)
def test_a_balancer_names_the_client_ahead_of_the_connection(node: Node, header: bytes, tmp_path: Path) -> None:
    listens(node, proxy_protocol_behavior='"use_always"')
    node.start()
    root = Client(node).token
    log = tmp_path / "audit.log"
    node.request("PUT", "sys/audit/file", {"type": "file", "options": {"file_path": str(log)}}, root)

    response = respond_to_to(node.api_port, header + HEALTH.replace(b"sys/health", b"sys/mounts"))

    assert response.startswith(b"HTTP/1.1 403 ")
    assert '"remote_address":"192.0.2.7"' in log.read_text()


def test_only_authorized_balancers_may_connect(node: Node) -> None:
    listens(node, proxy_protocol_behavior='"deny_unauthorized"', proxy_protocol_authorized_addrs='"10.0.0.0/8"')
    starts_with_response(node, b"", b"")

    assert respond_to_to(node.api_port, b"PROXY TCP4 10.0.0.1 127.0.0.1 56324 443\r\n" + HEALTH) == b""


def test_plain_http_at_a_tls_port_is_answered_with_a_sentence(tmp_path: Path) -> None:
    node = Node(tmp_path, "a", tls=Authority(tmp_path), is_forked=True)
    try:
        node.start()

        response = respond_to_to(node.api_port, HEALTH)

        assert response.startswith(b"HTTP/1.1 400 Bad Request\r\n")
        assert b"Client sent an HTTP request to an HTTPS server." in response
    finally:
        node.end()


def test_a_balancer_names_the_client_ahead_of_tls(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    node = Node(tmp_path, "a", tls=authority, more_listener='proxy_protocol_behavior = "use_always"', is_forked=True)
    try:
        node.start()
        with socket.create_connection(("127.0.0.1", node.api_port), 20) as connection:
            connection.sendall(b"PROXY TCP4 192.0.2.7 127.0.0.1 56324 443\r\n")
            with node.context().wrap_socket(connection, server_hostname="127.0.0.1") as encrypted:
                encrypted.sendall(HEALTH)

                assert encrypted.recv(65536).startswith(b"HTTP/1.1 501 ")
    finally:
        node.end()


def test_a_renewal_that_is_half_done_leaves_the_certificate_before_in_use(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    node = Node(tmp_path, "a", tls=authority, is_forked=True)
    try:
        node.start()
        before = node.serial_number()
        old_key = node.key_file.read_bytes()
        authority.issue("a")
        new_key = node.key_file.read_bytes()

        node.key_file.write_bytes(old_key)
        node.send(signal.SIGHUP)
        wait_until(lambda: "does not belong to the certificate" in node.log.read_text(), "the renewal is rejected")
        assert node.serial_number() == before

        node.key_file.write_bytes(new_key)
        node.send(signal.SIGHUP)
        wait_until(lambda: node.serial_number() != before, "the new certificate is shown")
    finally:
        node.end()


def test_every_interface_is_served_in_both_families(node: Node) -> None:
    text = node.config.read_text().replace(f'"127.0.0.1:{node.api_port}"', f'"[::]:{node.api_port}"')
    node.config.write_text(text)
    node.start()

    for host in ("127.0.0.1", "::1"):
        with socket.create_connection((host, node.api_port), 20) as connection:
            connection.sendall(HEALTH)
            assert connection.recv(65536).startswith(b"HTTP/1.1 501 ")


def test_a_socket_in_the_file_system_is_served_besides_tcp(node: Node, tmp_path: Path) -> None:
    path = tmp_path / "vault.sock"
    block = f'listener "unix" {{\n  address = "{path}"\n  socket_mode = "0600"\n}}\n'
    node.configure(more_config=block)
    node.start()

    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(path))
        connection.sendall(HEALTH)
        assert connection.recv(65536).startswith(b"HTTP/1.1 501 ")
    assert path.stat().st_mode & 0o777 == 0o600
    assert node.end(signal.SIGTERM) == 0
    assert not path.exists()


def test_answers_have_the_configured_headers(node: Node) -> None:
    listens(
        node,
        custom_response_headers='{\n "default" = { "X-Frame-Options" = ["DENY"], "Cache-Control" = ["private"] }\n'
        ' "501" = { "X-Frame-Options" = ["SAMEORIGIN"] }\n }',
    )
    node.configure(more_config="enable_response_header_raft_node_id = true\n")
    node.start()

    health, status = (dict(ask(node, path, {}).getheaders()) for path in ("sys/health", "sys/seal-status"))
    assert (health["x-frame-options"], status["x-frame-options"]) == ("SAMEORIGIN", "DENY")
    assert (status["cache-control"], status["x-vault-raft-node-id"]) == ("private", "a")


def test_sighup_takes_new_headers(node: Node) -> None:
    listens(node, custom_response_headers='{ "default" = { "X-A" = ["1"] } }')
    node.start()
    assert ask(node, "sys/seal-status", {}).getheader("x-a") == "1"

    node.config.write_text(node.config.read_text().replace('["1"]', '["2"]'))
    node.send(signal.SIGHUP)

    wait_until(lambda: ask(node, "sys/seal-status", {}).getheader("x-a") == "2", "the new header is sent")


def test_metrics_may_have_a_listener_of_their_own(node: Node) -> None:
    (port,) = free_ports(1)
    listens(node, telemetry="{ disallow_metrics = true }")
    telemetry = "telemetry { metrics_only = true, unauthenticated_metrics_access = true }"
    block = f'listener "tcp" {{\n  address = "127.0.0.1:{port}"\n  tls_disable = true\n  {telemetry}\n}}\n'
    node.configure(more_config=block)
    node.start()
    metrics = HEALTH.replace(b"health", b"metrics?format=prometheus")

    assert respond_to_to(node.api_port, metrics).startswith(b"HTTP/1.1 403 ")
    assert respond_to_to(port, metrics).startswith(b"HTTP/1.1 200 ")
    assert respond_to_to(port, HEALTH).startswith(b"HTTP/1.1 404 ")


def test_a_connection_without_a_request_ends_when_it_was_configured_to(node: Node) -> None:
    listens(node, http_idle_timeout='"1s"')
    node.start()

    with socket.create_connection(("127.0.0.1", node.api_port), 20) as connection:
        assert connection.recv(1) == b""


@pytest.mark.parametrize(
    ("key", "sent"),
    [
        ("http_read_header_timeout", b"GET /v1/sys/health HTTP/1.1\r\nHost:"),
        ("http_read_timeout", b"PUT /v1/sys/unseal HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n{"),
    ],
)
def test_a_request_that_does_not_arrive_ends_when_it_was_configured_to(node: Node, key: str, sent: bytes) -> None:
    listens(node, **{key: '"1s"'})
    node.start()

    assert respond_to_to(node.api_port, sent).startswith(b"HTTP/1.1 408 ")


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (('tls_key_file = "', 'tls_key_file = "/none'), "No such file or directory"),
        (
            ('tls_cert_file = "', 'tls_cert_file = "/etc/hostname" #'),
            "tls_cert_file /etc/hostname: contains no certificate",
        ),
    ],
)
def test_a_server_that_cannot_use_its_certificate_names_the_file(
    tmp_path: Path, change: tuple[str, str], problem: str
) -> None:
    node = Node(tmp_path, "a", tls=Authority(tmp_path), is_forked=True)
    node.config.write_text(node.config.read_text().replace(*change))

    with pytest.raises(AssertionError):
        node.start()

    assert f'Error starting the server: listener "tcp" at 127.0.0.1:{node.api_port}: ' in node.log.read_text()
    assert problem in node.log.read_text()


def test_old_tls_is_rejected_where_the_configuration_wants_the_newest(tmp_path: Path) -> None:
    node = Node(tmp_path, "a", tls=Authority(tmp_path), more_listener='tls_min_version = "tls13"', is_forked=True)
    context = node.context()
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    try:
        node.start()
        with socket.create_connection(("127.0.0.1", node.api_port), 20) as connection, pytest.raises(ssl.SSLError):
            context.wrap_socket(connection, server_hostname="127.0.0.1")
    finally:
        node.end()
