"""Requests to the server, from any thread, over connections that are reused.

A request is never repeated here, because it may have had its effect. One redirect is followed, never from https to http.
"""

import http.client
import json
import socket
import ssl
from collections.abc import Callable, Generator, Mapping
from contextlib import closing, suppress
from typing import Any, Final, NamedTuple, TypeAlias
from urllib.parse import quote, urlsplit

from conclave import __version__
from conclave.agent.errors import AgentError, Rejected, Unsent
from conclave.client.connection import (
    COPY_BYTES,
    RESPONSE_BYTES_MAX,
    Exchange,
    HttpRequest,
    Transport,
    base_url,
    redirected,
)
from conclave.client.errors import NoResponse, ServerError, Unreachable
from conclave.client.responses import json_object
from conclave.client.settings import Settings
from conclave.client.tls import tls_context

EVENTS_PATH: Final = "sys/events/subscribe/"
EVENT_STREAM: Final = "text/event-stream"
_STREAMED: Final = ("/sys/monitor", "/sys/storage/raft/snapshot")
"""Responses without a limit on their size."""

Document: TypeAlias = dict[str, Any]


class Request(NamedTuple):
    """An HTTP request; `target` is the path with its query, and header names are in lower case."""

    method: str
    target: str
    headers: dict[str, str]
    body: bytes = b""


class Reply(NamedTuple):
    """An HTTP response, with a body, a stream or a tunnel.

    Attributes:
        abort: ends the stream; from any thread.
        tunnel: the connection after a switch to WebSocket. The receiver must close it.
    """

    status: int
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes = b""
    stream: Generator[bytes, None, None] | None = None
    abort: Callable[[], object] | None = None
    tunnel: Exchange | None = None


class TlsContextCache:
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
    """The server.

    Args:
        proxy: the URL of an HTTP proxy in front of it.
        address: replaces that of the settings.
        is_lean: save CPU time on reused connections; not for streams or HEAD requests.
    """

    def __init__(
        self,
        trust: TlsContextCache,
        *,
        keeps_alive: bool = True,
        proxy: str = "",
        address: str = "",
        is_lean: bool = False,
    ) -> None:
        self._is_lean = is_lean
        self.trust = trust
        self.settings = trust.settings._replace(address=address or trust.settings.address)
        self._keeps_alive = keeps_alive
        self._transport = Transport(self.settings, trust.context, proxy=proxy)

    def call(
        self,
        method: str,
        path: str,
        token: str = "",
        body: Mapping[str, object] | None = None,
        *,
        wrap_seconds: float = 0,
        namespace: str | None = None,
        timeout_seconds: float = 0,
    ) -> Document:
        """Call the API and return its response; `path` may have a query.

        Raises:
            Rejected: the response has an error status.
            AgentError: there is no valid response.
        """
        headers = {
            "x-vault-namespace": self.settings.namespace if namespace is None else namespace,
            "x-vault-wrap-ttl": f"{wrap_seconds:.0f}s" if wrap_seconds else "",
        }
        target = "/v1/" + quote(path, safe="/?&=%:@+,", errors="surrogateescape")
        data = b"" if body is None else json.dumps(body).encode()
        reply = self.send(Request(method, target, self.headers_for(token, headers), data), timeout_seconds)
        if reply.status >= 300:
            raise rejection_of(reply, method, path)
        response = json_object(reply.body)
        if reply.body.strip() and not response:
            raise AgentError(f"{method} {path}: the response is not a JSON object")
        return response

    def headers_for(self, token: str, more: Mapping[str, str]) -> dict[str, str]:
        """Return the headers of one of the agent's own requests, without the empty ones."""
        headers = {
            "user-agent": f"Conclave Agent/{__version__}",
            "x-vault-request": "true",
            "x-vault-token": token,
            "x-vault-namespace": self.settings.namespace,
            "x-vault-mfa": ",".join(self.settings.mfa),
            **more,
        }
        return {name: value for name, value in headers.items() if value}

    def send(self, request: Request, timeout_seconds: float = 0) -> Reply:
        """Send a request as it is; a timeout replaces that of the settings.

        Raises:
            Unsent: it did not reach the server.
            AgentError: there is no response.
        """
        url, headers = base_url(self.settings.address) + request.target, dict(self.settings.headers) | request.headers
        sent = HttpRequest(request.method, url, headers, request.body or None)
        reply = self._exchange(sent, timeout_seconds, keeps_alive=self._keeps_alive)
        if reply.status not in (301, 307, 308) or not self.settings.are_redirects_followed:
            return reply
        location = next((value for name, value in reply.headers if name.lower() == "location"), "")
        if not location:
            return reply
        try:
            sent = redirected(sent, location)
        except Unreachable:
            raise AgentError("the server redirects from https to http") from None
        return self._exchange(sent, timeout_seconds, keeps_alive=False)

    def _exchange(self, sent: HttpRequest, timeout_seconds: float, *, keeps_alive: bool) -> Reply:
        try:
            if keeps_alive and self._is_lean:
                whole = self._transport.fetch(sent, timeout_seconds=timeout_seconds)
                return Reply(whole.status, tuple(whole.headers), bytes(whole.body))
            exchange = self._transport.send(sent, keeps_alive=keeps_alive, timeout_seconds=timeout_seconds)
            status, headers = exchange.response.status, tuple(exchange.response.getheaders())
            if sent.method == "GET" and status == 200 and urlsplit(sent.url).path.endswith(_STREAMED):
                exchange.sock.settimeout(None)
                return Reply(status, headers, stream=_pieces(exchange))
            if status == 200 and (exchange.response.getheader("content-type") or "").startswith(EVENT_STREAM):
                return Reply(status, headers, stream=_pieces(exchange), abort=lambda: _shut_down(exchange.sock))
            if status == 101:
                return Reply(status, headers, tunnel=exchange)
            with exchange as response:
                return Reply(status, headers, _whole(response))
        except NoResponse as error:
            kind = AgentError if error.is_sent else Unsent
            raise kind(f"no response from the server: {error.reason}") from error
        except Unreachable as error:
            raise AgentError(str(error)) from error
        except ValueError:  # its message quotes the header
            raise AgentError("the token, a header or the path has characters that HTTP does not allow") from None


def rejection_of(reply: Reply, method: str, path: str) -> Rejected:
    """Return the error for an unwanted response."""
    errors = json_object(reply.body).get("errors") or ()
    cause = " ".join(("; ".join(map(str, errors)) or http.client.responses.get(reply.status, "")).split())
    return Rejected(f"{method} {path}: {reply.status} {cause}", reply.status, cause)


def _shut_down(sock: socket.socket) -> None:
    with suppress(OSError):
        socket.socket.shutdown(sock, socket.SHUT_RDWR)  # below TLS, whose state belongs to the reading thread


def _whole(response: http.client.HTTPResponse) -> bytes:
    body = response.read(RESPONSE_BYTES_MAX + 1)
    if len(body) > RESPONSE_BYTES_MAX or response.length:
        raise http.client.HTTPException(f"the body is incomplete, or larger than {RESPONSE_BYTES_MAX} bytes")
    return body


def _pieces(exchange: Exchange) -> Generator[bytes, None, None]:
    with closing(exchange.connection), exchange.response as response:
        while piece := response.read1(COPY_BYTES):
            yield piece
        if response.length:
            raise http.client.IncompleteRead(b"")
