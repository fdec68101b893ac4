"""The requests of the agent and the proxy to the server, from any thread, over connections that are reused.

A request is never repeated here, because it may have had its effect. Errors are those of `conclave.client`, with
messages of one line and without credentials.
"""

import http.client
import json
import logging
import re
import ssl
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from conclave import __version__
from conclave.agent.errors import SECONDARY, AgentError
from conclave.client.connection import HttpRequest, Reply, Transport, base_url
from conclave.client.errors import NEEDS_APPROVAL, Missing, NoResponse, Rejected, ServerError
from conclave.client.events import EVENT_STREAM
from conclave.client.origin import check_origin, may_be_stream
from conclave.client.responses import held_request, json_object
from conclave.client.settings import NO_APPROVAL, Settings
from conclave.client.tls import tls_context
from conclave.formats.client_tls import NO_LOGIN_PROTOCOL
from conclave.formats.redaction import redacted

log = logging.getLogger(__name__)

_REDIRECTS: Final = (301, 307, 308)
_STREAMED: Final = ("/sys/monitor", "/sys/storage/raft/snapshot")
"""Responses without a limit on their size."""

type Document = dict[str, Any]


class Request(NamedTuple):
    """An HTTP request; `target` is the path with its query, and header names are in lower case."""

    method: str
    target: str
    headers: dict[str, str]
    body: bytes = b""
    may_be_raw: bool = False  # The response is passed on unread, so it may have a plugin's own format.


class TlsContextCache:
    """The TLS context for the server. It is built on first use and shared: the system's authorities take 2 MB.

    With a `fallback`, requests present the client certificate only to a server that agrees not to log in with it. The
    server agrees by choosing `NO_LOGIN_PROTOCOL` in the handshake. For other servers, `Transport` connects again with the
    fallback's context, which has no client certificate.
    """

    def __init__(self, settings: Settings, fallback: TlsContextCache | None = None) -> None:
        self.settings = settings
        self.fallback = fallback
        self._context: ssl.SSLContext | None = None
        self._ca_content = b""  # what the CA file held when `_context` was built
        self._failure = ""  # the last error of a reload, so that it is logged only once

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection. A changed CA file is reloaded here, because nothing sends a pod SIGHUP."""
        if self._context and self._read_ca() != self._ca_content:
            try:
                self.reload()
            except ServerError as error:
                failure = str(error)
                if failure != self._failure:
                    log.warning("reload failed", extra={"reason": failure})
                self._failure = failure
        return self._context or self.reload()

    def reload(self) -> ssl.SSLContext:
        """Read the files again.

        Raises:
            ServerError: they cannot be used; the old context stays.
        """
        ca_content = self._read_ca()  # first, so that a change in between is noticed later
        context = tls_context(self.settings)
        if self.fallback:
            self.fallback.reload()
            # "http/1.1" is offered too, because some servers reject a client that offers no protocol that they know.
            context.set_alpn_protocols(["http/1.1", NO_LOGIN_PROTOCOL])
        self._context = context
        self._ca_content = ca_content
        self._failure = ""
        return context

    def _read_ca(self) -> bytes:
        with suppress(OSError):
            file = Path(self.settings.ca_cert)
            if self.settings.ca_cert and file.is_file():  # A pipe gives its text only once, and `tls_context` needs it.
                return file.read_bytes()
        return b""


class Upstream:
    """The server.

    Args:
        proxy: the URL of an HTTP proxy in front of it.
        address: replaces that of the settings.
    """

    def __init__(
        self,
        trust: TlsContextCache,
        *,
        keeps_alive: bool = True,
        proxy: str = "",
        address: str = "",
    ) -> None:
        self.trust = trust
        # Headers are sent as Latin-1, so that proxied ones keep their bytes; the server reads UTF-8.
        namespace = trust.settings.namespace.encode().decode("latin-1")
        self.settings = trust.settings._replace(address=address or trust.settings.address, namespace=namespace)
        self._keeps_alive = keeps_alive
        fallback = trust.fallback.context if trust.fallback else None
        self._transport = Transport(self.settings, trust.context, fallback=fallback, proxy=proxy)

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
            Rejected: the response has an error status, or the request needs an approval.
            CommandError: there is no valid response.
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
        # The header `NO_APPROVAL` asks the server to deny a request that needs an approval. OpenBao ignores the header,
        # and holds the request for its approvers, so the denial is raised here.
        if held_request(path, reply.body, wants_wrapping=bool(wrap_seconds)):
            raise Rejected(redacted(f"{method} {path}: {NEEDS_APPROVAL}"), 403, [NEEDS_APPROVAL])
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
            NO_APPROVAL[0].lower(): NO_APPROVAL[1],
            **more,
        }
        return {name: value for name, value in headers.items() if value}

    def send(self, request: Request, timeout_seconds: float = 0) -> Reply:
        """Send a request as it is; a timeout replaces that of the settings.

        A DR secondary's rejection gets the status 503 instead of 400: the request is valid, and will work after a promotion.

        Raises:
            CommandError: there is no response, or only one from an HTTP proxy in front of the server.
        """
        url = base_url(self.settings.address) + request.target
        headers = dict(self.settings.headers) | request.headers
        sent = HttpRequest(request.method, url, headers, request.body or None)
        is_endless = request.method == "GET" and request.target.partition("?")[0].endswith(_STREAMED)

        def is_stream(head: Reply) -> bool:
            has_events = head.header("content-type").startswith(EVENT_STREAM)
            if head.status == http.client.SWITCHING_PROTOCOLS:
                return True
            # `may_be_stream` rules out errors, web pages and whole documents, which must be read and checked.
            return (is_endless or has_events) and may_be_stream(head)

        try:
            reply = self._transport.request(
                sent, _REDIRECTS, is_stream, keeps_alive=self._keeps_alive, timeout_seconds=timeout_seconds
            )
        except ServerError as error:
            text = f"no response from the server: {error.reason}" if isinstance(error, NoResponse) else str(error)
            # The message loses the request's path, because the path of a proxied request may hold a secret.
            error.args = (redacted(re.sub(r'/v1/[^\s"]*', "", text)),)
            raise
        except ValueError:  # its message quotes the header
            raise AgentError("the token, a header or the path has characters that HTTP does not allow") from None
        if request.target.startswith("/v1/"):
            # This raises `Intercepted` for a response that is not the API's, such as the web page of an HTTP proxy.
            check_origin(sent, reply, may_be_raw=request.may_be_raw)
        if reply.stream and is_endless:
            reply.stream.sock.settimeout(None)
        if reply.status == 400 and json_object(reply.body).get("errors") == [SECONDARY]:
            reply = reply._replace(status=503)
        if reply.status == 503:  # A load balancer leaves a sealed node's connections open; a new one reaches another.
            self._transport.close()
        return reply


def rejection_of(reply: Reply, method: str, path: str) -> Rejected:
    """Return the error for an unwanted response."""
    errors = json_object(reply.body).get("errors") or ()
    reasons = "; ".join(map(str, errors)) or http.client.responses.get(reply.status, "")
    cause = " ".join(reasons.split())  # in one line
    text = redacted(f"{method} {path}: {reply.status} {cause}")
    messages = [redacted(cause)]
    if reply.status == 404:
        return Missing(text, body=reply.body, messages=messages)
    return Rejected(text, reply.status, messages)
