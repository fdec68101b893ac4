"""An HTTP server that returns prepared responses, and records the requests."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple


class Seen(NamedTuple):
    method: str
    path: str
    headers: dict[str, str]
    body: Any


class FakeServer:
    """Responds by "METHOD /v1/path"; a list of responses is used up one by one, the last one stays."""

    def __init__(self) -> None:
        self.responses: dict[str, list[tuple[int, Any, dict[str, str]]]] = {}
        self.seen: list[Seen] = []
        handler = type("Handler", (_Handler,), {"fake": self})
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
        self._thread = threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.01})
        self._thread.start()

    @property
    def address(self) -> str:
        return f"http://127.0.0.1:{self._server.server_address[1]}"

    def respond(self, request: str, status: int = 200, body: Any = None, **headers: str) -> None:
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        self.responses.setdefault(request, []).append((status, body, sent))

    def close(self) -> None:
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()


class _Handler(BaseHTTPRequestHandler):
    fake: FakeServer

    def _handle(self) -> None:
        raw = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        try:
            body = json.loads(raw) if raw else None
        except ValueError:
            body = raw
        self.fake.seen.append(Seen(self.command, self.path, dict(self.headers.items()), body))
        known = self.fake.responses.get(f"{self.command} {self.path}")
        status, response, headers = (
            (404, {"errors": []}, {}) if not known else known.pop(0) if len(known) > 1 else known[0]
        )
        content = (
            b"" if response is None else response if isinstance(response, bytes) else json.dumps(response).encode()
        )
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_POST = do_DELETE = do_PATCH = _handle  # noqa: N815 -- the names that http.server calls

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 -- the name of the base class
        """Say nothing."""
