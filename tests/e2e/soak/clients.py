"""Clients that are light enough to run by the thousand."""

import asyncio
import functools
import json
import re
from typing import Any, NamedTuple, Self

from tests.e2e.soak.usage import usage_of
from tests.support.harness import Node

RESPONSE_SECONDS_MAX = 60
LARGE = {"value": "0123456789" * 50_000}
LARGE_PATH = "secret/data/large"
EVENTS = "Accept: text/event-stream\r\n"
WEBSOCKET = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
WEBSOCKET += "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"

_context_of = functools.cache(Node.context)


class Reply(NamedTuple):
    status: int
    head: bytes
    body: Any


class Client:
    """One connection, opened by the first request, and again if the server has closed it."""

    reader: asyncio.StreamReader

    def __init__(self, node: Node, token: str) -> None:
        self._node, self._token = node, token
        self._writer: asyncio.StreamWriter | None = None

    async def ask(self, method: str, path: str, body: Any = None, *, token: str = "", headers: str = "") -> Reply:
        """Send a request. The body of a stream remains in `reader`."""
        text = "" if body is None else json.dumps(body)
        headers += f"Host: a\r\nX-Vault-Token: {token or self._token}\r\nContent-Length: {len(text)}\r\n"
        async with asyncio.timeout(RESPONSE_SECONDS_MAX):
            if self._writer is None:
                port, context = self._node.api_port, _context_of(self._node)
                self.reader, self._writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
            self._writer.write(f"{method} /v1/{path} HTTP/1.1\r\n{headers}\r\n{text}".encode())
            head = await self.reader.readuntil(b"\r\n\r\n")
            length = re.search(rb"content-length: (\d+)", head)
            content = await self.reader.readexactly(int(length[1])) if length else b""
        if b"connection: close" in head and b"chunked" not in head:
            self.close()
        return Reply(int(head[9:12]), head, json.loads(content) if content else None)

    def close(self) -> None:
        if self._writer is not None:
            self._writer.transport.abort()
            self._writer = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


async def idle_clients_mb(node: Node, token: str, count: int, path: str = LARGE_PATH, body: Any = None) -> float:
    """Return the memory that clients add which send one request, eight at a time, and then idle."""
    clients, before = [Client(node, token) for _ in range(count)], usage_of(node)

    async def use(some: list[Client]) -> None:
        for client in some:
            for _ in range(3):  # An election may come between.
                if (reply := await client.ask("POST" if body else "GET", path, body)).status != 503:
                    break
            assert reply.status == 200, reply

    try:
        await asyncio.gather(*(use(clients[first::8]) for first in range(8)))
        after = usage_of(node)
        assert after.descriptors > count, "the clients are no longer connected"
        return after.memory_mb - before.memory_mb
    finally:
        for client in clients:
            client.close()
