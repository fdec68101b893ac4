"""Requests to the server, from any thread, over connections that are reused.

A request is never repeated here, because it may have had its effect. One redirect is followed, never from https to http.
"""

import http.client
import json
import select
import ssl
import time
from collections import deque
from collections.abc import Generator, Mapping
from contextlib import closing, suppress
from typing import Any, Final, NamedTuple, TypeAlias
from urllib.parse import quote, urljoin, urlsplit

from conclave import __version__
from conclave.agent.errors import AgentError, Rejected
from conclave.client.connection import COPY_BYTES, RESPONSE_BYTES_MAX, Settings, connection_to, reason
from conclave.client.errors import ServerError
from conclave.client.tls import tls_context
from conclave.formats.documents import parse_json

IDLE_CONNECTIONS_MAX: Final = 8
IDLE_SECONDS_MAX: Final = 30.0
"""Older connections are not reused: load balancers drop idle ones without notice."""
_STREAMED: Final = ("/sys/monitor", "/sys/storage/raft/snapshot")
"""Answers without a limit on their size."""

Document: TypeAlias = dict[str, Any]


class Request(NamedTuple):
    """An HTTP request; `target` is the path with its query, and header names are in lower case."""

    method: str
    target: str
    headers: dict[str, str]
    body: bytes = b""


class Reply(NamedTuple):
    """An HTTP response, with either a body or a stream."""

    status: int
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes = b""
    stream: Generator[bytes, None, None] | None = None


def document(body: bytes) -> Document:
    """Return the JSON object in a body; an empty one if there is none."""
    with suppress(ValueError, RecursionError):
        if isinstance(value := parse_json(body), dict):
            return value
    return {}


class Trust:
    """The TLS context for the server. It is built on first use and shared: the system's authorities take 2 MB."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._context: ssl.SSLContext | None = None

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection."""
        return self._context or self.reload()

    def reload(self) -> ssl.SSLContext:
        """Read the files again.

        Raises:
            AgentError: they cannot be used; the old context stays.
        """
        try:
            self._context = tls_context(self.settings)
        except ServerError as error:
            raise AgentError(str(error)) from error
        return self._context


class Upstream:
    """The server; `proxy` is the URL of an HTTP proxy in front of it."""

    def __init__(self, trust: Trust, *, keeps_alive: bool = True, proxy: str = "") -> None:
        self.trust = trust
        self.settings = trust.settings
        self._keeps_alive = keeps_alive
        self._proxy = proxy
        address = self.settings.address
        self._base = "http://localhost" if address.startswith("unix://") else address.rstrip("/")
        self._idle: deque[tuple[http.client.HTTPConnection, float]] = deque()

    def ask(
        self,
        method: str,
        path: str,
        token: str = "",
        body: Mapping[str, object] | None = None,
        *,
        wrap_seconds: float = 0,
        namespace: str | None = None,
    ) -> Document:
        """Call the API and return its response; `path` may have a query.

        Raises:
            Rejected: the response has an error status.
            AgentError: there is no valid answer.
        """
        headers = {
            "user-agent": f"Conclave Agent/{__version__}",
            "x-vault-request": "true",
            "x-vault-token": token,
            "x-vault-namespace": self.settings.namespace if namespace is None else namespace,
            "x-vault-wrap-ttl": f"{wrap_seconds:.0f}s" if wrap_seconds else "",
            "x-vault-mfa": ",".join(self.settings.mfa),
        }
        target = "/v1/" + quote(path, safe="/?&=%:@+,", errors="surrogateescape")
        data = b"" if body is None else json.dumps(body).encode()
        reply = self.send(Request(method, target, {name: value for name, value in headers.items() if value}, data))
        response = document(reply.body)
        if reply.status >= 300:
            cause = "; ".join(map(str, response.get("errors") or ())) or http.client.responses.get(reply.status, "")
            raise Rejected(f"{method} {path}: {reply.status} {' '.join(cause.split())}", reply.status)
        if reply.body.strip() and not response:
            raise AgentError(f"{method} {path}: the response is not a JSON object")
        return response

    def send(self, request: Request) -> Reply:
        """Send a request as it is.

        Raises:
            AgentError: there is no response.
        """
        url = self._base + request.target
        reply = self._exchange(request, url, is_pooled=self._keeps_alive)
        location = next((value for name, value in reply.headers if name.lower() == "location"), "")
        if reply.status not in (301, 307, 308) or not location or not self.settings.are_redirects_followed:
            return reply
        moved = urljoin(url, location)
        if url.startswith("https:") and not moved.startswith("https:"):
            raise AgentError("the server redirects from https to http")
        return self._exchange(request, moved, is_pooled=False)

    def _exchange(self, request: Request, url: str, *, is_pooled: bool) -> Reply:
        connection = (self._reused() if is_pooled else None) or self._connect(request.method, url)
        parts = urlsplit(url)
        headers = {**dict(self.settings.headers), **request.headers}
        try:
            target = parts.path + ("?" + parts.query if parts.query else "")
            connection.request(request.method, target, request.body or None, headers)
            line = connection.sock
            response = connection.getresponse()
            if request.method == "GET" and response.status == 200 and parts.path.endswith(_STREAMED):
                line.settimeout(None)
                return Reply(200, tuple(response.getheaders()), stream=_pieces(connection, response))
            body = _whole(response)
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            place = self.settings.address if self.settings.address.startswith("unix://") else url
            raise AgentError(f"no response from the server: {reason(error, place)}") from error
        except ValueError:  # its message quotes the header
            connection.close()
            raise AgentError("the token, a header or the path has characters that HTTP does not allow") from None
        if is_pooled and not response.will_close and len(self._idle) < IDLE_CONNECTIONS_MAX:
            self._idle.append((connection, time.monotonic()))
        else:
            connection.close()
        return Reply(response.status, tuple(response.getheaders()), body)

    def _connect(self, method: str, url: str) -> http.client.HTTPConnection:
        try:
            return connection_to(method, url, self.settings, self.trust.context, self._proxy)
        except ServerError as error:
            raise AgentError(str(error)) from error

    def _reused(self) -> http.client.HTTPConnection | None:
        """Take an idle connection that the server has not closed."""
        while True:
            try:
                connection, idle_since = self._idle.pop()
            except IndexError:
                return None
            events = select.poll()
            events.register(connection.sock, select.POLLIN)
            if time.monotonic() - idle_since < IDLE_SECONDS_MAX and not events.poll(0):
                return connection
            connection.close()


def _whole(response: http.client.HTTPResponse) -> bytes:
    with response:
        body = response.read(RESPONSE_BYTES_MAX + 1)
    if len(body) > RESPONSE_BYTES_MAX or response.length:
        raise http.client.HTTPException(f"the body is incomplete, or larger than {RESPONSE_BYTES_MAX} bytes")
    return body


def _pieces(connection: http.client.HTTPConnection, response: http.client.HTTPResponse) -> Generator[bytes, None, None]:
    with closing(connection), response:
        while piece := response.read1(COPY_BYTES):
            yield piece
        if response.length:
            raise http.client.IncompleteRead(b"")
