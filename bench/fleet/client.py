"""An HTTPS client that checks each response, and takes little of the cores that it shares with the servers.

wrk cannot replace it: its scripts do not know which request a response belongs to, and cannot close a connection.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

import httptools
import msgspec
from cryptography.hazmat.primitives.asymmetric import ec
from OpenSSL import SSL

from bench.harness.load import LoadFailed
from bench.harness.preparing import FILL_CONNECTIONS

HOST: Final = "127.0.0.1"
ITEM_SECONDS_MAX: Final = 120
TLS_RECORD_BYTES_MAX: Final = 16_384
JSON: Final = "application/json"


def tls_context(identity: tuple[Path, Path] | None = None) -> SSL.Context:
    """Return the TLS settings of clients; `identity` is a certificate and its key."""
    # Verifying certificates costs the servers nothing, and would take CPU time from them. No session is resumed.
    context = SSL.Context(SSL.TLS_CLIENT_METHOD)
    # A machine may prefer P-384, which is much slower than the X25519 of Go's clients. pyOpenSSL cannot choose X25519.
    context.set_tmp_ecdh(ec.SECP256R1())
    if identity:
        context.use_certificate_file(str(identity[0]))
        context.use_privatekey_file(str(identity[1]))
    return context


_TLS: Final = tls_context()


class Client:
    """Sends one request at a time to a local port. It connects when it has no open connection."""

    def __init__(self, port: int, prefix: str = "/v1/", *, tls: SSL.Context = _TLS) -> None:
        self._port = port
        self._tls = tls
        self._prefix = prefix
        self._connection: _Connection | None = None

    async def request(
        self, method: str, path: str, headers: str, body: str = "", *, expected: str = "", content_type: str = JSON
    ) -> bytes:
        """Return the response's body. `headers` are complete lines, and each character of `body` and `expected` is a byte.

        Raises:
            LoadFailed: the response is an error, or does not contain `expected`.
            OSError: there is no response.
        """
        if self._connection is None or self._connection.is_closed:
            self._connection = _Connection(self._port, self._tls)
        if body:
            headers += f"Content-Type: {content_type}\r\nContent-Length: {len(body)}\r\n"
        text = f"{method} {self._prefix}{path} HTTP/1.1\r\nHost: {HOST}:{self._port}\r\n{headers}\r\n{body}"
        status, content = await self._connection.send(text.encode("latin-1"))
        if status >= 300:
            raise LoadFailed(f"{method} {path}: {status} {content[:200]!r}")
        if expected.encode("latin-1") not in content:
            raise LoadFailed(f"{method} {path}: the response lacks {expected}")
        return content

    async def post(self, path: str, headers: str, fields: Any) -> Any:
        """Send JSON, and return the response's JSON, if any."""
        content = await self.request("POST", path, headers, msgspec.json.encode(fields).decode())
        return msgspec.json.decode(content) if content else None

    def close(self) -> None:
        if self._connection:
            self._connection.close()
            self._connection = None


async def for_each[T](
    items: Iterable[T], send: Callable[[Client, T], Awaitable[object]], port: int, prefix: str = "/v1/"
) -> None:
    """Call `send` for each item, on many connections."""
    remaining = iter(items)

    async def work() -> None:
        with closing(Client(port, prefix)) as client:
            for item in remaining:
                async with asyncio.timeout(ITEM_SECONDS_MAX):
                    await send(client, item)

    await run_all(work() for _ in range(FILL_CONNECTIONS))


async def run_all(coroutines: Iterable[Coroutine[None, None, None]]) -> None:
    """Run coroutines at the same time. The first error cancels the others, and is raised."""
    try:
        async with asyncio.TaskGroup() as tasks:
            for each in coroutines:
                tasks.create_task(each)
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


class _Connection:
    """It never waits to connect or to write: the server is local, and one request fits into the socket's buffer."""

    def __init__(self, port: int, tls: SSL.Context) -> None:
        self.is_closed = False
        self._socket = socket.create_connection((HOST, port))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.setblocking(False)
        self._tls = SSL.Connection(tls, self._socket)
        self._tls.set_connect_state()
        self._unsent = b""
        self._chunks: list[bytes] = []
        self.on_body = self._chunks.append
        self._parser = httptools.HttpResponseParser(self)
        self._loop = asyncio.get_running_loop()
        self._response: asyncio.Future[tuple[int, bytes]] = self._loop.create_future()
        self._loop.add_reader(self._socket.fileno(), self._advance)

    def send(self, request: bytes) -> Awaitable[tuple[int, bytes]]:
        self._chunks.clear()
        self._unsent, self._response = request, self._loop.create_future()
        self._advance()
        return self._response

    def _advance(self) -> None:
        try:
            if self._unsent:
                self._tls.sendall(self._unsent)  # The first request waits for the handshake.
                self._unsent = b""
            else:
                self._parser.feed_data(self._tls.recv(TLS_RECORD_BYTES_MAX))
        except SSL.WantReadError:
            pass
        except (SSL.Error, httptools.HttpParserError) as error:
            self.close()
            if not self._response.done():
                self._response.set_exception(ConnectionError(f"no response: {error!r}"))

    def on_message_complete(self) -> None:
        if not self._response.done():
            self._response.set_result((self._parser.get_status_code(), b"".join(self._chunks)))
        if not self._parser.should_keep_alive():
            self.close()

    def close(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            self._loop.remove_reader(self._socket.fileno())
            with suppress(SSL.Error):
                self._tls.shutdown()
            self._socket.close()
