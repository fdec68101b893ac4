"""An external system that speaks HTTP: a small server on a loopback port, whose responses a test decides."""

import base64
import json
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit


class Asked(NamedTuple):
    """One request that has come."""

    method: str
    path: str  # decoded
    raw_path: str
    query: dict[str, str]
    headers: dict[str, str]  # names in lower case
    body: Any  # the JSON value, or the text of anything else

    @property
    def basic_login(self) -> tuple[str, str]:
        """The name and password of basic authentication."""
        name, _, password = (
            base64.b64decode(self.headers.get("authorization", "Basic Og==")[6:]).decode().partition(":")
        )
        return name, password


HttpResponse = tuple[int, Any] | tuple[int, Any, dict[str, str]]


class OutsideServer:
    """A running server.

    Attributes:
        address: where it listens.
        asked: every request, in order.
        answer: what is answered; a test may replace it.
    """

    def __init__(self, response: Callable[[Asked], HttpResponse], tls: ssl.SSLContext | None = None) -> None:
        self.respond = response
        self.asked: list[Asked] = []
        outer = self

        class Handler(BaseHTTPRequestHandler):
            def handle(self) -> None:
                with suppress(OSError):  # the client was killed, or does not trust the certificate
                    super().handle()

            def _serve(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0)).decode(errors="surrogateescape")
                parts = urlsplit(self.path)
                try:
                    value = json.loads(body) if body else None
                except ValueError:
                    value = body
                headers = {name.lower(): text for name, text in self.headers.items()}
                asked = Asked(
                    self.command, unquote(parts.path), parts.path, dict(parse_qsl(parts.query)), headers, value
                )
                outer.asked.append(asked)
                status, reply, *more = outer.respond(asked)
                content = reply if isinstance(reply, bytes) else b"" if reply is None else json.dumps(reply).encode()
                self.send_response(status)
                for name, text in (more[0] if more else {}).items():
                    self.send_header(name, text)
                self.send_header("Content-Length", str(len(content)))
                self.end_headers()
                self.wfile.write(content)

            def __getattr__(self, name: str) -> Any:  # the base class looks for do_GET and so on
                if name.startswith("do_"):
                    return self._serve
                raise AttributeError(name)

            def log_message(self, format: str, *args: Any) -> None:  # noqa: A002  # the name of the base class
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.socket.listen(128)  # for many calls at once
        self._server.daemon_threads = True
        if tls is not None:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True, do_handshake_on_connect=False)
        self.address = f"{'https' if tls else 'http'}://127.0.0.1:{self._server.server_port}"
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.01,))
        self._thread.start()

    def stop(self) -> None:
        """Reject connections from now on."""
        if self._thread.is_alive():
            self._server.shutdown()
            self._thread.join()
            self._server.server_close()


@contextmanager
def outside_server(
    response: Callable[[Asked], HttpResponse], tls: ssl.SSLContext | None = None
) -> Iterator[OutsideServer]:
    """Yield a server that gives these responses, and stop it."""
    server = OutsideServer(response, tls)
    try:
        yield server
    finally:
        server.stop()
