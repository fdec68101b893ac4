"""A receiver of webhooks on loopback, which records its requests and responds as a test says."""

import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple, override


def response(status: int, *headers: str, body: bytes = b"") -> bytes:
    """Return the bytes of an HTTP response."""
    return "\r\n".join([f"HTTP/1.1 {status} -", f"Content-Length: {len(body)}", *headers, "", ""]).encode() + body


class Received(NamedTuple):
    """A request; the names of its headers are in lower case."""

    target: str
    headers: dict[str, str]
    body: bytes

    @property
    def id(self) -> str:
        return self.headers["webhook-id"]

    @property
    def type(self) -> Any:
        return json.loads(self.body)["data"]["event_type"]

    @property
    def metadata(self) -> Any:
        return json.loads(self.body)["data"]["event"]["metadata"]


class Receiver(ThreadingHTTPServer):
    """Gives `response` to each request, once `is_responding` is set."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/in"
        self.requests: list[Received] = []
        self.response = response(200)
        self.is_responding = threading.Event()
        self.is_responding.set()

    @property
    def names(self) -> list[str]:
        """The last segment of each event's path."""
        return [each.metadata["path"].rpartition("/")[2] for each in self.requests]


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Receiver

    @override
    def handle(self) -> None:
        with suppress(OSError):  # The sender was killed, or has read enough.
            super().handle()

    def do_POST(self) -> None:
        length = int(self.headers["Content-Length"])
        body, reply = self.rfile.read(length), self.server.response
        if len(body) == length:
            headers = {name.lower(): value for name, value in self.headers.items()}
            self.server.requests.append(Received(self.path, headers, body))
            self.server.is_responding.wait()
            self.wfile.write(reply)


@contextmanager
def receiving(certificate_and_key: Path | None = None) -> Iterator[Receiver]:
    """Yield a running receiver, with TLS if it has a certificate."""
    with Receiver() as receiver:
        if certificate_and_key is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate_and_key)
            receiver.socket = context.wrap_socket(receiver.socket, server_side=True)
        threading.Thread(target=receiver.serve_forever, args=(0.005,), daemon=True).start()
        try:
            yield receiver
        finally:
            receiver.is_responding.set()
            receiver.shutdown()
