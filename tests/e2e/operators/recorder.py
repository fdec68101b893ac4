"""A proxy that records the requests of a real program, for tests/kubernetes/test_recordings.py."""

import contextlib
import json
import os
import selectors
import socket
import socketserver
import ssl
import threading
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import h11

from tests.e2e.operators.site import Site
from tests.kubernetes.recording import RECORDINGS, Exchange, Replacer, known_values

_OF_CONNECTION = {"host", "content-length", "accept-encoding", "sec-websocket-key", "sec-websocket-extensions"}


@contextlib.contextmanager
def recorded(site: Site, name: str) -> Iterator[None]:
    """Send the site's shell, and the operators that it configures, through the proxy. With RECORD=1, save the requests.

    The block must begin with the set-up of Conclave, and must not depend on how much time passes.
    """
    with proxied(site) as exchanges:
        yield
    authority, administrator = site.plane.authority.read_text(), site.vault.variables()["VAULT_TOKEN"]
    replacer = Replacer(known_values(administrator, site.plane.address, authority, site.postgres))
    # No operator reads the description of a grant, so a replay checks only its status.
    kept = (each | {"response": {}} if each["request"].endswith("/sys/access/grant") else each for each in exchanges)
    lines = [json.dumps(replacer.replaced(each)) + "\n" for each in _without_repeats(list(kept))]
    if os.environ.get("RECORD"):
        (RECORDINGS / f"{name}.jsonl").write_text("".join(lines))


@contextlib.contextmanager
def proxied(site: Site) -> Iterator[list[Exchange]]:
    """Give the site the address of the proxy, and yield the list to which it adds."""
    with _Proxy(site) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        site.address = f"https://127.0.0.1:{proxy.server_address[1]}"
        try:
            yield proxy.exchanges
        finally:
            site.address = ""
            proxy.shutdown()


def _without_repeats(exchanges: list[Exchange]) -> Iterator[Exchange]:
    """Leave out the reads that were sent before, with no write since, and the health of standbys."""
    seen: list[object] = []
    for each in exchanges:
        if each["status"] == 429 and "/sys/health" in each["request"]:
            continue
        if not each["request"].startswith("GET "):
            seen.clear()
        elif (read := (each["request"], each["headers"], each["status"])) in seen and not _has_lease(each):
            continue
        else:
            seen.append(read)
        yield each


def _has_lease(exchange: Exchange) -> bool:
    return isinstance(exchange["response"], dict) and bool(exchange["response"].get("lease_id"))


class _Proxy(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, site: Site) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.exchanges: list[Exchange] = []
        self._upstream = ("127.0.0.1", urlsplit(site.vault.address).port)
        self._client_tls = ssl.create_default_context(cafile=site.vault.ca_file)
        self._server_tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._server_tls.load_cert_chain(site.vault.nodes[0].certificate)

    def finish_request(self, request, _address):
        with (
            contextlib.suppress(OSError),
            self._server_tls.wrap_socket(request, server_side=True) as client,
            self._client_tls.wrap_socket(socket.create_connection(self._upstream), server_hostname="127.0.0.1") as node,
        ):
            self._relay(client, node)

    def _relay(self, client: ssl.SSLSocket, node: ssl.SSLSocket) -> None:
        of_client, of_node = h11.Connection(h11.SERVER), h11.Connection(h11.CLIENT)
        while request := _pass_on(client, of_client, node, of_node):
            if not (response := _pass_on(node, of_node, client, of_client, is_held=True)):
                return
            self.exchanges.append(_exchange(request, response))  # before the client can send anything that follows
            client.sendall(response.unsent)
            if response.head.status_code == 101:
                _pipe(client, node)
            if not (of_client.states == of_node.states == {h11.CLIENT: h11.DONE, h11.SERVER: h11.DONE}):
                return
            of_client.start_next_cycle()
            of_node.start_next_cycle()


class _Message:
    head: Any  # of h11
    body = unsent = b""


def _pass_on(source, parser, target, writer, *, is_held=False):
    """Read one message, and send it on unless it is held. Return None at the end of the connection."""
    message = _Message()
    while True:
        event = parser.next_event()
        if event is h11.NEED_DATA:
            parser.receive_data(source.recv(1 << 16))
            continue
        if isinstance(event, h11.ConnectionClosed):
            return None
        message.unsent += writer.send(event)
        if isinstance(event, h11.Data):
            message.body += event.data
        elif not isinstance(event, h11.EndOfMessage):
            message.head = event
        if isinstance(event, h11.EndOfMessage | h11.InformationalResponse):
            message.unsent += parser.trailing_data[0]
            if not is_held:
                target.sendall(message.unsent)
            return message


def _pipe(one, other):
    with selectors.DefaultSelector() as selector:
        selector.register(one, selectors.EVENT_READ, other)
        selector.register(other, selectors.EVENT_READ, one)
        while True:
            for key, _ in selector.select():
                if not (data := key.fileobj.recv(1 << 16)):
                    return
                key.data.sendall(data)


def _exchange(request: _Message, response: _Message) -> Exchange:
    headers = {name.decode(): value.decode() for name, value in request.head.headers}
    return {
        "request": f"{request.head.method.decode()} {request.head.target.decode()}",
        "headers": {name: value for name, value in headers.items() if name not in _OF_CONNECTION},
        "body": _parsed(request.body),
        "status": response.head.status_code,
        "response": _parsed(response.body),
    }


def _parsed(body: bytes) -> object:
    try:
        return json.loads(body)
    except ValueError:
        return body.decode(errors="replace") or None
