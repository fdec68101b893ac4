"""The connections of one `HttpClient`: a session of aiohttp, without those of its habits that are unsafe here.

The library would follow redirects, keep cookies, decompress without a limit, normalize paths, and repeat a PUT or DELETE
whose connection breaks. Its messages quote addresses and responses. Its parser is stricter than Go's, so it is replaced.
It is slow to import, so do that in a thread.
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
from collections.abc import AsyncIterable, AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Any, Final
from urllib.parse import quote

import aiohttp
from aiohttp.abc import ResolveResult
from aiohttp.client_proto import ResponseHandler
from aiohttp.http import RawResponseMessage
from multidict import CIMultiDict, CIMultiDictProxy
from typing_extensions import override
from yarl import URL

from conclave.formats.network.proxies import with_quoted_login
from conclave.formats.network.responses import InvalidResponse, ResponseParser

SPARE_SECONDS: Final = 55.0
"""An idle connection is closed after this time. Many servers close theirs after 60 s, and a request sent just then fails."""
KEEPALIVE: Final = {"TCP_KEEPIDLE": 5, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}
"""TCP's probes keep the entry of a NAT alive, and end a connection that the server has lost before a request takes it."""
HEADER_BYTES_MAX: Final = 64 * 1024
PIECE_BYTES: Final = 256 * 1024
"""A longer body is encrypted and sent in pieces."""
_NUMERIC: Final = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f\ud800-\udfff]")
_UNSAFE: Final = re.compile(r'[^!-~]|["<>]')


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
        decompressor = zlib.decompressobj(zlib.MAX_WBITS | 32)
        async for piece in self.content.iter_chunked(chunk_size or PIECE_BYTES):
            yield decompressor.decompress(piece) if is_compressed else piece


def parsed(address: str) -> URL:
    """Return an address whose path and query stay as they are, except for what a request line cannot hold.

    Raises:
        aiohttp.InvalidURL: it is invalid. Nothing of it is quoted.
    """
    try:
        if not _CONTROL.search(address) and (parts := re.match(r"(\w+://[^/?#]+)([^#]*)", address)):
            origin, rest = URL(with_quoted_login(parts[1])), _UNSAFE.sub(lambda found: quote(found[0]), parts[2])
            if origin.raw_host:
                return URL(f"{origin}{rest}", encoded=True)
    except ValueError:
        pass
    raise aiohttp.InvalidURL("")


def basic_login(username: str | None, password: str | None) -> str:
    """Return the value of a header for basic authentication; empty without a login."""
    encoded = base64.b64encode(f"{username or ''}:{password or ''}".encode()).decode()
    return f"Basic {encoded}" if username or password else ""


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
        if proxy is not None and proxy.scheme.startswith("socks"):
            from aiohttp_socks import ProxyConnector  # noqa: PLC0415  # rarely needed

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
        self._connector = kind(proxy_tls, **options)
        self._replies: weakref.WeakSet[aiohttp.ClientResponse] = weakref.WeakSet()
        self._session = aiohttp.ClientSession(
            connector=self._connector,
            timeout=aiohttp.ClientTimeout(connect=connect_seconds, ceil_threshold=math.inf),
            cookie_jar=aiohttp.DummyCookieJar(),
            auto_decompress=False,
            response_class=StreamedReply,
            skip_auto_headers=["Content-Type"],
            middlewares=[partial(_send_once, self._replies)],
        )
        weakref.finalize(self, self._session.detach)  # Only open connections need closing, but a session always warns.

    def request(
        self, method: str, url: URL, headers: Mapping[str, str], body: bytes | AsyncIterable[bytes] | None = None
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """Send a request, and yield its response with an unread body. Raises this module's errors, and those of aiohttp."""
        if self._session.closed:
            raise PoolClosed
        return self._session.request(
            method,
            url,
            headers=headers if url.scheme == "https" else {**headers, **self._proxy_headers},  # TLS is tunnelled.
            data=io.BytesIO(body) if isinstance(body, bytes) and len(body) > PIECE_BYTES else body or None,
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
    try:
        reply = await send(request)
    except aiohttp.ClientOSError as error:
        raise _Broken from error
    except aiohttp.ServerDisconnectedError:  # It holds what has arrived.
        raise _Broken from None
    replies.add(reply)
    return reply


class _Connector(aiohttp.TCPConnector):
    """This and `_Handler` use private names of the library. tests/sdk/connectors/test_http_wire.py covers them."""

    def __init__(self, proxy_tls: ssl.SSLContext | None, **options: Any) -> None:
        super().__init__(resolver=_Resolver(), **options)
        self._factory: Any = partial(_Handler, asyncio.get_running_loop())
        self._proxy_tls = proxy_tls
        self.protocols: weakref.WeakSet[Any] = weakref.WeakSet()

    @override
    async def connect(self, *more: Any, **named: Any) -> aiohttp.connector.Connection:
        while True:
            try:
                connection = await super().connect(*more, **named)
            except Exception as error:  # The libraries for SOCKS and TLS have their own types.
                raise NotConnected from error
            if connection.protocol not in self.protocols or _is_quiet(connection):
                self.protocols.add(connection.protocol)
                return connection
            connection.close()

    @override
    async def _create_connection(self, *more: Any, **named: Any) -> ResponseHandler:
        protocol = await super()._create_connection(*more, **named)
        if protocol.transport is not None and (sock := protocol.transport.get_extra_info("socket")) is not None:
            with suppress(OSError):  # It may have ended already.
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                for name in KEEPALIVE.keys() & vars(socket):
                    sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), KEEPALIVE[name])
        return protocol if isinstance(protocol, _Handler) else _Handler(asyncio.get_running_loop(), protocol)

    @override
    def _get_ssl_context(self, req: aiohttp.ClientRequest) -> ssl.SSLContext | None:
        # A proxy must not get the system's client certificate, nor be checked with its authorities.
        return self._proxy_tls if self._proxy_tls and req.proxy is None else super()._get_ssl_context(req)

    @override
    def _release(self, key: Any, protocol: Any, *, should_close: bool = False) -> None:
        if should_close or protocol.should_close:
            protocol.abort()  # Closing would wait for a server that may never read again.
        super()._release(key, protocol, should_close=should_close)


class _Resolver(aiohttp.ThreadedResolver):
    """The library's flag `AI_ADDRCONFIG` hides 127.0.0.1 on a machine without another IPv4 address; likewise ::1."""

    @override
    async def resolve(self, host: str, port: int = 0, family: int = socket.AF_UNSPEC) -> list[ResolveResult]:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, family=family, type=socket.SOCK_STREAM)
        numbers = [(kind, socket.getnameinfo(address, _NUMERIC)[0]) for kind, *_, address in found]  # with scopes
        return [
            {"hostname": host, "host": ip, "port": port, "family": kind, "proto": 0, "flags": 0} for kind, ip in numbers
        ]


class _Handler(ResponseHandler):
    """A connection's protocol. The library for SOCKS makes its own, which is `replaced`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, replaced: ResponseHandler | None = None) -> None:
        super().__init__(loop)
        self._replaced = replaced  # It closes the connection when it is freed.
        if replaced is not None and replaced.transport is not None:
            replaced.transport.set_protocol(self)
            self.connection_made(replaced.transport)

    @override
    def set_response_params(self, *, skip_payload: bool = False, **options: Any) -> None:
        early, self._tail = self._tail, b""  # A server may respond before it has the request.
        super().set_response_params(skip_payload=skip_payload, **options)
        self._parser = _Parser(self, is_head=skip_payload)  # type: ignore[assignment]  # It has what is called.
        self.data_received(early)


class _Parser:
    """`ResponseParser` with the interface of the library's parser."""

    def __init__(self, protocol: ResponseHandler, *, is_head: bool) -> None:
        self._protocol = protocol
        self._response = ResponseParser(HEADER_BYTES_MAX, is_head=is_head)
        self._body = aiohttp.StreamReader(protocol, PIECE_BYTES, loop=asyncio.get_running_loop())

    def feed_data(self, data: bytes) -> tuple[list[tuple[RawResponseMessage, aiohttp.StreamReader]], bool, bytes]:
        """Return the response if its head has just arrived; no protocol is upgraded."""
        response, had_head = self._response, self._response.status is not None
        try:
            piece = response.feed(data)
        except InvalidResponse:
            if not response.is_complete:
                self._body.set_exception(aiohttp.ClientPayloadError())
            raise
        if piece:
            self._body.feed_data(piece)
        if data and response.is_complete:
            if not response.keeps_alive:
                self._protocol.force_close()
            self._body.feed_eof()  # This releases the connection.
        if had_head or response.status is None:
            return [], False, b""
        fields = CIMultiDict((name.decode("latin-1"), text.decode(errors="replace")) for name, text in response.fields)
        version, reason = aiohttp.HttpVersion(*map(int, response.version.split(b"."))), response.reason.strip()
        head = version, response.status, reason.decode(errors="replace"), CIMultiDictProxy(fields), (*response.fields,)
        return [(RawResponseMessage(*head, False, None, False, False), self._body)], False, b""

    def feed_eof(self) -> None:
        if self._response.status is not None:  # Otherwise the library would fail the body of the previous response.
            self._response.end()
            self._body.feed_eof()

    def pause_reading(self) -> None:
        """Do nothing: without decompression, it is enough that the transport pauses."""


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
