"""Calls to the HTTP APIs of external systems: a client that engines and auth methods keep open with their mount.

    client = ctx.resource("api", HttpSettings("https://broker:15671"), HttpClient)
    reply = await client.call("PUT", "/api/users/app", {"password": password})

Rules it enforces:

* A call ends by its request's deadline, whatever the server does, and reads at most `REPLY_BYTES_MAX`.
* Compression is not requested. A body that is compressed anyway has the same limit while it is decompressed.
* Certificates are checked, against the given authorities or the system's.
* Redirects are not followed: credentials would go to an address that nobody configured.
* A request is sent once, with its path as it was given. `with_retries` repeats it.
* Cookies are not kept: the calls of one client are made for different users.
* Proxies of the environment are used as Go's programs do it (`formats/network/proxies.py`).
* Messages name address, proxy and cause, and never what was sent, or the login and the query of the address.
"""

import asyncio
import contextlib
import os
import re
import ssl
import zlib
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, cast
from urllib.parse import urlencode
lazy from urllib.request import getproxies_environment

import msgspec
from msgspec import Struct, structs
lazy import aiohttp
lazy from aiohttp import ClientResponse
lazy from yarl import URL

import conclave
from conclave.crypto.critical_extensions import tolerate
from conclave.formats.client_tls import KeyPairError, Tls, https_context
from conclave.formats.network.proxies import proxy_for
from conclave.formats.pem import authorities
from conclave.formats.redaction import redacted, shown_address
from conclave.sdk.body_check import is_too_deep
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.connectors.external_calls import external_call
from conclave.sdk.errors import InvalidRequest, RequestError, Unavailable
lazy from conclave.sdk.connectors.http_pool import (
    ConnectionPool,
    NotConnected,
    PoolClosed,
    StreamedReply,
    basic_login,
    parsed,
)

CALL_SECONDS_MAX: Final = 8.0
"""The limit for opening a connection."""
REPLY_BYTES_MAX: Final = 4 * 1024 * 1024
DROPPED_BYTES_MAX: Final = 64 * 1024
"""An unwanted body is read up to this size, so that its connection can be used again."""
JSON_VALUES_MAX: Final = 100_000
"""Decoded, a small value takes a hundred times its length in memory."""
CONNECTIONS_MAX: Final = 32
REASON_CHARACTERS_MAX: Final = 300
ORIGINS_MAX: Final = 64
"""Limit of the systems to which `HttpClients` keeps connections."""
_ORIGIN: Final = re.compile(r"https?://[^/?#\s]+", re.IGNORECASE)
_CUT_LOGIN: Final = re.compile(
    r"""
    // [^\[:]*  # a user or a host, but no IPv6 address
    : (?!\d+\Z)  # no port follows
    [^@]* \Z     # and no "@" ends a login
    """,
    re.VERBOSE,
)
"""An origin that may be the start of a login, whose password has a `/`, `?` or `#`: "https://ada:pa" of "…pa/ss@host"."""
_INVALID_ADDRESS: Final = "the address is not valid; percent-encode special characters in a password"
_METHODS: Final = frozenset({"DELETE", "GET", "HEAD", "PATCH", "POST", "PUT"})
_NOT_HTTP: Final = "the connection has ended without a valid HTTP response"
_MALFORMED: Final = "its response is malformed HTTP"
_USUAL_HEADERS: Final = {
    "Accept": "*/*",
    "Accept-Encoding": "identity",
    "User-Agent": f"conclave/{conclave.__version__}",
}
_HEADER_NAME: Final = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
# The errors of a connection that the other side has closed or reset.
_CUT: Final = (ConnectionResetError, ssl.SSLEOFError, ssl.SSLZeroReturnError)
_COMPRESSED: Final = frozenset({"gzip", "x-gzip", "deflate"})
_GZIP_OR_ZLIB: Final = zlib.MAX_WBITS | 32  # With 32, zlib detects the format by its header.


class NotSent(Unavailable):
    """No connection could be opened, so the call had no effect."""


class ConnectionLost(Unavailable):
    """The connection broke before the response was complete. The call may have had its effect."""


class HttpSettings(Struct, frozen=True):
    """The connection settings of an external system.

    Attributes:
        address: "https://broker:15671", perhaps with a path.
        authorities_pem: the trusted CA certificates; empty: those of the system.
        certificate_pem: of this client, with its key; empty: none.
        is_insecure: whether to accept any certificate.
        username: for basic authentication.
        password: for basic authentication.
        server_name: the name to expect in its certificate; empty: that of the address.
        tolerated_extensions: OIDs of unknown critical extensions that its certificates may have.
        uses_proxy: False to ignore the proxies of the environment.
        keeps_body: False if only status and headers count. Then no message quotes the response either.
        trusts_system: whether the system's authorities count beside `authorities_pem`.
    """

    address: str
    authorities_pem: str = ""
    certificate_pem: str = ""
    is_insecure: bool = False
    username: str = ""
    password: str = ""
    server_name: str = ""
    tolerated_extensions: tuple[str, ...] = ()
    uses_proxy: bool = True
    keeps_body: bool = True
    trusts_system: bool = False

    def __repr__(self) -> str:
        return f"HttpSettings({shown_address(self.address)!r})"


class Reply(Struct, frozen=True):
    """The response of an external system."""

    status: int
    reason: str
    body: bytes
    headers: Mapping[str, str] = {}  # names in lower case; repeated headers are joined with commas

    @property
    def is_success(self) -> bool:
        """Whether the status is 2xx."""
        return 200 <= self.status < 300

    def json(self) -> Any:
        """Return the value in the body.

        Raises:
            Unavailable: it is not JSON.
        """
        self._check_size()
        try:
            return msgspec.json.decode(self.body) if self.body else None
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            raise Unavailable(f"the external system returned {self.status} with a body that is not JSON") from None

    def read[T](self, as_type: type[T]) -> T:
        """Return the value in the body as a type.

        Raises:
            Unavailable: it is something else.
        """
        self._check_size()
        try:
            return msgspec.json.decode(self.body, type=as_type)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            raise Unavailable(f"the external system returned {self.status} with an unexpected body") from None

    def _check_size(self) -> None:
        # Each member of a list or object follows one of these characters, so their count bounds the values without decoding.
        if sum(map(self.body.count, (b",", b"[", b"{"))) > JSON_VALUES_MAX:
            raise Unavailable(f"the external system returned {self.status} with more than {JSON_VALUES_MAX} values")
        if is_too_deep(self.body):
            raise Unavailable(f"the external system returned {self.status} with a body that is nested too deeply")


type _Url = URL
"""A `NamedTuple` evaluates its annotations, which would import the library. An alias is not evaluated."""


class _Destination(NamedTuple):
    """Where the requests for a path go."""

    path: str
    url: _Url  # without a login
    authorization: str  # the value of that header; empty without a login


class HttpClient:
    """Connections to one system."""

    def __init__(self, settings: HttpSettings) -> None:
        self._settings = settings
        self._address = settings.address.rstrip("/")
        self._shown = shown_address(self._address)  # for messages: without the login and the query
        self._pool: ConnectionPool | None = None
        self._last_destination: _Destination | None = None
        self._opening = asyncio.Lock()
        self._places = asyncio.Semaphore(CONNECTIONS_MAX)  # Each running call holds one; further calls wait.

    def check(self) -> None:
        """Check that the certificates can be read; nothing is sent.

        Raises:
            InvalidRequest: they cannot.
        """
        _tls_context(self._settings)

    async def _opened(self) -> ConnectionPool:
        async with self._opening:
            if self._pool is None:
                make_pool = await asyncio.to_thread(_pool_maker, self._settings)
                self._pool = make_pool()
                if self._pool.shown_proxy:  # Any failure may be the proxy's.
                    self._shown += f" (through the proxy {self._pool.shown_proxy})"
            return self._pool

    async def call(
        self,
        method: str,
        path: str,
        value: Any = None,
        *,
        headers: Mapping[str, str] | None = None,
        form: Mapping[str, str | Sequence[str]] | None = None,
    ) -> Reply:
        """Send a request and return the response, whatever its status is.

        Args:
            method: "GET", "PUT" …
            path: appended to the address; with a leading slash, and percent-encoded.
            value: bytes are sent unchanged, other values as JSON; None for no body.
            headers: more headers.
            form: fields that are sent as a form instead; a list repeats its field.

        Raises:
            NotSent: the system cannot be reached, or the request has no time left.
            ConnectionLost: `with_retries` can repeat the call.
            Unavailable: the system times out, or sends too much.
        """
        pool = self._pool or await self._opened()
        content, content_headers = _encoded(value, form)
        sent = content_headers | dict(headers or {})
        if not (seconds := seconds_left()):
            raise NotSent(f"the request has no time left to call {self._shown}")
        try:
            async with (
                asyncio.timeout(seconds),
                self._places,
                external_call("http", method if method in _METHODS else "other") as call,
                self._request(pool, method, path, content, sent) as reply,
            ):
                call.http_status = reply.status
                body = await (self._body(reply) if self._settings.keeps_body else _drop_body(reply))
                return Reply(
                    reply.status, (reply.reason or "").encode("ascii", "ignore").decode(), body, headers_of(reply)
                )
        except TimeoutError:
            raise Unavailable(f"{self._shown} does not respond within {seconds:.3g} seconds") from None
        except Exception as error:  # noqa: BLE001  # The library's types are imported late.
            raise self._named(error) from None

    @contextlib.asynccontextmanager
    async def stream(
        self, method: str, path: str, content: bytes | AsyncIterable[bytes], headers: Mapping[str, str]
    ) -> AsyncIterator[StreamedReply]:
        """Yield a response with an unread body. The caller limits its time and size; errors as for `call`."""
        pool = self._pool or await self._opened()
        try:
            async with self._places, self._request(pool, method, path, content, headers) as reply:
                yield cast("StreamedReply", reply)
        except Exception as error:  # noqa: BLE001  # The library's types are imported late.
            raise self._named(error) from None

    def _named(self, error: Exception) -> Exception:
        """Translate an error of aiohttp or of the pool, because aiohttp's messages quote addresses and responses.

        A timeout, and an error that is not about the transport, are returned unchanged.
        """
        if isinstance(error, PoolClosed):
            return Unavailable(f"the settings of {self._shown} have just been changed; try again")
        if isinstance(error, aiohttp.InvalidURL | aiohttp.NonHttpUrlClientError):
            return Unavailable(f"{self._shown}: {_INVALID_ADDRESS}")
        is_of_transport = isinstance(error, NotConnected | aiohttp.ClientError | OSError | zlib.error)
        if isinstance(error, TimeoutError) or not is_of_transport:
            return error
        causes = list(_chain(error))
        if isinstance(error, NotConnected):
            return self._connecting_error(causes)
        # Callers may repeat a call after `ConnectionLost`. That is of no use after an error of TLS or of decompression,
        # unless the error only means that the connection was closed.
        is_lasting = not _has_cause(causes, _CUT) and _has_cause(causes, (ssl.SSLError, zlib.error))
        kind = Unavailable if is_lasting else ConnectionLost
        return kind(f"{self._shown}: {_reason(causes)}")

    def _connecting_error(self, causes: Sequence[BaseException]) -> Exception:
        """Return the error for a connection that did not open. `causes` begins with the pool's `NotConnected`."""
        direct = causes[1]
        if isinstance(direct, TimeoutError):
            return NotSent(f"{self._shown} does not respond within {CALL_SECONDS_MAX:g} seconds")
        if isinstance(direct, aiohttp.ClientHttpProxyError):
            reason = f"the proxy responds with {direct.status}"
        elif isinstance(direct, aiohttp.ClientError) or _system_error(causes) is not None:
            reason = _reason(causes)
        else:  # such as the refusal of a SOCKS proxy
            reason = cause_of(direct)
        is_cut = _has_cause(causes, _CUT) or isinstance(direct, aiohttp.ServerDisconnectedError)
        kind = ConnectionLost if is_cut else NotSent
        return kind(f"{self._shown}: {reason}")

    def _request(
        self,
        pool: ConnectionPool,
        method: str,
        path: str,
        content: bytes | AsyncIterable[bytes] | None,
        headers: Mapping[str, str],
    ) -> contextlib.AbstractAsyncContextManager[ClientResponse]:
        destination = self._destination(path)
        for name, text in headers.items():
            is_valid = text.isascii() and text.replace("\t", " ").isprintable() and text == text.strip()
            if not (is_valid and _HEADER_NAME.fullmatch(name)):
                raise Unavailable(f"{self._shown}: the header {name} has characters that HTTP does not allow")
        sent = {**_USUAL_HEADERS, **headers}
        if destination.authorization:
            sent["Authorization"] = destination.authorization
        # Of headers whose names differ only in case, the last one counts.
        last_of_each = {name.lower(): (name, text) for name, text in sent.items()}
        return pool.request(method, destination.url, dict(last_of_each.values()), content)

    def _destination(self, path: str) -> _Destination:
        """Parse the address of a path, unless the last request had the same one."""
        if self._last_destination is None or self._last_destination.path != path:
            settings = self._settings
            url = parsed(self._address + path)
            login = (settings.username, settings.password) if settings.username else (url.user, url.password)
            self._last_destination = _Destination(path, url.with_user(None), basic_login(*login))
        return self._last_destination

    async def _body(self, reply: ClientResponse) -> bytes:
        """Read a body. The library would decompress it whatever its size."""
        received = bytearray()
        while piece := await reply.content.readany():
            received += piece
            self._check_length(received)
        coding = reply.headers.get("Content-Encoding", "").strip().lower()
        if "," in coding and any(each in coding for each in _COMPRESSED):
            raise Unavailable(f"{self._shown} responds with more than one Content-Encoding")
        if coding not in _COMPRESSED or not received:
            return bytes(received)
        body = await asyncio.to_thread(zlib.decompressobj(_GZIP_OR_ZLIB).decompress, received, REPLY_BYTES_MAX + 1)
        self._check_length(body)
        return body

    def _check_length(self, body: bytes | bytearray) -> None:
        if len(body) > REPLY_BYTES_MAX:
            raise Unavailable(f"{self._shown} responds with more than {REPLY_BYTES_MAX} bytes")

    async def aclose(self) -> None:
        """Close the connections."""
        if self._pool is not None:
            await self._pool.aclose()


class HttpClients:
    """Connections to the systems behind complete addresses, such as those in a discovery document or a certificate.

    Args:
        authorities_pem: as in `HttpSettings`.
        tolerated_extensions: as in `HttpSettings`.
    """

    def __init__(self, authorities_pem: str = "", tolerated_extensions: tuple[str, ...] = ()) -> None:
        self._settings = HttpSettings("", authorities_pem, tolerated_extensions=tolerated_extensions)
        self._clients: dict[str, HttpClient] = {}

    async def call(self, method: str, address: str, **more: Any) -> Reply:
        """Send a request to an address; other arguments and errors as for `HttpClient.call`."""
        origin = _ORIGIN.match(address)
        if origin is None:
            raise Unavailable(f"{shown_address(address)[:200]!r} is not an HTTP address")
        # In "https://ada:pa/ss@host", the origin seems to be "https://ada:pa". Messages would show a part of the password.
        if "@" in address[origin.end() :] and _CUT_LOGIN.search(origin[0]):
            raise Unavailable(f"{shown_address(address)[:200]}: {_INVALID_ADDRESS}")
        client = self._clients.pop(origin[0], None) or HttpClient(structs.replace(self._settings, address=origin[0]))
        self._clients[origin[0]] = client  # It moves to the end, so the least recently used client comes first.
        if len(self._clients) > ORIGINS_MAX:
            await self._clients.pop(next(iter(self._clients))).aclose()
        return await client.call(method, address[origin.end() :], **more)

    async def aclose(self) -> None:
        """Close the connections."""
        for client in list(self._clients.values()):
            await client.aclose()


def headers_of(reply: ClientResponse) -> dict[str, str]:
    """Return the headers of a response from `HttpClient.stream`, as `Reply` has them."""
    headers: dict[str, str] = {}
    for name, value in reply.raw_headers:
        key = name.decode("latin-1").lower()
        text = value.strip().decode(errors="replace")
        headers[key] = f"{headers[key]}, {text}" if key in headers else text
    return headers


def _encoded(value: Any, form: Mapping[str, str | Sequence[str]] | None) -> tuple[bytes | None, dict[str, str]]:
    """Return the body of a request, and the headers that describe it."""
    if isinstance(value, bytes):
        return value, {}
    if value is not None:
        return msgspec.json.encode(value), {"Content-Type": "application/json"}
    if form:
        return urlencode(form, doseq=True).encode(), {"Content-Type": "application/x-www-form-urlencoded"}
    return None, {}


async def _drop_body(reply: ClientResponse) -> bytes:
    size_bytes = 0
    while size_bytes <= DROPPED_BYTES_MAX and (piece := await reply.content.readany()):
        size_bytes += len(piece)
    return b""


def _pool_maker(settings: HttpSettings) -> Callable[[], ConnectionPool]:
    """Do the slow part of making a pool. Call it in a thread: the first call takes a second on a busy machine."""
    is_secure = settings.address.lower().startswith("https:")
    # Reading the authorities takes long, so plain HTTP gets a context without any. That is safe, because it trusts nobody.
    tls = _tls_context(settings) if is_secure else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    proxy = _proxy(settings.address) if settings.uses_proxy else None
    proxy_tls = https_context(Tls()) if proxy and proxy.scheme == "https" else None
    return partial(ConnectionPool, tls, CALL_SECONDS_MAX, proxy, proxy_tls)


def _proxy(address: str) -> URL | None:
    # Go ignores ALL_PROXY, but released versions of Conclave use it. It applies if the scheme's own variable is not set.
    fallback = getproxies_environment().get("all", "")
    if not (text := proxy_for(address, {"http_proxy": fallback, "https_proxy": fallback, **os.environ})):
        return None
    with contextlib.suppress(ValueError):
        if (url := parsed(text)).scheme in {"http", "https", "socks5", "socks5h"}:
            return url
    raise NotSent("the proxy in the server's environment is not a URL like http://proxy:3128")


def check_address(address: str, name: str) -> str:
    """Return an HTTP address without spaces and a slash at its end.

    Raises:
        InvalidRequest: it is invalid; the message has `name`, the name of the field.
    """
    cleaned = address.strip().rstrip("/")
    scheme, separator, rest = cleaned.partition("://")
    is_http = separator != "" and scheme.lower() in {"http", "https"}
    if not is_http or not rest or any(each.isspace() for each in rest):
        raise InvalidRequest(f"{name} must be an address like https://host:port")
    return cleaned


def rejected(reply: Reply, what: str) -> RequestError:
    """Return the error for a failed response, with the external system's shortened message."""
    text = f"{what}: {reply.status} {reply.reason}"
    if message := _message_in(reply):
        text += f": {redacted(message)[:REASON_CHARACTERS_MAX]}"
    return Unavailable(text) if reply.status >= 500 else InvalidRequest(text)


def _message_in(reply: Reply) -> str:
    try:
        value = reply.json()
    except Unavailable:
        return ""
    if isinstance(value, dict):
        for key in ("message", "reason", "error"):
            if value.get(key):
                return str(value[key])
    return ""


def _tls_context(settings: HttpSettings) -> ssl.SSLContext:
    try:
        trusted = authorities(settings.authorities_pem) or None
        certificate = settings.certificate_pem or None
        tls = Tls(checks_chain=not settings.is_insecure, authorities=trusted, certificate=certificate)
        context = https_context(tls._replace(server_name=settings.server_name or None, protocols=("http/1.1",)))
    except KeyPairError as error:
        raise InvalidRequest(str(error)) from None
    except ValueError:
        raise InvalidRequest("the authorities' certificates cannot be read: PEM is expected") from None
    if trusted and settings.trusts_system:
        context.load_default_certs()
    if settings.tolerated_extensions:
        tolerate(context, settings.tolerated_extensions)
    return context


def cause_of(error: BaseException) -> str:
    """Return the deepest cause that has a message, in the words of the operating system where there are any."""
    texts = [str(error)]
    for each in _chain(error):
        if isinstance(each, ssl.SSLCertVerificationError):
            return f"the certificate is not trusted: {each.verify_message}"
        # The `errno` of an SSLError, and a negative one from the resolver, are no codes of the operating system.
        if isinstance(each, OSError) and not isinstance(each, ssl.SSLError) and each.errno and each.errno > 0:
            texts.append(os.strerror(each.errno).lower())
        elif str(each):
            texts.append(str(each))
    return redacted(texts[-1])[:REASON_CHARACTERS_MAX]


def _reason(causes: Sequence[BaseException]) -> str:
    """Return why a call failed, without the library's own words."""
    error = _system_error(causes)
    reason = "" if error is None else cause_of(error)
    if reason:
        return reason
    if _has_cause(causes, (aiohttp.http.HttpProcessingError,)):
        return _MALFORMED
    return _NOT_HTTP


def _system_error(causes: Sequence[BaseException]) -> BaseException | None:
    """Return the first error of a socket, of TLS or of zlib. Some of the library's errors are an `OSError` too."""
    for each in causes:
        if isinstance(each, OSError | zlib.error) and not isinstance(each, aiohttp.ClientError):
            return each
    return None


def _has_cause(causes: Sequence[BaseException], kinds: tuple[type[BaseException], ...]) -> bool:
    return any(isinstance(each, kinds) for each in causes)


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error and its causes, the outermost first. Of an exception group, only the first member counts."""
    for _ in range(16):
        if error is None:
            return
        yield error
        inner = error.exceptions[0] if isinstance(error, BaseExceptionGroup) else None
        error = inner or error.__cause__ or error.__context__
