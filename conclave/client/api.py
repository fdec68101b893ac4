"""Vault's operations (read, list, write, patch, delete, unwrap), as the command line sends them.

Rules: The token is only sent in X-Vault-Token, and never unencrypted to another host. At most one redirect is followed, and
never from https to http. Requests are only retried if BAO_MAX_RETRIES allows it, and only after responses that mean that
nothing was done (412 and 5xx except 501). With `Settings.show`, a request is not sent, but raised as `OutputOnly`, with the
matching curl command or policy.
Not supported: compression. Connections are reused only on request; most commands make one to three requests.
Source: Vault's pages "HTTP API" and "Commands (CLI)"; its environment variables.
"""

import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import IO, Any, Final
from urllib.parse import quote, urlencode

from conclave.client.connection import COPY_BYTES, Exchange, HttpRequest, Reply, Transport, base_url
from conclave.client.errors import (
    NEEDS_APPROVAL,
    Attempt,
    CommandError,
    Held,
    Missing,
    OutputOnly,
    Rejected,
    ServerError,
    Unreachable,
)
from conclave.client.http_proxy import proxy_for
from conclave.client.origin import check_origin, may_be_stream
from conclave.client.responses import HttpReply, Secret, held_request, json_object, rejection, secret_of
from conclave.client.settings import APPROVAL_REASON, NO_APPROVAL, Settings
from conclave.formats.documents.json_text import compact_json
from conclave.formats.text import printable
lazy from conclave.client.dry_run import curl_command, policy_for
lazy from conclave.client.tls import tls_context

RETRY_WAIT_SECONDS: Final = 1.0
_REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
_PATH_SAFE: Final = "/-._~!$&'()*+,;=:@"
_UNPRINTABLE: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]")
_HEADER_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")


class Client:
    """Sends requests to one server. With `keeps_alive`, it reuses its connections until `close`.

    A policy can require an *approval* of a request by other people. The server then *holds* the request: it stores it for
    them. `wait` gets such a request, and returns its final response. Without `wait`, the client raises `Held`.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        pause: Callable[[float], None] = time.sleep,
        keeps_alive: bool = False,
        wait: Callable[[Settings, Held], HttpReply] | None = None,
    ) -> None:
        self.settings = settings
        self._keeps_alive = keeps_alive
        self._pause = pause
        self._wait = wait
        proxy = proxy_for(settings.address, dict(settings.proxy_variables))
        self._transport = Transport(settings, lambda: tls_context(settings), proxy=proxy, header_encoding="utf-8")

    def replaced(self, **changes: Any) -> Client:
        """Return a client with some settings changed, such as `token`, `wrap_ttl` or `show`."""
        return Client(self.settings._replace(**changes), pause=self._pause, wait=self._wait)

    def without_approvals(self) -> Client:
        """Return a client whose requests are denied if they need an approval, instead of being stored for the approvers.

        It is meant for probes, and for many or repeated requests.
        """
        return self.replaced(headers=(*self.settings.headers, NO_APPROVAL))

    def needing_results(self) -> Client:
        """Return a client for reads whose results a command needs. Without `wait`, these are denied instead of held."""
        return self if self._wait else self.without_approvals()

    def close(self) -> None:
        """Close the idle connections."""
        self._transport.close()

    # --- Vault's operations ---

    def read(self, path: str, params: Mapping[str, str | list[str]] | None = None) -> Secret | None:
        """Read a path; None if it does not exist.

        Raises:
            Rejected, Unreachable: see their classes; the same holds for all methods here.
        """
        return self._secret("GET", path, params=params)

    def list_names(self, path: str, params: Mapping[str, str] | None = None, *, verb: str = "list") -> Secret | None:
        """List a path (recursively with the verb "scan"); None if it has no names."""
        return self._secret("GET", path, params={verb: "true", **(params or {})})

    def write(self, path: str, data: Any = None, *, method: str = "PUT") -> Secret | None:
        """Write; None if the response is empty."""
        return self._secret(method, path, body=data, is_read=False)

    def patch(self, path: str, data: Any) -> Secret | None:
        """Merge data into the existing data at a path."""
        return self._secret("PATCH", path, body=data, is_read=False)

    def delete(self, path: str, params: Mapping[str, str | list[str]] | None = None) -> Secret | None:
        """Delete a path; None if the response is empty."""
        return self._secret("DELETE", path, params=params, is_read=False)

    def unwrap(self, body: Any = None) -> Secret | None:
        """Return the wrapped response of a wrapping token; None if that response was a 404."""
        # None stands for the 404, so a response without content becomes an empty `Secret`.
        return self._secret("PUT", "sys/wrapping/unwrap", body=body, empty=Secret())

    def fetch(
        self, method: str, path: str, body: Any = None, params: Mapping[str, Any] | None = None
    ) -> dict[str, Any]:
        """Send a request to a `sys/` path and return the JSON object of its response."""
        return self.request(method, path, params=params, body=body).json()

    def _secret(
        self,
        method: str,
        path: str,
        *,
        params: Mapping[str, Any] | None = None,
        body: Any = None,
        is_read: bool = True,
        empty: Secret | None = None,
    ) -> Secret | None:
        """Send a request, and return its response as a `Secret`, or `empty` if the response has no content.

        With `is_read`, a 404 is no error: the result is None, unless the 404 carries data or warnings.
        """
        try:
            response = self.request(method, path, params=params, body=body)
        except Missing as error:
            if not is_read:
                raise
            content = json_object(error.body)
            return secret_of(content) if content.get("data") or content.get("warnings") else None
        content = response.json()
        return secret_of(content) if content else empty

    # --- one request ---

    def request(
        self, method: str, path: str, *, params: Mapping[str, Any] | None = None, body: Any = None, raw: bool = False
    ) -> HttpReply:
        """Send one request, with a JSON body or none; bytes are sent as they are. `raw` accepts a plugin's own format.

        Raises:
            Missing: status 404.
            Rejected: any other error status, or a proxy's response.
            Unreachable: there was no response, or a redirect that is not followed.
            Held: the request needs an approval, and the client does not wait.
            OutputOnly: the request must be shown, not sent.
        """
        data = body if body is None or isinstance(body, bytes) else compact_json(body).encode()
        sent = self._build(method, path, params, data)
        self._raise_if_only_shown(sent, path)
        with self._attempting(sent, path):
            reply = self._retried(sent, raw=raw)
        # A held request gets a successful response with a wrapping token. `held` is None for any other response.
        held = held_request(path, reply.body, wants_wrapping=bool(self.settings.wrap_ttl))
        if held is None:
            return reply
        if NO_APPROVAL in self.settings.headers:  # OpenBao ignores this header, and holds the request anyway.
            raise Rejected(f"permission denied: {NEEDS_APPROVAL}", 403, [NEEDS_APPROVAL])
        if self._wait is None:
            raise held
        return self._wait(self.settings, held)

    @contextmanager
    def _attempting(self, sent: HttpRequest, path: str) -> Iterator[None]:
        """Note in a `ServerError` which request has failed, and let the error pass."""
        try:
            yield
        except ServerError as error:
            error.attempt = Attempt(self.settings, sent.method, path.strip("/"), sent.url)
            raise

    def _retried(self, sent: HttpRequest, *, raw: bool) -> HttpReply:
        for attempt in range(self.settings.retries_max):
            try:
                return self._checked(sent, self._send(sent), raw=raw)
            except Rejected as error:
                may_retry = error.status == 412 or (error.status >= 500 and error.status != 501)
                if not may_retry:
                    raise
            self._pause(RETRY_WAIT_SECONDS * (1 + attempt / 2))
        return self._checked(sent, self._send(sent), raw=raw)

    def download(self, path: str, target: IO[bytes], params: Mapping[str, Any] | None = None) -> list[str]:
        """Copy the body of a GET into a file, piece by piece. Return its warnings."""
        self._reject_dry_run()
        with (stream := self.feed(path, params)) as response:
            while piece := response.read(COPY_BYTES):
                try:
                    target.write(piece)
                except OSError as error:
                    raise CommandError(f"failed to write the snapshot: {error.strerror}") from error
        return warnings_of(stream)

    def feed(self, path: str, params: Mapping[str, Any] | None) -> Exchange:
        """Send a GET whose response is read while it arrives."""
        sent = self._build("GET", path, params, None)
        self._raise_if_only_shown(sent, path)
        # `NO_APPROVAL` is a header's name and value. With it, the server denies a request instead of holding it.
        sent.headers.update([NO_APPROVAL])
        with self._attempting(sent, path):
            reply = self._transport.request(sent, _REDIRECTS, may_be_stream)
            if reply.stream is None:
                # The response comes from a proxy, for which `check_origin` raises, or it is an error of the server.
                check_origin(sent, reply)
                raise rejection(HttpReply(reply.status, reply.body, "GET", sent.url), self.settings.namespace)
        return reply.stream

    def upload(
        self, path: str, source: IO[bytes], length_bytes: int, params: Mapping[str, Any] | None = None
    ) -> HttpReply:
        """Send a file as the body of a POST, piece by piece."""
        sent = self._build("POST", path, params, source)
        sent.headers.update([NO_APPROVAL, ("Content-Length", str(length_bytes))])
        self._reject_dry_run()
        with self._attempting(sent, path):
            return self._checked(sent, self._send(sent))

    def stream(self, path: str, pieces: Iterable[bytes], params: Mapping[str, Any] | None = None) -> HttpReply:
        """Send pieces as the body of a POST, and wait as long as the server works. Nothing is sent twice.

        Raises:
            ServerError: the server redirects the request.
        """
        sent = self._build("POST", path, params, None)
        sent.headers.update([NO_APPROVAL])
        self._reject_dry_run()
        return self._checked(sent, self._transport.stream(sent, pieces).reply())

    def _build(
        self, method: str, path: str, params: Mapping[str, Any] | None, body: bytes | IO[bytes] | None
    ) -> HttpRequest:
        settings = self.settings
        base = base_url(settings.shown_address)
        url = f"{base}/v1/{quote(path.lstrip('/'), safe=_PATH_SAFE)}"
        if params:
            url += "?" + urlencode({name: params[name] for name in sorted(params)}, doseq=True)
        vault_headers = {
            "X-Vault-Request": "true",
            "X-Vault-Token": settings.token,
            "X-Vault-Namespace": settings.namespace,
            "X-Vault-Wrap-Ttl": settings.wrap_ttl or _own_wrap_ttl(method, path),
            "X-Vault-Api-Lock-Unlock-Key": settings.unlock_key,
            "X-Vault-Mfa": ",".join(settings.mfa),
            APPROVAL_REASON: quote(settings.approval_reason),
        }
        headers = {name: value for name, value in vault_headers.items() if value}
        if method == "PATCH":
            headers["Content-Type"] = "application/merge-patch+json"
        headers.update(settings.headers)
        for name, value in headers.items():
            _check_header(name, value)
        return HttpRequest(method, url, headers, body)

    def _raise_if_only_shown(self, sent: HttpRequest, path: str) -> None:
        if self.settings.show == "curl":
            raise OutputOnly(curl_command(sent.method, sent.url, sent.headers, sent.body, self.settings))
        if self.settings.show == "policy":
            raise OutputOnly(policy_for(sent.method, path, sent.url))

    def _reject_dry_run(self) -> None:
        # A *dry run* is a client with `show`. The transfer of a snapshot then fails, where other requests raise `OutputOnly`.
        if self.settings.show:
            raise ServerError("a request with a snapshot cannot be shown as a command or a policy")

    def _send(self, sent: HttpRequest) -> Reply:
        return self._transport.request(sent, _REDIRECTS, is_stream=lambda _: False, keeps_alive=self._keeps_alive)

    def _checked(self, sent: HttpRequest, reply: Reply, *, raw: bool = False) -> HttpReply:
        """Return a successful response of the server. Raise for a redirect, an error status, or a proxy's response."""
        # The transport follows one redirect. So this is a second one, as during a change of leader, or a forbidden one.
        if 300 <= reply.status < 400:
            target = printable(re.split(r"/v1/|\?", reply.header("location"))[0]) or "another path"
            raise Unreachable(
                f"the request was not executed: the server redirects to {target}; try again, or use the active node's address"
            )
        # `check_origin` raises if a proxy has sent the response. A 5xx is not checked: it is an outage whoever sends it, and
        # scripts know Vault's message for it.
        if reply.status < 500:
            check_origin(sent, reply, may_be_raw=raw)
        # A response without a body, such as a 204, has its warnings in a header. Callers get them as a body.
        warnings = "" if reply.body else reply.header("x-conclave-warnings")
        body = b'{"warnings":%b}' % warnings.encode() if warnings else reply.body
        response = HttpReply(reply.status, body, sent.method, sent.url)
        if reply.status >= 400:
            raise rejection(response, self.settings.namespace)
        return response


def warnings_of(stream: Exchange) -> list[str]:
    """Return the warnings of a streamed response, which has them in a header, as a JSON list."""
    header = stream.response.getheader("X-Conclave-Warnings", "")
    found = json_object(b'{"warnings":%b}' % header.encode()).get("warnings")
    return [str(each) for each in found] if isinstance(found, list) else []


def _check_header(name: str, value: str) -> None:
    """Check that a header can be sent.

    Raises:
        ServerError: it cannot; the message does not contain its value, which may be secret.
    """
    if not _HEADER_NAME.fullmatch(name):
        raise ServerError(f"{name!r} is not a valid header name")
    if _UNPRINTABLE.search(value):
        what = "the token" if name == "X-Vault-Token" else f"the header {name!r}"
        raise ServerError(f"{what} contains unprintable characters, such as a line end, and cannot be sent")


def _own_wrap_ttl(method: str, path: str) -> str:
    """Return the default wrapping lifetime. Only `wrap` and `rewrap` have one, because they exist only for wrapping."""
    return "5m" if method != "GET" and path.strip("/") in ("sys/wrapping/wrap", "sys/wrapping/rewrap") else ""
