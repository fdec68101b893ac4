"""Relays for contract tests: TCP proxies between a server and its external systems, such as a database.

A test wants to cause a fault at an exact point, such as "the system has performed the second call, but its response is
lost". So the relays count the calls, and can hold one of them, before or after its effect. The test then cuts, throttles or
releases that call. In this file, the *client* is the server under test, and the *system* is the external one.

In HTTP, a call is a request. In any other protocol, it is what a client sends before the system responds. A call has had
its effect when the first bytes of the response arrive.
"""

import asyncio
import re
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct

from conclave.sdk.connectors.http_client import Reply

READ_BYTES_MAX: Final = 1024 * 1024
SHOWN_BYTES_MAX: Final = 120
_CONTENT_LENGTH: Final = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)


class Route(Struct, frozen=True):
    """An external system, as `ContractServer.relay` describes it.

    Attributes:
        throttled: returns the HTTP response with which the system rejects a request because there are too many.
        ignores: tells whether a message, such as a heartbeat, is passed on without counting as a call.
        system_tls: the context for connections to the system.
    """

    host: str
    port: int
    is_http: bool
    throttled: Callable[[bytes], Reply]
    ignores: Callable[[bytes], object]
    system_tls: ssl.SSLContext | None


class Call:
    """One call on its connection.

    It arrives, is in the system until the response begins, and is over once that response is passed on. The relay may hold
    it just before or just after its time in the system.

    Attributes:
        released: set it to let a held call go on.
        sent_at: when the system got it, in monotonic seconds; 0 unless the system is working on it.
        is_over: its response was passed on, or its connection has ended.
    """

    def __init__(self, data: bytes, route: Route, client: asyncio.StreamWriter, system: asyncio.StreamWriter) -> None:
        self.data = data
        self.route = route
        self._client = client
        self._system = system
        self.released = asyncio.Event()
        self.sent_at = 0.0
        self.is_over = False

    def __str__(self) -> str:
        """Return the start of its printable text, without HTTP headers."""
        text = re.sub(rb"(?s) HTTP/1.1\r\n.*?\r\n\r\n", b" ", self.data, count=1)
        return re.sub(rb"[^!-~]+", b" ", text)[:SHOWN_BYTES_MAX].decode().strip()

    @property
    def is_in_system(self) -> bool:
        return self.sent_at != 0

    def end(self) -> None:
        """Note that its connection has ended."""
        self.sent_at = 0
        self.is_over = True

    def cut(self) -> None:
        """Break both halves of its connection."""
        self.cut_client()
        self._system.transport.abort()
        self.is_over = True
        self.released.set()

    def cut_client(self) -> None:
        """Break the client's half only, so that the call can still reach the system."""
        self._client.transport.abort()

    def throttle(self) -> None:
        """Respond in place of the system."""
        reply = self.route.throttled(self.data)
        headers = {**reply.headers, "content-length": len(reply.body), "connection": "close"}
        lines = [f"HTTP/1.1 {reply.status} {reply.reason}", *(f"{name}: {value}" for name, value in headers.items())]
        self._client.write("\r\n".join(lines).encode() + b"\r\n\r\n" + reply.body)
        self.is_over = True
        self.released.set()


class Relays:
    """The relays of one server. They run on its event loop.

    Attributes:
        calls: those since `hold`, in their order.
        held: the call that `hold` has asked for, once it is there.
        is_down: whether new connections are broken at once.
    """

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self.held: Call | None = None
        self.is_down = False
        self._wanted_number = 0
        self._is_wanted_after_effect = False
        self._listeners: list[asyncio.Server] = []
        self._connections: set[asyncio.Task[None]] = set()
        self._writers: list[asyncio.StreamWriter] = []

    async def listen(self, route: Route, tls: ssl.SSLContext | None) -> int:
        """Start a relay, and return its port on loopback."""
        self._listeners.append(await asyncio.start_server(partial(self._accept, route), "127.0.0.1", 0, ssl=tls))
        return int(self._listeners[-1].sockets[0].getsockname()[1])

    def hold(self, number: int, *, is_after_effect: bool = False) -> None:
        """Start counting calls from 1, and hold the call with this number until it is released; 0 holds none.

        With `is_after_effect`, the call reaches the system, and its response is held instead.
        """
        self.calls = []
        self.held = None
        self._wanted_number = number
        self._is_wanted_after_effect = is_after_effect

    def busy_seconds(self) -> float:
        """Return for how long a system has been working on a call; 0 if none is."""
        return max((time.monotonic() - call.sent_at for call in self.calls if call.is_in_system), default=0)

    async def go_down(self) -> None:
        """Break all connections, and later ones while `is_down`."""
        self.is_down = True
        for task in self._connections:
            task.cancel()
        while self._writers:
            self._writers.pop().transport.abort()
        await asyncio.gather(*self._connections, return_exceptions=True)

    async def aclose(self) -> None:
        """Stop all relays."""
        await self.go_down()
        for listener in self._listeners:
            listener.close()

    def _accept(self, route: Route, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        if self.is_down:
            client.transport.abort()
        else:
            self._writers.append(client)
            self._connections.add(asyncio.create_task(self._serve(route, requests, client)))

    async def _serve(self, route: Route, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        calls: list[Call] = []  # those of this connection; `self.calls` has those of all connections
        try:
            responses, system = await asyncio.open_connection(route.host, route.port, ssl=route.system_tls)
            self._writers.append(system)
            async with asyncio.TaskGroup() as group:
                group.create_task(self._pass_responses(responses, client, calls))
                while data := await _next_message(requests, is_http=route.is_http):
                    await self._pass_request(Call(data, route, client, system), system, calls)
                # The client is gone. A system may cancel a call when its connection closes, so the relay keeps that
                # connection until the call has had its effect.
                while _call_in_system(calls):  # noqa: ASYNC110  # There is no event for the start of a response.
                    await asyncio.sleep(0.001)
                system.transport.abort()
        finally:
            client.close()
            for call in calls:
                call.end()

    async def _pass_request(self, call: Call, system: asyncio.StreamWriter, calls: list[Call]) -> None:
        # What the client sends before the system has responded belongs to the earlier call.
        is_continuation = _call_in_system(calls) is not None
        if not (is_continuation or call.route.ignores(call.data)):
            calls.append(call)
            self.calls.append(call)
            await self._wait_if_wanted(call, is_after_effect=False)
            if call.is_over or system.is_closing():  # The test may have cut or throttled the call while it was held.
                return
            call.sent_at = time.monotonic()
        if not system.is_closing():
            system.write(call.data)

    async def _pass_responses(
        self, responses: asyncio.StreamReader, client: asyncio.StreamWriter, calls: list[Call]
    ) -> None:
        while data := await _next_message(responses):
            if answered := _call_in_system(calls):
                answered.sent_at = 0
                await self._wait_if_wanted(answered, is_after_effect=True)
                answered.is_over = True
            if not client.is_closing():
                client.write(data)
        client.close()
        for call in calls:
            call.end()

    async def _wait_if_wanted(self, call: Call, *, is_after_effect: bool) -> None:
        is_wanted_call = call in self.calls and self.calls.index(call) + 1 == self._wanted_number
        if is_wanted_call and is_after_effect == self._is_wanted_after_effect:
            self.held = call
            await call.released.wait()


def _call_in_system(calls: list[Call]) -> Call | None:
    """Return the call of one connection that waits for its response. Only the newest can."""
    return calls[-1] if calls and calls[-1].is_in_system else None


async def _next_message(reader: asyncio.StreamReader, *, is_http: bool = False) -> bytes:
    """Return an HTTP request, or whatever has arrived; nothing at the end of the connection."""
    with suppress(OSError, asyncio.IncompleteReadError):
        if not is_http:
            return await reader.read(READ_BYTES_MAX)
        head = await reader.readuntil(b"\r\n\r\n")
        length = _CONTENT_LENGTH.search(head)
        return head + await reader.readexactly(int(length[1]) if length else 0)
    return b""
