"""The HTTP client of the command line, with Vault's texts for errors.

Rules: The token is only sent in X-Vault-Token, and never unencrypted to another host. At most one redirect is followed, and
never from https to http. Requests are only retried if BAO_MAX_RETRIES allows it, and only after answers that mean that
nothing was done (412 and 5xx except 501). A request may be shown instead of sent.
Not supported: proxies, compression, reuse of connections; most commands make one to three requests.
Source: Vault's pages "HTTP API" and "Commands (CLI)"; its environment variables.
"""

import http.client
import re
import socket
import ssl
import time
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import IO, Any, Final, NamedTuple
from urllib.parse import SplitResult, quote, unquote, urlencode, urljoin, urlsplit

from conclave.client.dry_run import curl_command, policy_for
from conclave.client.errors import CommandError, OutputOnly, Rejected, ServerError, Unreachable
from conclave.client.responses import Secret, secret_of
from conclave.client.tls import tls_context
from conclave.formats.documents import compact_json, parse_json

TIMEOUT_SECONDS: Final = 60.0
"""Time limit of one request, unless BAO_CLIENT_TIMEOUT sets another."""
RETRY_WAIT_SECONDS: Final = 1.0
RESPONSE_BYTES_MAX: Final = 64 << 20
"""The largest answer that is read into memory: twice the largest request."""
COPY_BYTES: Final = 1 << 16
_REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
_PATH_SAFE: Final = "/-._~!$&'()*+,;=:@"
_UNPRINTABLE: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]")
_HEADER_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_PASSWORD: Final = re.compile(r"^(\w+://[^/@:]*):[^/@]*@")
"""A password in an address; it is neither sent nor shown."""
_NOT_IN_HOST: Final = re.compile(r"[\x00-\x20\x7f]")
_LABEL_CHARACTERS_MAX: Final = 63
"""Limit for each label of a host name."""


class Settings(NamedTuple):
    """The client's settings for every request.

    Attributes:
        address: http://host:port, https://host:port or unix:///path/to/socket.
        namespace: with a trailing slash, or "".
        wrap_ttl: a duration in Go's form, or "".
        headers: additional headers, sent unchanged.
        retries_max: number of repetitions after a response that allows them.
        timeout_seconds: for each step of a request; None for no limit.
        show: "curl" or "policy" to raise `OutputOnly` instead of sending; "" to send.
    """

    address: str = "https://127.0.0.1:8200"
    token: str = ""
    namespace: str = ""
    wrap_ttl: str = ""
    mfa: tuple[str, ...] = ()
    unlock_key: str = ""
    headers: tuple[tuple[str, str], ...] = ()
    ca_cert: str = ""
    ca_cert_text: str = ""
    ca_path: str = ""
    client_cert: str = ""
    client_key: str = ""
    tls_server_name: str = ""
    is_tls_checked: bool = True
    are_redirects_followed: bool = True
    retries_max: int = 0
    timeout_seconds: float | None = TIMEOUT_SECONDS
    show: str = ""


class HttpReply(NamedTuple):
    """A response: status, body, and the request."""

    status: int
    body: bytes
    method: str
    url: str

    def json(self) -> dict[str, Any]:
        """Return the body as an object; an empty body becomes an empty object.

        Raises:
            ServerError: it is not a JSON object.
        """
        if not self.body.strip():
            return {}
        try:
            value = parse_json(self.body)
        except ValueError as error:
            raise ServerError(f"failed to read the response of {self.url}: {error}") from error
        if not isinstance(value, dict):
            raise ServerError(f"failed to read the response of {self.url}: it is not a JSON object")
        return value


class _Request(NamedTuple):
    method: str
    url: str
    headers: dict[str, str]
    body: bytes | IO[bytes] | None


class Client:
    """Sends requests to one server."""

    def __init__(self, settings: Settings, *, pause: Callable[[float], None] = time.sleep) -> None:
        self.settings = settings
        self._pause = pause

    def replaced(self, **changes: Any) -> "Client":
        """Return a client with some settings changed, such as `token`, `wrap_ttl` or `show`."""
        return Client(self.settings._replace(**changes), pause=self._pause)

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
        """Merge data into the existing."""
        return self._secret("PATCH", path, body=data, is_read=False)

    def delete(self, path: str, params: Mapping[str, str | list[str]] | None = None) -> Secret | None:
        """Delete a path; None if the response is empty."""
        return self._secret("DELETE", path, params=params, is_read=False)

    def unwrap(self, body: Any = None) -> Secret | None:
        """Return the wrapped response of a wrapping token; None if that answer was a 404."""
        return self._secret("PUT", "sys/wrapping/unwrap", body=body)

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
    ) -> Secret | None:
        try:
            response = self.request(method, path, params=params, body=body)
        except Missing as error:
            if not is_read:
                raise
            content = _object_or_nothing(error.body)
            return secret_of(content) if content.get("data") or content.get("warnings") else None
        content = response.json()
        return secret_of(content) if content else None

    # --- one request ---

    def request(
        self, method: str, path: str, *, params: Mapping[str, Any] | None = None, body: Any = None
    ) -> HttpReply:
        """Send one request, with a JSON body or none.

        Raises:
            Missing: status 404.
            Rejected: any other error status.
            Unreachable: there was no response.
            OutputOnly: the request must be shown, not sent.
        """
        data = None if body is None else compact_json(body).encode()
        sent = self._build(method, path, params, data)
        self._show(sent, path)
        response = self._send_patiently(sent)
        if response.status >= http.client.BAD_REQUEST:
            raise rejection(response, self.settings.namespace)
        return response

    def download(self, path: str, target: IO[bytes]) -> None:
        """Copy the body of a GET into a file, piece by piece."""
        sent = self._build("GET", path, None, None)
        self._reject_to_show()
        with self._open(sent) as response:
            if response.status >= http.client.BAD_REQUEST:
                answer = HttpReply(response.status, response.read(RESPONSE_BYTES_MAX), "GET", sent.url)
                raise rejection(answer, self.settings.namespace)
            while piece := response.read(COPY_BYTES):
                try:
                    target.write(piece)
                except OSError as error:
                    raise CommandError(f"failed to write the snapshot: {error.strerror}") from error

    def feed(self, path: str, params: Mapping[str, Any]) -> "Feed":
        """Start to read a response that continues until one side ends it.

        Raises:
            Rejected, Unreachable: see their classes.
        """
        sent = self._build("GET", path, params, None)
        self._reject_to_show()
        connection = self._connect(sent)
        try:
            connection.request(sent.method, _target(sent.url), headers=_encoded(sent.headers))
            line = connection.sock  # after the head of the response, only the response holds it
            response = connection.getresponse()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise Unreachable(f'Get "{sent.url}": {reason(error, self._place(sent))}') from error
        if response.status >= http.client.BAD_REQUEST:
            raise rejection(HttpReply(response.status, response.read(RESPONSE_BYTES_MAX), "GET", sent.url), "")
        return Feed(response, line)

    def upload(self, path: str, source: IO[bytes], length_bytes: int) -> None:
        """Send a file as the body of a POST, piece by piece."""
        sent = self._build("POST", path, None, source)
        sent.headers["Content-Length"] = str(length_bytes)
        self._reject_to_show()
        response = self._send(sent)
        if response.status >= http.client.BAD_REQUEST:
            raise rejection(response, self.settings.namespace)

    def _build(
        self, method: str, path: str, params: Mapping[str, Any] | None, body: bytes | IO[bytes] | None
    ) -> _Request:
        settings = self.settings
        address = _PASSWORD.sub(r"\1:***@", settings.address.rstrip("/"))
        base = "http://localhost" if address.startswith("unix://") else address
        url = f"{base}/v1/{quote(path.lstrip('/'), safe=_PATH_SAFE)}"
        if params:
            url += "?" + urlencode({name: params[name] for name in sorted(params)}, doseq=True)
        own = {
            "X-Vault-Request": "true",
            "X-Vault-Token": settings.token,
            "X-Vault-Namespace": settings.namespace,
            "X-Vault-Wrap-Ttl": settings.wrap_ttl or _own_wrap_ttl(method, path),
            "X-Vault-Api-Lock-Unlock-Key": settings.unlock_key,
            "X-Vault-Mfa": ",".join(settings.mfa),
        }
        headers = {name: value for name, value in own.items() if value}
        if method == "PATCH":
            headers["Content-Type"] = "application/merge-patch+json"
        headers.update(settings.headers)
        for name, value in headers.items():
            _check_header(name, value)
        return _Request(method, url, headers, body)

    def _show(self, sent: _Request, path: str) -> None:
        if self.settings.show == "curl":
            raise OutputOnly(curl_command(sent.method, sent.url, sent.headers, sent.body))
        if self.settings.show == "policy":
            raise OutputOnly(policy_for(sent.method, path, sent.url))

    def _reject_to_show(self) -> None:
        if self.settings.show:
            raise ServerError("a request with a snapshot cannot be shown as a command or a policy")

    def _send_patiently(self, sent: _Request) -> HttpReply:
        for attempt in range(self.settings.retries_max + 1):
            response = self._send(sent)
            is_temporary = response.status == http.client.PRECONDITION_FAILED or (
                response.status >= http.client.INTERNAL_SERVER_ERROR and response.status != http.client.NOT_IMPLEMENTED
            )
            if not is_temporary or attempt == self.settings.retries_max:
                break
            self._pause(RETRY_WAIT_SECONDS * (1 + attempt / 2))
        return response

    def _send(self, sent: _Request) -> HttpReply:
        with self._open(sent) as response:
            body = response.read(RESPONSE_BYTES_MAX + 1)
            if len(body) > RESPONSE_BYTES_MAX:
                raise ServerError(f"the response of {sent.url} is larger than {RESPONSE_BYTES_MAX} bytes")
            return HttpReply(response.status, body, sent.method, sent.url)

    @contextmanager
    def _open(self, sent: _Request) -> Iterator[http.client.HTTPResponse]:
        """Yield the response, after at most one redirect; translate errors, even those while it is read."""
        connection = self._connect(sent)
        try:
            response = self._exchange(connection, sent)
            target = response.getheader("Location")
            if target and response.status in _REDIRECTS and self.settings.are_redirects_followed:
                connection.close()
                sent = redirected(sent, target)
                connection = self._connect(sent)
                response = self._exchange(connection, sent)
            yield response
        except (OSError, http.client.HTTPException) as error:
            raise Unreachable(f'{sent.method.capitalize()} "{sent.url}": {reason(error, self._place(sent))}') from error
        finally:
            connection.close()

    def _place(self, sent: _Request) -> str:
        """Return the URL of the attempted connection."""
        return self.settings.address if self.settings.address.startswith("unix://") else sent.url

    def _exchange(self, connection: http.client.HTTPConnection, sent: _Request) -> http.client.HTTPResponse:
        if sent.body is not None and not isinstance(sent.body, bytes):
            sent.body.seek(0)
        connection.request(sent.method, _target(sent.url), body=sent.body, headers=_encoded(sent.headers))
        return connection.getresponse()

    def _connect(self, sent: _Request) -> http.client.HTTPConnection:
        return connection_to(sent.method, sent.url, self.settings, lambda: tls_context(self.settings))


def connection_to(
    method: str, url: str, settings: Settings, context: Callable[[], ssl.SSLContext], proxy: str = ""
) -> http.client.HTTPConnection:
    """Return a connection that opens with its first request; HTTPS goes through the HTTP proxy at `proxy`, if given.

    Raises:
        Unreachable: the URL is invalid.
    """
    if settings.address.startswith("unix://"):
        return _UnixConnection(settings.address.removeprefix("unix://"), settings.timeout_seconds)
    parts = _parts(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise Unreachable(f'{method.capitalize()} "{url}": unsupported protocol scheme "{parts.scheme}"')
    if parts.scheme == "http":
        return http.client.HTTPConnection(parts.hostname, parts.port, timeout=settings.timeout_seconds)
    name = settings.tls_server_name or parts.hostname
    if not proxy:
        return _TlsConnection(parts.hostname, parts.port, name, settings.timeout_seconds, context())
    via = _parts(proxy)
    connection = _TlsConnection(via.hostname or "", via.port or 80, name, settings.timeout_seconds, context())
    login = b64encode(unquote(f"{via.username}:{via.password or ''}").encode()).decode()
    headers = {"Proxy-Authorization": f"Basic {login}"} if via.username else {}
    connection.set_tunnel(parts.hostname, parts.port or 443, headers)
    return connection


class Feed:
    """A response that is read while it arrives, until `close`, which any thread may call."""

    def __init__(self, response: http.client.HTTPResponse, line: socket.socket) -> None:
        self._response = response
        self._line = line

    def __iter__(self) -> Iterator[bytes]:
        """Yield the received pieces until either side ends."""
        try:
            while piece := self._response.read1(COPY_BYTES):
                yield piece
        except (OSError, ValueError, http.client.HTTPException):
            return  # closed by this side, or the server is gone: there will be no more

    def close(self) -> None:
        """End it, and wake the reading thread."""
        with suppress(OSError):
            self._line.shutdown(socket.SHUT_RDWR)


class Missing(Rejected):
    """Status 404; the body may contain more, such as the metadata of a deleted version."""

    def __init__(self, text: str, *, body: bytes, messages: list[str]) -> None:
        super().__init__(text, status=404, messages=messages)
        self.body = body


class _UnixConnection(http.client.HTTPConnection):
    """HTTP over a local socket."""

    def __init__(self, path: str, timeout_seconds: float | None) -> None:
        super().__init__("localhost", timeout=timeout_seconds)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


class _TlsConnection(http.client.HTTPSConnection):
    """HTTP over TLS, to a server whose certificate may have another name than its address."""

    def __init__(
        self, host: str, port: int | None, name: str, timeout_seconds: float | None, context: ssl.SSLContext
    ) -> None:
        super().__init__(host, port, timeout=timeout_seconds, context=context)
        self._tls = context
        self._name = name

    def connect(self) -> None:
        http.client.HTTPConnection.connect(self)
        self.sock = self._tls.wrap_socket(self.sock, server_hostname=self._name)


def _parts(url: str) -> SplitResult:
    """Parse the server's URL.

    Raises:
        Unreachable: it is invalid.
    """
    fault = "its host is invalid"
    try:
        parts = urlsplit(url)
        _check_host(parts.hostname or "")
        fault = "its port is not a number up to 65535"
        _ = parts.port  # parsed only on access
    except ValueError:  # the error's text may contain a token, if a file without proper line ends was read
        raise Unreachable(f"the address of the server is not a URL like https://127.0.0.1:8200: {fault}") from None
    return parts


def _check_host(name: str) -> None:
    if _NOT_IN_HOST.search(name):
        raise ValueError("host names cannot contain spaces")
    if not name.isascii() or len(name) > _LABEL_CHARACTERS_MAX:
        name.encode("idna")


def _encoded(headers: Mapping[str, str]) -> dict[str, bytes]:
    return {name: value.encode() for name, value in headers.items()}


def _check_header(name: str, value: str) -> None:
    """Check that a header can be sent.

    Raises:
        ServerError: it cannot; the message does not contain its value, which may be secret.
    """
    if not _HEADER_NAME.fullmatch(name):
        raise ServerError(f"{name!r} is not a valid header name")
    if not _is_printable(value):
        what = "the token" if name == "X-Vault-Token" else f"the header {name!r}"
        raise ServerError(f"{what} contains unprintable characters, such as a line end, and cannot be sent")


def _is_printable(text: str) -> bool:
    return not _UNPRINTABLE.search(text)


def _target(url: str) -> str:
    parts = urlsplit(url)
    return parts.path + ("?" + parts.query if parts.query else "")


def _own_wrap_ttl(method: str, path: str) -> str:
    """These two requests exist only for wrapping, so they always have a lifetime."""
    return "5m" if method != "GET" and path.strip("/") in ("sys/wrapping/wrap", "sys/wrapping/rewrap") else ""


def redirected(sent: _Request, target: str) -> _Request:
    """Return the same request for the target of a redirect.

    Raises:
        Unreachable: the target does not use TLS, although the request does.
    """
    url = urljoin(sent.url, target)
    if urlsplit(sent.url).scheme == "https" and urlsplit(url).scheme != "https":
        raise Unreachable(f'{sent.method.capitalize()} "{sent.url}": redirect would cause protocol downgrade')
    return sent._replace(url=url)


def reason(error: OSError | http.client.HTTPException, url: str) -> str:
    """Describe a missing answer in the words of Go's client, which scripts look for."""
    parts = urlsplit(url)
    host = f"tcp {parts.hostname}:{parts.port or (443 if parts.scheme == 'https' else 80)}"
    place = f"unix {parts.path}" if parts.scheme == "unix" else host
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"tls: failed to verify certificate: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        is_plain = "WRONG_VERSION_NUMBER" in str(error) or "RECORD_LAYER_FAILURE" in str(error)
        return "http: server gave HTTP response to HTTPS client" if is_plain else f"remote error: tls: {error.reason}"
    if isinstance(error, socket.gaierror):
        return f"dial tcp: lookup {parts.hostname}: no such host"
    if isinstance(error, TimeoutError):
        return "context deadline exceeded"
    if isinstance(error, ConnectionRefusedError):
        return f"dial {place}: connect: connection refused"
    if isinstance(error, ConnectionResetError | http.client.RemoteDisconnected | BrokenPipeError):
        return "EOF"
    if isinstance(error, OSError) and error.strerror:
        return f"dial {place}: connect: {error.strerror.lower()}"
    return f"malformed HTTP response: {error}"


def rejection(response: HttpReply, namespace: str) -> Rejected:
    """Convert an error answer into an exception."""
    content = _object_or_nothing(response.body)
    is_envelope = "request_id" in content  # of a response without errors, such as that of a deleted version
    messages = content.get("errors", (content.get("warnings") or []) if is_envelope else None)
    is_listed = isinstance(messages, list) and bool(messages)
    texts = [str(message) for message in messages] if isinstance(messages, list) else []
    where = f"Namespace: {namespace}\n" if namespace else ""
    head = f"Error making API request.\n\n{where}URL: {response.method} {response.url}\nCode: {response.status}. "
    raw = "" if isinstance(messages, list) else response.body.decode(errors="replace")
    text = head + ("Errors:\n\n" + "\n".join(f"* {t}" for t in texts) if is_listed else "Raw Message:\n\n" + raw)
    if response.status == http.client.NOT_FOUND:
        return Missing(text, body=response.body, messages=texts)
    return Rejected(text, status=response.status, messages=texts)


def _object_or_nothing(body: bytes) -> dict[str, Any]:
    try:
        value = parse_json(body)
    except ValueError:
        return {}
    return value if isinstance(value, dict) else {}
