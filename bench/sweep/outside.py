"""The external systems that the servers share."""

import contextlib
import json
import ssl
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Final, cast, override

from tests.support.harness import Authority
from tests.support.kubernetes_cluster import Cluster as Kubernetes

KUBERNETES: Final = Kubernetes()


class Outside:
    """Starts each external system when it is first needed. It runs until `stack` ends."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self._stack = stack
        self._running: dict[object, object] = {}

    def get[T](self, start: Callable[[], AbstractContextManager[T]]) -> T:
        """Return the system that `start` yields."""
        if start not in self._running:
            self._running[start] = self._stack.enter_context(start())
        return cast("T", self._running[start])


@contextlib.contextmanager
def api_server() -> Iterator[dict[str, str]]:
    """Run a stand-in for kube-apiserver, and yield the fields of the auth method's configuration that name it.

    Unlike `tests.support.outside`, it keeps connections open, as the real one does.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ecdh_curve("prime256v1")  # A machine may prefer P-384, which is much slower.
    with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory:
        authority = Authority(Path(directory))
        context.load_cert_chain(*authority.issue("kubernetes"))
        trusted = authority.file.read_text()
    with ThreadingHTTPServer(("127.0.0.1", 0), _Reviews) as server:
        server.socket.listen(128)  # All clients may log in at once.
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield {"kubernetes_host": f"https://127.0.0.1:{server.server_port}", "kubernetes_ca_cert": trusted}
        finally:
            server.shutdown()


class _Reviews(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    wbufsize = -1  # The head and the body leave in one packet.

    @override
    def handle(self) -> None:
        with contextlib.suppress(OSError):  # A client may drop a spare connection.
            super().handle()

    def do_POST(self) -> None:
        asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        content = json.dumps({"status": KUBERNETES.review(asked["spec"])}).encode()
        self.send_response(201)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    @override
    def log_message(self, format: str, *args: Any) -> None:
        pass
