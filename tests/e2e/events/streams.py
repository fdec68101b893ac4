"""A client for both kinds of event stream, written from the documentation. It shares no code with Conclave's."""

import asyncio
import contextlib
import json
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import ConnectionClosed, InvalidMessage, InvalidStatus

SSE: Final = "sse"
WEBSOCKET: Final = "websocket"
_STATUS_OF_CLOSE_CODE: Final = {1001: 503, 1013: 429, 1008: 403, 4410: 410, 1006: 0}


class Ended(Exception):
    """A stream was refused or has ended, with an HTTP status; 0 if the connection failed."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(f"{status} {reason}")
        self.status = status


class Message(NamedTuple):
    """A position in the stream, and the event there, if any. A stream's first message has none."""

    cursor: str
    event: Any = None


async def messages(protocol: str, port: int, token: str, target: str, cursor: str = "") -> AsyncGenerator[Message]:
    """Subscribe at a loopback port. `target` is the type with a query: "*?path=secret/*".

    Raises:
        Ended: at the end of every stream.
    """
    read = _sse if protocol == SSE else _websocket
    try:
        async with contextlib.aclosing(read(port, token, f"/v1/sys/events/subscribe/{target}", cursor)) as stream:
            async for message in stream:
                yield message
    except (OSError, EOFError, InvalidMessage) as error:
        raise Ended(0, type(error).__name__) from error
    raise Ended(0, "end of the response")


async def _sse(port: int, token: str, path: str, cursor: str) -> AsyncGenerator[Message]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        lines = [f"GET {path} HTTP/1.1", "Host: conclave", "Accept: text/event-stream", f"X-Vault-Token: {token}"]
        lines += [f"Last-Event-ID: {cursor}"] if cursor else []
        writer.write("\r\n".join([*lines, "\r\n"]).encode())
        first, *others = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        if (status := int(first.split()[1])) != 200:
            length = int(dict(line.lower().split(": ", 1) for line in others)["content-length"])
            raise Ended(status, (await reader.readexactly(length)).decode())
        async for fields in _frames(reader):
            if fields.get("event") == "error":
                raise Ended(json.loads(fields["data"])["status"], fields["data"])
            if "id" in fields:
                yield Message(fields["id"], json.loads(fields.get("data", "null")))
    finally:
        writer.transport.abort()


async def _frames(reader: asyncio.StreamReader) -> AsyncIterator[dict[str, str]]:
    rest = b""
    while size := int(await reader.readuntil(b"\r\n"), 16):
        *frames, rest = (rest + (await reader.readexactly(size + 2))[:-2]).split(b"\n\n")
        for frame in frames:
            yield dict(line.split(": ", 1) for line in frame.decode().split("\n") if not line.startswith(":"))


async def _websocket(port: int, token: str, path: str, cursor: str) -> AsyncGenerator[Message]:
    query = "json=true" + (f"&cursor={quote(cursor)}" if cursor else "")
    url = f"ws://127.0.0.1:{port}{path}{'&' if '?' in path else '?'}{query}"
    try:
        socket: ClientConnection = await connect(
            url, additional_headers={"X-Vault-Token": token}, proxy=None, open_timeout=None
        )
    except InvalidStatus as error:
        raise Ended(error.response.status_code, bytes(error.response.body).decode()) from error
    try:
        assert socket.response is not None
        yield Message(socket.response.headers["X-Conclave-Cursor"])
        while True:
            event = json.loads(await socket.recv())
            yield Message(event["cursor"], event)
    except ConnectionClosed as error:
        code = error.rcvd.code if error.rcvd else 1006
        raise Ended(_STATUS_OF_CLOSE_CODE.get(code, code), str(error)) from error
    finally:
        socket.transport.abort()
