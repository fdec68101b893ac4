"""A collector of traces on loopback, which speaks OTLP over HTTP."""

import contextlib
import ssl
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest


class Span(NamedTuple):
    name: str
    trace_id: str
    span_id: str
    parent_id: str
    attributes: dict[str, Any]  # with those of its process
    has_failed: bool


class Collector(ThreadingHTTPServer):
    """Keeps what it receives.

    Attributes:
        is_responding: while it is clear, requests hang.
    """

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_address[1]}"
        self.status = 200
        self.bodies: list[bytes] = []
        self.heads: list[tuple[str, dict[str, str]]] = []
        self.spans: list[Span] = []
        self.is_responding = threading.Event()
        self.is_responding.set()

    def trace(self, trace_id: str) -> list[Span]:
        return [span for span in list(self.spans) if span.trace_id == trace_id]

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore an exporter that has gone."""


class _Handler(BaseHTTPRequestHandler):
    server: Collector

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.heads.append((self.path, {name.lower(): value for name, value in self.headers.items()}))
        self.server.bodies.append(body)
        self.server.spans.extend(_spans(body))
        self.server.is_responding.wait()
        self.send_response(self.server.status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        pass


def _spans(body: bytes) -> Iterator[Span]:
    for process in ExportTraceServiceRequest.FromString(body).resource_spans:
        for span in (span for scope in process.scope_spans for span in scope.spans):
            pairs = (*process.resource.attributes, *span.attributes)
            attributes = {pair.key: pair.value.string_value or pair.value.int_value for pair in pairs}
            ids = (span.trace_id.hex(), span.span_id.hex(), span.parent_span_id.hex())
            yield Span(span.name, *ids, attributes, span.status.code == span.status.STATUS_CODE_ERROR)


@contextlib.contextmanager
def collecting(tls: ssl.SSLContext | None = None) -> Iterator[Collector]:
    with Collector(tls) as collector:
        thread = threading.Thread(target=collector.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield collector
        finally:
            collector.is_responding.set()
            collector.shutdown()
            thread.join()
