"""The connections of one `HttpClient`: a session of aiohttp, without those of its habits that are unsafe here.

The library would follow redirects, keep cookies, decompress without a limit, normalize paths, and repeat a PUT or DELETE
whose connection breaks. Its messages quote addresses and responses. It is slow to import, so import this module in a
thread.
"""

import asyncio
import base64
import encodings.idna  # noqa: F401  (the first connection would import it)
import io
import math
import re
import select
import socket
import ssl
import weakref
import zlib
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Any, Final, override
from urllib.parse import quote

import aiohttp
from aiohttp.abc import ResolveResult
from yarl import URL
lazy from aiohttp_socks import ProxyConnector

from conclave.formats.network.proxies import with_quoted_login

SPARE_SECONDS: Final = 55.0
"""An idle connection is closed after this time. Many servers close theirs after 60 s, and a request sent just then fails."""
KEEPALIVE: Final = {"TCP_KEEPIDLE": 5, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}
"""TCP's probes keep the entry of a NAT alive, and end a connection that the server has lost before a request takes it."""
HEADER_BYTES_MAX: Final = 64 * 1024
PIECE_BYTES: Final = 256 * 1024
"""A longer body is encrypted and sent in pieces."""
_NUMERIC: Final = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f\ud800-\udfff]")  # control characters and surrogates
_UNSAFE: Final = re.compile(r'[^!-~]|["<>]')  # The range is printable ASCII without the space.
_ADDRESS: Final = re.compile(r"(?P<origin>\w+://[^/?#]+)(?P<path_and_query>[^#]*)")


class PoolClosed(Exception):
    """Nothing was sent."""


class NotConnected(Exception):
    """Nothing was sent, because of the exception's cause."""


class _Broken(aiohttp.ClientConnectionError):
    """A failure that the library does not retry."""


class StreamedReply(aiohttp.ClientResponse):
    """A response with an unread body. Plugins also use these two names, which are those of httpx."""

    @property
    def status_code(self) -> int:
        return self.status

    async def aiter_bytes(self, chunk_size: int | None = None) -> AsyncIterator[bytes]:
        """Yield the body in pieces, decompressed."""
        is_compressed = self.headers.get("Content-Encoding", "").lower() in ("gzip", "deflate")
        decompressor = zlib.decompressobj(zlib.MAX_WBITS | 32)  # With 32, zlib accepts a header of either format.
        async for piece in self.content.iter_chunked(chunk_size or PIECE_BYTES):
            yield decompressor.decompress(piece) if is_compressed else piece


def parsed(address: str) -> URL:
    """Return an address whose path and query stay as they are, except for what a request line cannot hold.

    Raises:
        aiohttp.InvalidURL: it is invalid. Nothing of it is quoted.
    """
    try:
        if not _CONTROL.search(address) and (parts := _ADDRESS.match(address)):
            origin = URL(with_quoted_login(parts["origin"]))
            rest = _UNSAFE.sub(lambda found: quote(found[0]), parts["path_and_query"])
            if origin.raw_host:
                return URL(f"{origin}{rest}", encoded=True)
    except ValueError:
        pass
    raise aiohttp.InvalidURL("")


def basic_login(username: str | None, password: str | None) -> str:
    """Return the value of a header for basic authentication; empty without a login."""
    if not username and not password:
        return ""
    pair = f"{username or ''}:{password or ''}"
    return f"Basic {base64.b64encode(pair.encode()).decode()}"


class ConnectionPool:
    """Opens a connection for each simultaneous call. `proxy_tls` is for a proxy whose scheme is https."""

    def __init__(
        self,
        tls: ssl.SSLContext,
        connect_seconds: float,
        proxy: URL | None = None,
        proxy_tls: ssl.SSLContext | None = None,
    ) -> None:
        self.shown_proxy = str(proxy.origin()) if proxy else ""
        options: dict[str, Any] = {"ssl": tls, "limit": 0, "keepalive_timeout": SPARE_SECONDS, "use_dns_cache": False}
        kind: type[Any] = _Connector
        # aiohttp knows only HTTP proxies. For SOCKS, the connector gets a second base class, and the session gets no proxy.
        if proxy is not None and proxy.scheme.startswith("socks"):
            kind = type("_SocksConnector", (_Connector, ProxyConnector), {})
            options |= {
                "host": proxy.host,
                "port": proxy.port or 1080,
                "username": proxy.user,
                "password": proxy.password,
            }
            proxy = None
        self._proxy = proxy and proxy.origin()
        login = proxy and basic_login(proxy.user, proxy.password)
        self._proxy_headers = {"Proxy-Authorization": login} if login else {}
        # `_send_once` adds each response here, so that `aclose` and `_fail_unread_body` can end the reading of its body.
        self._replies: weakref.WeakSet[aiohttp.ClientResponse] = weakref.WeakSet()
        self._connector = kind(proxy_tls, self._replies, **options)
        self._session = aiohttp.ClientSession(
            connector=self._connector,
            timeout=aiohttp.ClientTimeout(connect=connect_seconds, ceil_threshold=math.inf),
            cookie_jar=aiohttp.DummyCookieJar(),
            auto_decompress=False,
            max_field_size=HEADER_BYTES_MAX,
            response_class=StreamedReply,
            skip_auto_headers=["Content-Type"],
            middlewares=[partial(_send_once, self._replies)],
        )
        # A session that is collected unclosed warns, even without an open connection. A detached one does not.
        weakref.finalize(self, self._session.detach)

    def request(
        self, method: str, url: URL, headers: Mapping[str, str], body: bytes | AsyncIterable[bytes] | None = None
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """Send a request, and yield its response with an unread body. Raises this module's errors, and those of aiohttp."""
        if self._session.closed:
            raise PoolClosed
        # The proxy reads the headers of a plain HTTP request, so its login goes there. HTTPS passes through a tunnel, and
        # the login would reach the server. So there it goes only with the request for the tunnel (`proxy_headers`).
        if url.scheme != "https":
            headers = {**headers, **self._proxy_headers}
        data: bytes | AsyncIterable[bytes] | io.BytesIO | None = body or None
        if isinstance(body, bytes) and len(body) > PIECE_BYTES:
            data = io.BytesIO(body)  # The library sends a file in pieces.
        return self._session.request(
            method,
            url,
            headers=headers,
            data=data,
            allow_redirects=False,
            proxy=self._proxy,
            proxy_headers=self._proxy_headers,
        )

    async def aclose(self) -> None:
        """Close all connections, also those in use."""
        for reply in list(self._replies):
            reply.close()  # Otherwise its reader would wait, or take the end for that of the body.
        for protocol in list(self._connector.protocols):
            protocol.abort()
        await self._session.close()


async def _send_once(
    replies: weakref.WeakSet[aiohttp.ClientResponse], request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """The session's middleware: replace the errors after which aiohttp would repeat a request, and track the response."""
    try:
        reply = await send(request)
    except aiohttp.ClientOSError as error:
        raise _Broken from error
    except aiohttp.ServerDisconnectedError:  # It holds the start of the response, so it is not chained.
        raise _Broken from None
    replies.add(reply)
    return reply


class _Connector(aiohttp.TCPConnector):
    """Opens and reuses the connections. In asyncio's terms, each has a *protocol*: the object that handles its bytes.

    Two of the overridden methods are private to the library. tests/sdk/connectors/test_http_wire.py covers them.
    """

    def __init__(
        self, proxy_tls: ssl.SSLContext | None, replies: Iterable[aiohttp.ClientResponse], **options: Any
    ) -> None:
        super().__init__(resolver=_Resolver(), **options)
        self._proxy_tls = proxy_tls
        self._replies = replies
        self.protocols: weakref.WeakSet[Any] = weakref.WeakSet()

    @override
    async def connect(self, *more: Any, **named: Any) -> aiohttp.connector.Connection:
        # The library returns a new connection or an idle one; `protocols` has those that it has returned before. The server
        # may have closed an idle one, and a request on it would fail with an unknown outcome. So the loop discards those.
        while True:
            try:
                connection = await super().connect(*more, **named)
            except Exception as error:  # The libraries for SOCKS and TLS have their own types.
                raise NotConnected from error
            if connection.protocol not in self.protocols:
                self.protocols.add(connection.protocol)
                _enable_probes(connection)
                if connection.protocol is not None and (closed := connection.protocol.closed) is not None:
                    closed.add_done_callback(partial(_fail_unread_body, self._replies, connection.protocol))
                return connection
            if _is_quiet(connection):
                return connection
            connection.close()

    @override
    def _get_ssl_context(self, req: aiohttp.ClientRequest) -> ssl.SSLContext | None:
        # With an HTTPS proxy, the request that has no proxy of its own is the library's connection to the proxy.
        # A proxy must not get the system's client certificate, nor be checked with its authorities.
        return self._proxy_tls if self._proxy_tls and req.proxy is None else super()._get_ssl_context(req)

    @override
    def _release(self, key: Any, protocol: Any, *, should_close: bool = False) -> None:
        if should_close or protocol.should_close:
            protocol.abort()  # Closing would wait for a server that may never read again.
        super()._release(key, protocol, should_close=should_close)


class _Resolver(aiohttp.ThreadedResolver):
    """The library's flag `AI_ADDRCONFIG` hides 127.0.0.1 or ::1 on a machine without another address of that family."""

    @override
    async def resolve(self, host: str, port: int = 0, family: int = socket.AF_UNSPEC) -> list[ResolveResult]:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, family=family, type=socket.SOCK_STREAM)
        results: list[ResolveResult] = []
        for kind, _type, _proto, _name, address in found:
            ip, _ = socket.getnameinfo(address, _NUMERIC)  # This keeps the scope of an IPv6 address: "fe80::1%eth0".
            results.append({"hostname": host, "host": ip, "port": port, "family": kind, "proto": 0, "flags": 0})
        return results


def _fail_unread_body(replies: Iterable[aiohttp.ClientResponse], protocol: Any, closed: asyncio.Future[None]) -> None:
    """Give an error to the reader of a body whose connection has closed.

    After a malformed chunk, the library closes the connection, but would let that reader wait.
    """
    if not closed.cancelled():
        closed.exception()  # Otherwise, asyncio would log it.
    for reply in replies:
        if reply.connection is not None and reply.connection.protocol is protocol and not reply.content.exception():
            reply.content.set_exception(aiohttp.ClientPayloadError(), aiohttp.http.HttpProcessingError())


def _enable_probes(connection: aiohttp.connector.Connection) -> None:
    if connection.transport is not None and (sock := connection.transport.get_extra_info("socket")) is not None:
        with suppress(OSError):  # It may have ended already.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for name in KEEPALIVE.keys() & vars(socket):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), KEEPALIVE[name])


def _is_quiet(connection: aiohttp.connector.Connection) -> bool:
    """Tell whether nothing has followed the last response, not even an end that the event loop has yet to see."""
    sock = None if connection.transport is None else connection.transport.get_extra_info("socket")
    if sock is None or connection.protocol is None or connection.protocol.should_close:
        return False
    if not hasattr(select, "poll"):  # Windows
        return True
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    return not poll.poll(0)
