"""Connections to a directory on the event loop, one for each login.

Hundreds of logins may wait for a slow directory at once. With the blocking client of `sdk/connectors/ldap_client.py`,
each would need a thread, and these would compete with the event loop. The rules are the same: the request's
deadline, addresses in order, checked certificates, and no referrals.

Source: RFC 4511, sections 4.14 (StartTLS) and 5.1 (framing).
"""

import asyncio
import ssl
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final
from urllib.parse import urlsplit

from conclave.methods.ldap.messages import Codec, Kind, Message, Search
from conclave.sdk import Unavailable
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.connectors.external_calls import external_call
from conclave.sdk.connectors.failover import in_turn
from conclave.sdk.connectors.http_client import cause_of
from conclave.sdk.connectors.ldap_client import (
    REASON_CHARACTERS_MAX,
    STARTTLS_ADVICE,
    DirectoryRejection,
    DirectorySettings,
    Entry,
    tls_context,
)
from conclave.sdk.connectors.retries import Backoff

CONNECTIONS_MAX: Final = 256
"""Limit of the simultaneous logins of a mount; further ones wait."""
REQUESTS_PER_ITERATION: Final = 8
"""Limit of the requests of a mount that are encoded in one iteration of the event loop; see `Connector.pacing`."""
RECEIVED_BYTES_MAX: Final = 1 << 20
"""Limit of all responses of one login."""
INLINE_BYTES_MAX: Final = 8192
"""Larger messages are decoded in a thread."""
_TOO_MUCH: Final = f"it sends more than {RECEIVED_BYTES_MAX} bytes"
_SEQUENCE: Final = 0x30
"""The first byte of every LDAP message: the tag of a SEQUENCE in BER, the encoding of LDAP."""
_BUSY: Final = frozenset({51, 52})
"""The result codes `busy` and `unavailable`."""


class Connector:
    """Opens the connections of one mount.

    Attributes:
        pacing: held for one event loop iteration by each request, whose encoding takes up to a millisecond. So a burst of
            logins does not delay other work.
    """

    def __init__(self, settings: DirectorySettings) -> None:
        self.settings = settings
        self.pacing = asyncio.Semaphore(REQUESTS_PER_ITERATION)
        self._loading = asyncio.Lock()
        self._slots = asyncio.Semaphore(CONNECTIONS_MAX)
        self._loaded: tuple[Codec, ssl.SSLContext | None] | None = None

    @external_call("ldap", "session")
    async def run[T](self, work: Callable[[Connection], Awaitable[T]]) -> T:
        """Run `work` on a new connection; if that fails, on a connection to the next address.

        Raises:
            Unavailable: no address gives valid responses in time.
        """
        async with self._loading:
            if self._loaded is None:
                self._loaded = await asyncio.to_thread(self._load)
        backoff = Backoff()
        # This wait needs no timeout: each login that has a slot ends by its own deadline.
        async with self._slots:
            while True:
                failures: dict[str, Exception] = {}
                for url, seconds in in_turn(self.settings.urls):
                    codec, tls = self._loaded
                    connection = Connection(self, url, seconds, codec, tls)
                    try:
                        await connection.open()
                        return await work(connection)
                    except (OSError, EOFError, ValueError, DirectoryRejection) as error:
                        failures[url] = error
                    finally:
                        connection.close()
                # All addresses have failed. `pause` waits before the next round, or returns False if none is left.
                is_worth_retrying = any(map(_is_temporary, failures.values()))
                if not (is_worth_retrying and await backoff.pause()):
                    raise Unavailable(*(f"{url}: {_cause(error)}" for url, error in failures.items()))

    async def aclose(self) -> None:
        """Do nothing: each login closes its own connection."""

    def _load(self) -> tuple[Codec, ssl.SSLContext | None]:
        has_tls = self.settings.starts_tls or any(url.lower().startswith("ldaps:") for url in self.settings.urls)
        return Codec(), tls_context(self.settings) if has_tls else None


class Connection:
    """One connection. Its methods raise `DirectoryRejection` for a result code; `Connector.run` handles other failures."""

    def __init__(
        self, connector: Connector, url: str, seconds: float, codec: Codec, tls: ssl.SSLContext | None
    ) -> None:
        self.url = url
        self._settings = connector.settings
        self._pacing = connector.pacing
        self._codec = codec
        self._tls = tls
        self._first_response_by = time.monotonic() + seconds
        self._reader = asyncio.StreamReader()
        self._transport: asyncio.Transport | None = None
        self._last_id = 0  # of the last request; they are numbered from 1

    async def open(self) -> None:
        """Connect, with TLS if the address or the settings require it."""
        address = urlsplit(self.url)
        loop = asyncio.get_running_loop()
        host = address.hostname or ""
        is_secure = address.scheme == "ldaps"
        async with asyncio.timeout(min(self._settings.connect_seconds, self._seconds_left())):
            port = address.port or (636 if is_secure else 389)
            self._transport, _ = await loop.create_connection(partial(_Receiver, self._reader), host, port)
            if self._settings.starts_tls and not is_secure:
                try:
                    await self._request(self._codec.start_tls, Kind.EXTENDED)
                except DirectoryRejection as rejection:
                    raise DirectoryRejection(f"{rejection}{STARTTLS_ADVICE}", rejection.code) from None
            if self._settings.starts_tls or is_secure:
                assert self._tls is not None, "the connector loads it for these settings"
                self._reader = asyncio.StreamReader()  # Bytes that arrived without TLS must not count as responses.
                # A failed handshake closes the plain transport, so `close` must not use it.
                plain, self._transport = self._transport, None
                self._transport = await loop.start_tls(plain, _Receiver(self._reader), self._tls, server_hostname=host)

    async def bind(self, user: str, password: str) -> None:
        """Log in as a user."""
        await self._request(partial(self._codec.bind, user=user, password=password), Kind.BIND)

    async def bind_as_reader(self, user: str, password: str) -> None:
        """Log in with the method's own account; anonymously without a user."""
        await self._request(partial(self._codec.own_bind, user=user, password=password), Kind.BIND)

    async def search(self, search: Search) -> list[Entry]:
        """Return the entries of all pages."""
        entries: list[Entry] = []
        cookie = b""  # the directory's position in the result; empty before the first page, and after the last
        while True:
            page, cookie = await self._request(partial(self._codec.search, search=search, cookie=cookie), Kind.SEARCH)
            entries += page
            if not (cookie and search.page_size):
                return entries

    def close(self) -> None:
        """Close the connection without waiting for the directory."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(self._codec.unbind(self._last_id + 1))
            self._transport.abort()

    async def _request(self, encode: Callable[[int], bytes], expected: Kind) -> tuple[list[Entry], bytes]:
        """Send a request; return the entries before its result, and the result's cookie."""
        self._last_id += 1
        async with self._pacing:
            if self._transport is None or self._transport.is_closing():
                raise EOFError
            self._transport.write(encode(self._last_id))
            await asyncio.sleep(0)  # holds `pacing` until the next iteration
        entries = []
        async with asyncio.timeout(min(self._settings.request_seconds, self._seconds_left())):
            while (message := await self._receive()).kind in (Kind.ENTRY, Kind.REFERENCE):
                if message.entry is not None:
                    entries.append(message.entry)
                await asyncio.sleep(0)  # Thousands of entries may already be in the buffer.
        if message.kind is not expected:
            raise ValueError("its response is of another kind than the request")
        if message.code in _BUSY:
            raise ConnectionError("it is busy or shutting down")
        if message.code:
            raise DirectoryRejection(f"{expected.name.lower()} request failed: {message.text}", message.code)
        return entries, message.cookie

    def _seconds_left(self) -> float:
        # Until its first response, this address may be dead. So connecting and the first request get only its share of the
        # time, which leaves some for the other addresses. Later requests may use all that is left.
        return self._first_response_by - time.monotonic() if self._last_id <= 1 else seconds_left()

    async def _receive(self) -> Message:
        head = await self._reader.readexactly(2)
        if head[0] != _SEQUENCE:
            raise ValueError("its response is not an LDAP message")
        # In BER, a byte below 0x80 is the length itself. 0x80 + N means that the length is in the next N bytes.
        long_length = await self._reader.readexactly(head[1] - 0x80) if head[1] > 0x80 else b""
        length = int.from_bytes(long_length or head[1:])
        if length > RECEIVED_BYTES_MAX:
            raise ValueError(_TOO_MUCH)
        content = head + long_length + await self._reader.readexactly(length)
        decode = self._codec.decode
        message = decode(content) if length <= INLINE_BYTES_MAX else await asyncio.to_thread(decode, content)
        if message.id != self._last_id:
            raise ValueError("its response belongs to another request")
        return message


class _Receiver(asyncio.Protocol):
    """Passes a limited number of bytes to a reader."""

    def __init__(self, reader: asyncio.StreamReader) -> None:
        self._reader = reader
        self._received_bytes = 0

    def data_received(self, data: bytes) -> None:
        self._received_bytes += len(data)
        if self._received_bytes > RECEIVED_BYTES_MAX:
            self._reader.set_exception(ValueError(_TOO_MUCH))
        else:
            self._reader.feed_data(data)

    def connection_lost(self, exc: Exception | None) -> None:
        if exc is None:
            self._reader.feed_eof()
        else:
            self._reader.set_exception(exc)


def _is_temporary(error: Exception) -> bool:
    """Tell whether the directory is busy or has dropped the connection. One that is down is reported at once."""
    return isinstance(error, EOFError | ConnectionError) and not isinstance(error, ConnectionRefusedError)


def _cause(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "no response in time"
    if isinstance(error, EOFError):
        return "it has closed the connection"
    return cause_of(error) if isinstance(error, OSError) else str(error)[:REASON_CHARACTERS_MAX]
