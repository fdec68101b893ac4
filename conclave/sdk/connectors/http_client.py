"""Calls to the HTTP APIs of external systems: a client that engines and auth methods keep open with their mount.

    client = ctx.resource("api", HttpSettings("https://broker:15671"), HttpClient)
    reply = await client.call("PUT", "/api/users/app", {"password": password})

Rules it enforces:

* A call ends by its request's deadline, whatever the server does, and reads at most `REPLY_BYTES_MAX`.
* Compression is not requested. A body that is compressed anyway has the same limit while it is decompressed.
* Certificates are checked, against the given authorities or the system's.
* Redirects are not followed: credentials would go to an address that nobody configured.
* Cookies are not kept: the calls of one client are made for different users.
* Proxies of the environment are used as Go's programs do it (`formats/network/proxies.py`).
* Messages name address and cause, and never what was sent, or the login and the query of the address.
"""

import asyncio
import contextlib
import importlib.util
import os
import re
import ssl
import sys
import zlib
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

import msgspec
from msgspec import Struct, structs

from conclave.crypto.critical_extensions import tolerate
from conclave.formats.client_tls import KeyPairError, Tls, https_context
from conclave.formats.network.proxies import proxy_for
from conclave.formats.pem import authorities
from conclave.formats.redaction import redacted, shown_address
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.connectors.external_calls import external_call
from conclave.sdk.connectors.http_pool import ConnectionPool, PoolClosed
from conclave.sdk.errors import InvalidRequest, RequestError, Unavailable

if TYPE_CHECKING:
    import httpx  # imported at the first call: it takes half a second and 18 MB

T = TypeVar("T")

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
_CUT_LOGIN: Final = re.compile(r"//[^\[:]*:(?!\d+\Z)[^@]*\Z")
"""An origin that may be the start of a login, whose password has a `/`, `?` or `#`."""
_INVALID_ADDRESS: Final = "the address is not valid; percent-encode special characters in a password"
_METHODS: Final = frozenset({"DELETE", "GET", "HEAD", "PATCH", "POST", "PUT"})
_NOT_HTTP: Final = "the connection has ended without a valid HTTP response"
_COMPRESSED: Final = frozenset({"gzip", "x-gzip", "deflate"})
_GZIP_OR_ZLIB: Final = zlib.MAX_WBITS | 32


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
        password: likewise.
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
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            raise Unavailable(f"the external system returned {self.status} with a body that is not JSON") from None

    def read(self, as_type: type[T]) -> T:
        """Return the value in the body as a type.

        Raises:
            Unavailable: it is something else.
        """
        self._check_size()
        try:
            return msgspec.json.decode(self.body, type=as_type)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            raise Unavailable(f"the external system returned {self.status} with an unexpected body") from None

    def _check_size(self) -> None:
        if sum(map(self.body.count, (b",", b"[", b"{"))) > JSON_VALUES_MAX:
            raise Unavailable(f"the external system returned {self.status} with more than {JSON_VALUES_MAX} values")


class HttpClient:
    """Connections to one system."""

    def __init__(self, settings: HttpSettings) -> None:
        self._settings = settings
        self._address = settings.address.rstrip("/")
        self._shown = shown_address(self._address)
        self._pool: ConnectionPool | None = None
        self._last_url: tuple[str, httpx.URL] | None = None  # with its path
        self._opening = asyncio.Lock()
        self._places = asyncio.Semaphore(CONNECTIONS_MAX)

    def check(self) -> None:
        """Check that the certificates can be read; nothing is sent.

        Raises:
            InvalidRequest: they cannot.
        """
        _tls_context(self._settings)

    async def _opened(self) -> ConnectionPool:
        async with self._opening:
            if self._pool is None:
                self._pool = await asyncio.to_thread(_new_pool, self._settings)
            return self._pool

    async def call(
        self,
        method: str,
        path: str,
        value: Any = None,
        *,
        headers: Mapping[str, str] | None = None,
        form: Mapping[str, str] | None = None,
    ) -> Reply:
        """Send a request and return the response, whatever its status is.

        Args:
            method: "GET", "PUT" …
            path: appended to the address; with a leading slash, and percent-encoded.
            value: bytes are sent unchanged, other values as JSON; None for no body.
            headers: more headers.
            form: fields that are sent as a form instead.

        Raises:
            NotSent: the system cannot be reached, or the request has no time left.
            ConnectionLost: `with_retries` can repeat the call.
            Unavailable: the system times out, or sends too much.
        """
        pool = self._pool or await self._opened()
        content, sent = value, dict(headers or {})
        if value is not None and not isinstance(value, bytes):
            content = msgspec.json.encode(value)
            sent.setdefault("Content-Type", "application/json")
        if not (seconds := seconds_left()):
            raise NotSent(f"the request has no time left to call {self._shown}")
        try:
            async with (
                asyncio.timeout(seconds),
                self._named_faults(sent),
                self._places,
                external_call("http", method if method in _METHODS else "other") as call,
                pool.stream(self._request(method, path, content, form, sent)) as reply,
            ):
                call.http_status = reply.status_code
                body = await (self._body(reply) if self._settings.keeps_body else _drop_body(reply))
                return Reply(reply.status_code, reply.reason_phrase, body, dict(reply.headers.items()))
        except TimeoutError:
            raise Unavailable(f"{self._shown} does not respond within {seconds:.3g} seconds") from None

    @contextlib.asynccontextmanager
    async def stream(
        self, method: str, path: str, content: bytes | AsyncIterable[bytes], headers: Mapping[str, str]
    ) -> "AsyncIterator[httpx.Response]":
        """Yield a response with an unread body. The caller limits its time and size; errors as for `call`."""
        pool = self._pool or await self._opened()
        async with (
            self._named_faults(headers),
            self._places,
            pool.stream(self._request(method, path, content, None, headers)) as reply,
        ):
            yield reply

    @contextlib.asynccontextmanager
    async def _named_faults(self, sent: Mapping[str, str]) -> AsyncIterator[None]:
        import httpx  # noqa: PLC0415  # slow to import

        try:
            yield
        except httpx.ConnectTimeout:
            raise NotSent(f"{self._shown} does not respond within {CALL_SECONDS_MAX:g} seconds") from None
        except (TimeoutError, httpx.TimeoutException):
            raise TimeoutError from None
        except PoolClosed:
            raise Unavailable(f"the settings of {self._shown} have just been changed; try again") from None
        except httpx.InvalidURL:  # its message quotes a part, which may be that of a password
            raise Unavailable(f"{self._shown}: {_INVALID_ADDRESS}") from None
        except (httpx.LocalProtocolError, UnicodeError):  # likewise
            raise Unavailable(f"{self._shown}: {_unsendable(sent)} has characters that HTTP does not allow") from None
        except (httpx.HTTPError, OSError, zlib.error) as error:
            is_hidden = isinstance(error, httpx.RemoteProtocolError) and not self._settings.keeps_body
            raise _kind_of(error)(f"{self._shown}: {_NOT_HTTP if is_hidden else cause_of(error)}") from None

    def _request(
        self,
        method: str,
        path: str,
        content: bytes | AsyncIterable[bytes] | None,
        form: Mapping[str, str] | None,
        headers: Mapping[str, str],
    ) -> "httpx.Request":
        import httpx  # noqa: PLC0415  # slow to import

        if self._last_url is None or self._last_url[0] != path:
            self._last_url = path, httpx.URL(self._address + path)
        settings, url, given = self._settings, self._last_url[1], set(map(str.lower, headers))
        usual = {"Accept": "*/*", "Accept-Encoding": "identity", "User-Agent": f"python-httpx/{httpx.__version__}"}
        sent = {name: text for name, text in usual.items() if name.lower() not in given} | dict(headers)
        extensions = {"sni_hostname": settings.server_name or None, "timeout": {"connect": CALL_SECONDS_MAX}}
        request = httpx.Request(method, url, content=content, data=form, headers=sent, extensions=extensions)
        login = (settings.username, settings.password) if settings.username else (url.username, url.password)
        return next(httpx.BasicAuth(*login).auth_flow(request)) if any(login) else request

    async def _body(self, reply: "httpx.Response") -> bytes:
        """Read a body. The library would decompress each piece completely, whatever its size."""
        received = bytearray()
        async for piece in reply.aiter_raw():
            received += piece
            self._check_length(received)
        coding = reply.headers.get("Content-Encoding", "").strip().lower()
        if "," in coding:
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
        tolerated_extensions: likewise.
    """

    def __init__(self, authorities_pem: str = "", tolerated_extensions: tuple[str, ...] = ()) -> None:
        self._settings = HttpSettings("", authorities_pem, tolerated_extensions=tolerated_extensions)
        self._clients: dict[str, HttpClient] = {}

    async def call(self, method: str, address: str, **more: Any) -> Reply:
        """Send a request to an address; other arguments and errors as for `HttpClient.call`."""
        origin = _ORIGIN.match(address)
        if origin is None:
            raise Unavailable(f"{shown_address(address)[:200]!r} is not an HTTP address")
        if "@" in address[origin.end() :] and _CUT_LOGIN.search(origin[0]):
            raise Unavailable(f"{shown_address(address)[:200]}: {_INVALID_ADDRESS}")
        client = self._clients.pop(origin[0], None) or HttpClient(structs.replace(self._settings, address=origin[0]))
        self._clients[origin[0]] = client  # The least recently used one comes first.
        if len(self._clients) > ORIGINS_MAX:
            await self._clients.pop(next(iter(self._clients))).aclose()
        return await client.call(method, address[origin.end() :], **more)

    async def aclose(self) -> None:
        """Close the connections."""
        for client in list(self._clients.values()):
            await client.aclose()


async def _drop_body(reply: "httpx.Response") -> bytes:
    async with contextlib.aclosing(cast("AsyncGenerator[bytes, None]", reply.aiter_raw())) as pieces:
        async for _ in pieces:
            if reply.num_bytes_downloaded > DROPPED_BYTES_MAX:
                break
    return b""


def _kind_of(error: Exception) -> type[Unavailable]:
    import httpx  # noqa: PLC0415  # slow to import

    if isinstance(error, httpx.ConnectError | httpx.ProxyError):
        is_cut = any(
            isinstance(each, ConnectionResetError | ssl.SSLEOFError | ssl.SSLZeroReturnError) for each in _chain(error)
        )
        return ConnectionLost if is_cut else NotSent
    return ConnectionLost if isinstance(error, httpx.NetworkError | httpx.RemoteProtocolError) else Unavailable


def _unsendable(headers: Mapping[str, str]) -> str:
    """Name the part of a request that the library has rejected."""
    for name, value in headers.items():
        if not (value.isascii() and value.isprintable()) or value != value.strip():
            return f"the header {name}"
    return "the address or a header"


def _new_pool(settings: HttpSettings) -> ConnectionPool:
    """Return a pool that is not connected yet. The first takes a second of a busy machine: not on the event loop."""
    import httpx  # noqa: PLC0415

    if importlib.util.find_spec("sniffio") is None:
        # httpcore tries this optional import four times in each call, and Python would search its path each time.
        sys.modules["sniffio"] = None  # type: ignore[assignment]  # None marks a module as missing
    is_secure = settings.address.lower().startswith("https:")
    # Reading the authorities takes long. A context without any trusts nobody.
    tls = _tls_context(settings) if is_secure else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    proxy = _proxy(settings.address) if settings.uses_proxy else None
    return ConnectionPool(lambda: httpx.AsyncHTTPTransport(verify=tls, proxy=proxy, trust_env=False))


def _proxy(address: str) -> "httpx.Proxy | None":
    from urllib.request import getproxies_environment  # noqa: PLC0415  # slow to import

    import httpx  # noqa: PLC0415  # likewise

    fallback = getproxies_environment().get("all", "")  # Go ignores ALL_PROXY, but releases use it.
    url = proxy_for(address, {"http_proxy": fallback, "https_proxy": fallback, **os.environ})
    if url.startswith("socks") and importlib.util.find_spec("socksio") is None:
        raise NotSent("the SOCKS proxy in the server's environment needs the Python package socksio")
    try:
        return httpx.Proxy(url) if url else None
    except (ValueError, httpx.InvalidURL):  # Their messages quote the URL, which may have a password.
        raise NotSent("the proxy in the server's environment is not a URL like http://proxy:3128") from None


def check_address(address: str, name: str) -> str:
    """Return an HTTP address without spaces and a slash at its end.

    Raises:
        InvalidRequest: it is invalid; the message has `name`, the name of the field.
    """
    cleaned = address.strip().rstrip("/")
    scheme, separator, rest = cleaned.partition("://")
    if not separator or scheme.lower() not in {"http", "https"} or not rest or any(each.isspace() for each in rest):
        raise InvalidRequest(f"{name} must be an address like https://host:port")
    return cleaned


def rejected(reply: Reply, what: str) -> RequestError:
    """Return the error for a failed response, with the external system's shortened message."""
    try:
        value = reply.json()
    except Unavailable:
        value = None
    said = (
        next((str(value[key]) for key in ("message", "reason", "error") if value.get(key)), "")
        if isinstance(value, dict)
        else ""
    )
    text = f"{what}: {reply.status} {reply.reason}" + (f": {redacted(said)[:REASON_CHARACTERS_MAX]}" if said else "")
    return Unavailable(text) if reply.status >= 500 else InvalidRequest(text)


def _tls_context(settings: HttpSettings) -> ssl.SSLContext:
    try:
        trusted, own = authorities(settings.authorities_pem) or None, settings.certificate_pem or None
        context = https_context(Tls(checks_chain=not settings.is_insecure, authorities=trusted, certificate=own))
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
        if isinstance(each, OSError) and not isinstance(each, ssl.SSLError) and each.errno and each.errno > 0:
            texts.append(os.strerror(each.errno).lower())
        elif str(each):
            texts.append(str(each))
    return redacted(texts[-1])[:REASON_CHARACTERS_MAX]


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    for _ in range(16):
        if error is None:
            return
        yield error
        inner = error.exceptions[0] if isinstance(error, BaseExceptionGroup) else None
        error = inner or error.__cause__ or error.__context__
