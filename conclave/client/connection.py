"""Connects to a server and sends single requests: over TCP, TLS, a Unix socket, or an HTTP proxy.

Nothing here repeats a request; callers decide that, and which redirects to follow.

`Transport` sends a request. That gives an `Exchange`, which has the *head* of the response, its status and headers, and owns
the connection until the body is read. `Exchange.reply` turns it into a `Reply`.
"""

import http.client
import re
import select
import socket
import ssl
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import closing, suppress
from typing import IO, Final, NamedTuple
from urllib.parse import SplitResult, unquote, urljoin, urlsplit
lazy from base64 import b64encode

from conclave.client.errors import NoResponse, ServerError, Unreachable
from conclave.client.settings import Settings
from conclave.formats.text import printable
lazy from conclave.formats.client_tls import NO_LOGIN_PROTOCOL

RESPONSE_BYTES_MAX: Final = 64 << 20
"""The largest response that is read into memory: twice the largest request."""
COPY_BYTES: Final = 1 << 16
KEEPALIVE_SECONDS: Final = 15
"""The pause between TCP's probes of a server that works without a time limit."""
REFUSAL_SECONDS_MAX: Final = 2.0
"""How long to look for the response of a server that has stopped reading a body."""
IDLE_CONNECTIONS_MAX: Final = 8
IDLE_SECONDS_MAX: Final = 30.0
"""Older connections are not reused: load balancers drop idle ones without notice."""
_ALERTS: Final = {
    "certificate expired": "expired certificate",
    "protocol version": "protocol version not supported",
    "unknown ca": "unknown certificate authority",
}
"""Go's names of TLS alerts, by OpenSSL's names, where the two differ; see `_reason`."""
_NOT_IN_HOST: Final = re.compile(r"[\x00-\x20\x7f]")
_LABEL_CHARACTERS_MAX: Final = 63
"""Limit for each label of a host name."""


class HttpRequest(NamedTuple):
    """A request; a file as its body is sent from the start."""

    method: str
    url: str
    headers: dict[str, str]
    body: bytes | IO[bytes] | None


class Reply(NamedTuple):
    """A response, with its whole body or an open stream. The receiver must read or close the stream."""

    status: int
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes = b""
    stream: Exchange | None = None

    def header(self, wanted: str) -> str:
        """Return the value of a header whose name is given in lower case; "" if there is none."""
        return next((value for name, value in self.headers if name.lower() == wanted), "")


class Transport:
    """Sends requests, from any thread.

    Args:
        settings: the address (if it is a Unix socket), the TLS server name and the timeout are used.
        context: returns the TLS context for a new connection.
        fallback: for a client certificate that must pass the listener, but must not serve for a login. A server promises
            that by choosing `NO_LOGIN_PROTOCOL` in the TLS handshake. If it does not, the connection is opened again with
            the context that this function returns.
        proxy: the URL of an HTTP proxy for HTTPS.
        header_encoding: the encoding of header values.
    """

    def __init__(
        self,
        settings: Settings,
        context: Callable[[], ssl.SSLContext],
        *,
        fallback: Callable[[], ssl.SSLContext] | None = None,
        proxy: str = "",
        header_encoding: str = "latin-1",
    ) -> None:
        self._settings = settings
        self._context = context
        self._fallback = fallback
        self._proxy = proxy
        self._header_encoding = header_encoding
        self._unix_url = settings.address if settings.address.startswith("unix://") else ""
        self._pool = _Pool()

    def request(
        self,
        sent: HttpRequest,
        redirects: Collection[int],
        is_stream: Callable[[Reply], bool],
        *,
        keeps_alive: bool = False,
        timeout_seconds: float = 0,
    ) -> Reply:
        """Send a request like `send`, and follow one redirect with a status in `redirects`, never from https to http.

        The body is read, unless `is_stream` accepts the head of the response.
        """

        def is_followed(head: Reply) -> bool:
            return head.status in redirects and self._settings.are_redirects_followed and bool(head.header("location"))

        def leaves_body_unread(head: Reply) -> bool:
            if is_followed(head):
                return not keeps_alive  # The body of a redirect is only read to reuse the connection.
            return is_stream(head)

        exchange = self.send(sent, keeps_alive=keeps_alive, timeout_seconds=timeout_seconds)
        reply = exchange.reply(leaves_body_unread)
        if not is_followed(reply):
            return reply
        if reply.stream:
            reply.stream.close()
        again = redirected(sent, reply.header("location"))
        name = self._settings.server  # The token of a named server (`named_servers.py`) must go to no other address.
        if name and not again.url.startswith(base_url(self._settings.address) + "/"):
            target = printable(again.url.partition("/v1/")[0])
            raise Unreachable(
                f'the server "{name}" redirects to {target}, but its token goes only to its own address; '
                "give that node a name, and log in there"
            )
        return self.send(again, timeout_seconds=timeout_seconds).reply(is_stream)

    def send(self, request: HttpRequest, *, keeps_alive: bool = False, timeout_seconds: float = 0) -> Exchange:
        """Send a request, and wait for the head of its response.

        Args:
            keeps_alive: whether to reuse connections. The caller must then read the whole body, and all URLs must have
                the same host.
            timeout_seconds: for each step of this request; 0 for that of the settings.

        Raises:
            NoResponse: connecting or sending failed.
            Unreachable: the URL is invalid.
            ValueError: HTTP does not allow a header. The message quotes it, so it must not be shown.
        """
        pool = self._pool if keeps_alive else None
        idle_connection = pool.take() if pool else None
        connection = idle_connection or self._connect(request)
        exchange = Exchange(request, self._unix_url or request.url, connection, pool)
        is_sent = False
        try:
            _set_timeout(connection, timeout_seconds or self._settings.timeout_seconds)
            if request.body is not None and not isinstance(request.body, bytes):
                request.body.seek(0)
            self._request(connection, request, request.body)
            is_sent = True
            # Keep the socket now: `getresponse` clears `connection.sock` if the server will close the connection.
            exchange.sock = connection.sock
            exchange.response = connection.getresponse()
        except BaseException as error:
            exchange.abort(error, is_sent=is_sent)
            raise
        return exchange

    def close(self) -> None:
        """Close the idle connections."""
        while connection := self._pool.take():
            connection.close()

    def stream(self, request: HttpRequest, pieces: Iterable[bytes]) -> Exchange:
        """Send a body of unknown length in chunks, and wait without a time limit for the head of the response.

        If `pieces` raises an error, the connection is closed without the last chunk. A server may respond before it has read
        the body; then that is the response.

        Raises:
            NoResponse, Unreachable, ValueError: see `send`.
        """
        connection = self._connect(request)
        exchange = Exchange(request, self._unix_url or request.url, connection, None)
        try:
            connection.connect()
            exchange.sock = connection.sock
            try:
                self._request(connection, request, _even_chunks(pieces))
            except OSError as error:
                exchange.response = _early_response(exchange.sock, error)
            else:
                _wait_without_limit(exchange.sock)
                exchange.response = connection.getresponse()
        except BaseException as error:
            exchange.abort(error)
            raise
        return exchange

    def _request(
        self,
        connection: http.client.HTTPConnection,
        request: HttpRequest,
        body: bytes | IO[bytes] | Iterable[bytes] | None,
    ) -> None:
        parts = urlsplit(request.url)
        headers = {name: value.encode(self._header_encoding) for name, value in request.headers.items()}
        target = f"{parts.path}?{parts.query}" if parts.query else parts.path
        connection.request(request.method, target, body, headers)

    def _connect(self, request: HttpRequest) -> http.client.HTTPConnection:
        """Return a connection that opens with its first request."""
        timeout_seconds = self._settings.timeout_seconds
        if self._unix_url:
            if not hasattr(socket, "AF_UNIX"):
                raise Unreachable("Python has no Unix sockets on this system; use an address like https://HOST:8200")
            return _UnixConnection(self._unix_url.removeprefix("unix://"), timeout_seconds)
        parts = _parts(request.url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            method = request.method.capitalize()
            raise Unreachable(f'{method} "{request.url}": unsupported protocol scheme "{parts.scheme}"')
        if parts.scheme == "http":
            return http.client.HTTPConnection(parts.hostname, _port(parts), timeout=timeout_seconds)
        name = self._settings.tls_server_name or parts.hostname
        context = self._context()
        fallback = self._fallback() if self._fallback else None
        if not self._proxy:
            return _TlsConnection(parts.hostname, _port(parts), name, timeout_seconds, context, fallback)
        # The socket goes to the proxy, which opens a tunnel to the server. TLS runs within that tunnel.
        via = _parts(self._proxy)
        connection = _TlsConnection(via.hostname or "", _port(via), name, timeout_seconds, context, fallback)
        login = b64encode(unquote(f"{via.username}:{via.password or ''}").encode()).decode()
        headers = {"Proxy-Authorization": f"Basic {login}"} if via.username else {}
        connection.set_tunnel(parts.hostname, _port(parts), headers)
        connection.proxy = f"http://{via.netloc.rpartition('@')[2]}"
        return connection


class Exchange:
    """A request and its response, whose body is still to be read.

    As a context manager, it yields the response, converts read errors to `NoResponse`, and releases the connection.
    """

    response: http.client.HTTPResponse
    sock: socket.socket

    def __init__(
        self, request: HttpRequest, peer_url: str, connection: http.client.HTTPConnection, pool: _Pool | None
    ) -> None:
        self.connection = connection
        self.request = request
        self._peer_url = peer_url
        self._pool = pool

    def __enter__(self) -> http.client.HTTPResponse:
        return self.response

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self.response.close()
        if error is not None:
            self.abort(error)
        elif self._pool is None or self.response.will_close:
            self.connection.close()
        else:
            self._pool.put(self.connection)

    def reply(self, is_stream: Callable[[Reply], bool] = lambda _: False) -> Reply:
        """Return the response; see `Transport.request`.

        Raises:
            ServerError: the body is incomplete or too large.
        """
        head = Reply(self.response.status, tuple(self.response.getheaders()))
        if is_stream(head):
            return head._replace(stream=self)
        with self as response:
            body = response.read(RESPONSE_BYTES_MAX + 1)
            if len(body) > RESPONSE_BYTES_MAX:
                raise ServerError(f"the response of {self.request.url} is larger than {RESPONSE_BYTES_MAX} bytes")
            if response.length:  # the bytes that Content-Length has announced, but that have not arrived
                raise http.client.HTTPException("the body is incomplete")
        return Reply(head.status, head.headers, body)

    def __iter__(self) -> Iterator[bytes]:
        """Yield the body while it arrives, then close. A lost connection raises `OSError` or `HTTPException`."""
        with closing(self):
            while piece := self.response.read1(COPY_BYTES):
                yield piece
            if self.response.length:
                raise http.client.IncompleteRead(b"")

    def until_closed(self) -> Iterator[bytes]:
        """Yield a body that has no end, until either side closes the connection."""
        with suppress(OSError, ValueError, http.client.HTTPException):
            yield from self

    def interrupt(self) -> None:
        """End the body, and wake the thread that reads it; from any thread."""
        with suppress(OSError):
            socket.socket.shutdown(self.sock, socket.SHUT_RDWR)  # below TLS, whose state belongs to the reading thread

    def close(self) -> None:
        """Free the socket; only the reading thread may call this."""
        self.response.close()
        self.connection.close()

    def abort(self, error: BaseException, *, is_sent: bool = True) -> None:
        """Close the connection after an error.

        Raises:
            NoResponse: it was an error of the network or of HTTP. The caller must raise any other error itself.
        """
        self.connection.close()
        if isinstance(error, OSError | http.client.HTTPException):
            reason = _reason(error, self._peer_url)
            raise NoResponse(self.request.method, self.request.url, reason, is_sent=is_sent) from error


def base_url(address: str) -> str:
    """Return the part of a server's URLs that precedes "/v1/"."""
    return "http://localhost" if address.startswith("unix://") else address.rstrip("/")


def redirected(sent: HttpRequest, target: str) -> HttpRequest:
    """Return the same request for the target of a redirect.

    Raises:
        Unreachable: the target does not use TLS, although the request does.
    """
    url = urljoin(sent.url, target)
    if urlsplit(sent.url).scheme == "https" and urlsplit(url).scheme != "https":
        raise Unreachable(f'{sent.method.capitalize()} "{sent.url}": redirect would cause protocol downgrade')
    return sent._replace(url=url)


def _set_timeout(connection: http.client.HTTPConnection, timeout_seconds: float | None) -> None:
    if connection.timeout != timeout_seconds:
        connection.timeout = timeout_seconds
        if connection.sock:
            connection.sock.settimeout(timeout_seconds)


def _even_chunks(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Join small pieces and split large ones, because each chunk is copied and has a system call of its own."""
    chunk = bytearray()
    for piece in pieces:
        for start in range(0, len(piece), COPY_BYTES):
            chunk += piece[start : start + COPY_BYTES]
            if len(chunk) >= COPY_BYTES:
                yield bytes(chunk)
                chunk.clear()
    yield bytes(chunk)


def _early_response(sock: socket.socket, failure: OSError) -> http.client.HTTPResponse:
    """Return the response that a server sent before it stopped reading; without one, raise the failure of the sending."""
    response = http.client.HTTPResponse(sock)
    try:
        sock.settimeout(REFUSAL_SECONDS_MAX)
        response.begin()
    except OSError, http.client.HTTPException:
        response.close()
        raise failure from None
    return response


def _wait_without_limit(sock: socket.socket) -> None:
    """Remove the time limit. TCP's probes still notice a host that is gone, and keep a firewall's entry alive."""
    sock.settimeout(None)
    if sock.family in (socket.AF_INET, socket.AF_INET6):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name in ("TCP_KEEPIDLE", "TCP_KEEPINTVL"):
            if hasattr(socket, name):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), KEEPALIVE_SECONDS)


class _Pool:
    """Idle connections to one server."""

    def __init__(self) -> None:
        self._idle: deque[tuple[http.client.HTTPConnection, float]] = deque()

    def put(self, connection: http.client.HTTPConnection) -> None:
        if len(self._idle) < IDLE_CONNECTIONS_MAX:
            self._idle.append((connection, time.monotonic()))
        else:
            connection.close()

    def take(self) -> http.client.HTTPConnection | None:
        """Return a connection that the server has not closed."""
        while True:
            try:
                connection, idle_since = self._idle.pop()
            except IndexError:
                return None
            # An idle socket becomes readable when the server closes it.
            if time.monotonic() - idle_since < IDLE_SECONDS_MAX and not _is_readable(connection.sock):
                return connection
            connection.close()


def _is_readable(sock: socket.socket) -> bool:
    if not hasattr(select, "poll"):  # Windows, whose `select` accepts any descriptor
        return bool(select.select([sock], [], [], 0)[0])
    events = select.poll()
    events.register(sock, select.POLLIN)
    return bool(events.poll(0))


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

    proxy = ""
    """The address of its tunnel's proxy, without the login."""

    def __init__(
        self,
        host: str,
        port: int,
        name: str,
        timeout_seconds: float | None,
        context: ssl.SSLContext,
        fallback: ssl.SSLContext | None,
    ) -> None:
        super().__init__(host, port, timeout=timeout_seconds, context=context)
        self._tls = context
        self._fallback = fallback
        self._name = name

    def connect(self) -> None:
        try:
            http.client.HTTPConnection.connect(self)  # Only TCP and the tunnel: TLS follows below, with `_name`.
        except (OSError, http.client.HTTPException) as error:
            if not self.proxy:
                raise
            raise _ProxyFailed(f"proxyconnect tcp: the proxy {self.proxy}: {_reason(error, self.proxy)}") from error
        self.sock = self._tls.wrap_socket(self.sock, server_hostname=self._name)
        if self._fallback and self.sock.selected_alpn_protocol() != NO_LOGIN_PROTOCOL:
            # The server has not promised to ignore the client certificate for logins. No request was sent yet.
            self.sock.close()
            self._tls, self._fallback = self._fallback, None
            self.connect()


class _ProxyFailed(OSError):
    """No tunnel was opened; the message is the whole reason."""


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
        name.encode("idna")  # raises a `ValueError` for a label that is invalid or too long


def _port(parts: SplitResult) -> int:
    if parts.port is not None:
        return parts.port
    return 443 if parts.scheme == "https" else 80


def _reason(error: OSError | http.client.HTTPException, url: str) -> str:
    """Describe a missing response in the words of Go's client, which scripts look for."""
    parts = urlsplit(url)
    host = f"tcp {parts.hostname}:{_port(parts)}"
    place = f"unix {parts.path}" if parts.scheme == "unix" else host
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"tls: failed to verify certificate: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        is_plain = "WRONG_VERSION_NUMBER" in str(error) or "RECORD_LAYER_FAILURE" in str(error)
        cause = (error.reason or "EOF").rpartition("_ALERT_")[2].lower().replace("_", " ")
        remote = f"remote error: tls: {_ALERTS.get(cause, cause)}"
        return "http: server gave HTTP response to HTTPS client" if is_plain else remote
    if isinstance(error, socket.gaierror):
        return f"dial tcp: lookup {parts.hostname}: no such host"
    if isinstance(error, TimeoutError):
        return "context deadline exceeded"
    if isinstance(error, ConnectionRefusedError):
        return f"dial {place}: connect: connection refused"
    if isinstance(error, ConnectionError):
        return "EOF"
    if isinstance(error, OSError) and error.strerror:
        return f"dial {place}: connect: {error.strerror.lower()}"
    return str(error) if isinstance(error, OSError) else f"malformed HTTP response: {error}"
