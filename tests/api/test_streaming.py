"""Subscriptions over a listener: WebSockets, server-sent events, and the client that reads these."""

import asyncio
import gc
import io
import json
import socket
from contextlib import asynccontextmanager

import pytest
from google.protobuf.struct_pb2 import Struct
from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed, InvalidStatus

from conclave.api import streaming
from conclave.api.listener import Listeners, ListenerSettings
from conclave.cli.command import Call
from conclave.cli.commands.events import subscribe
from conclave.cli.flags import parse_flags
from conclave.client.api import Client
from conclave.client.errors import Rejected
from conclave.client.events import FrameReader, Subscription
from conclave.client.settings import Settings
from conclave.formats.protobuf import message
from conclave.system.events import hub
from tests.e2e.soak.clients import EVENTS, WEBSOCKET
from tests.support.fakes import on_real_loop, started_vault, until
from tests.support.subscriptions import ROUTE, new_token, put, rule


@asynccontextmanager
async def served():
    async with started_vault() as fake:
        listeners = Listeners(fake.vault, [ListenerSettings()], rules=fake.vault.http_rules)
        await listeners.start()
        fake.port = listeners.ports[0]
        fake.listeners = listeners
        try:
            yield fake
        finally:
            await listeners.stop()


def websocket(fake, query="json=true", token="", **more):
    url = f"ws://127.0.0.1:{fake.port}/v1/sys/events/subscribe/kv*?{query}"
    return connect(url, additional_headers={"X-Vault-Token": token or fake.root}, proxy=None, **more)


def client_of(fake, token=""):
    return Client(Settings(f"http://127.0.0.1:{fake.port}", token or fake.root))


def subscribers(fake):
    return fake.pipeline.metrics.event_subscribers.value


async def raw(fake, headers, version="1.1"):
    reader, writer = await asyncio.open_connection("127.0.0.1", fake.port)
    head = (
        f"GET /v1/sys/events/subscribe/* HTTP/{version}\r\nHost: a\r\nX-Vault-Token: {fake.root}\r\n{headers}\r\n\r\n"
    )
    writer.write(head.encode())
    return reader, writer


@on_real_loop
async def test_a_websocket_gets_json_and_resumes_from_the_cursor_of_its_handshake():
    async with served() as fake:
        async with websocket(fake) as first:
            await (await first.ping())
            cursor = first.response.headers["X-Conclave-Cursor"]
        await until(lambda: subscribers(fake) == 0)
        await put(fake, "a", "b,c", "d")

        async with websocket(fake, f"json=true&cursor={cursor}&path=secret/data/b,c&path=secret/data/d") as second:
            lines = [await second.recv(), await second.recv()]

    assert [json.loads(line)["data"]["event"]["metadata"]["path"][12:] for line in lines] == ["b,c", "d"]
    assert lines[0].endswith("}\n")


@on_real_loop
async def test_a_websocket_gets_protobuf_by_default():
    data = message("EventData", id=(1, str), metadata=(2, bytes))
    received = message("EventReceived", event=(1, data), event_type=(3, str))
    async with served() as fake, websocket(fake, "") as stream:
        await put(fake, "a")

        event = received.FromString(await stream.recv())

    assert event.event_type == "kv-v2/data-write"
    assert Struct.FromString(event.event.metadata)["data_path"] == "secret/data/a"


@pytest.mark.parametrize(("cause", "code"), [("revoked", 1008), ("sealed", 1001), ("stopped", 1001), ("long", 1009)])
@on_real_loop
async def test_a_websocket_is_closed_with_a_reason(cause, code):
    async with served() as fake:
        token = await new_token(fake, ROUTE)
        async with websocket(fake, token=token) as stream:
            await {
                "revoked": lambda: fake.write("auth/token/revoke", {"token": token}),
                "sealed": lambda: fake.write("sys/seal"),
                "stopped": fake.listeners.stop,
                "long": lambda: stream.send("a" * 5000),
            }[cause]()

            with pytest.raises(ConnectionClosed) as closed:
                await stream.recv()

        assert closed.value.rcvd.code == code
        await until(lambda: subscribers(fake) == 0)


@on_real_loop
async def test_a_page_of_another_site_needs_cors_for_a_websocket():
    async with served() as fake:
        async with websocket(fake, origin=f"http://127.0.0.1:{fake.port}"):
            pass
        with pytest.raises(InvalidStatus, match="403"):
            await websocket(fake, origin="https://shop.example")

        await fake.write("sys/config/cors", {"allowed_origins": ["https://shop.example"]})

        async with websocket(fake, origin="https://shop.example"):
            pass
        with pytest.raises(InvalidStatus, match="403"):
            await websocket(fake, origin="https://other.example")


@on_real_loop
async def test_an_incomplete_handshake_is_rejected():
    async with served() as fake:
        reader, writer = await raw(fake, "Upgrade: websocket\r\nConnection: Upgrade")

        response = await reader.read()
        writer.close()

        assert response.startswith(b"HTTP/1.1 400 ")
        assert b"Sec-WebSocket-Key" in response
        assert subscribers(fake) == 0


@on_real_loop
async def test_an_old_client_gets_events_without_chunks():
    async with served() as fake:
        reader, writer = await raw(fake, "Accept: text/event-stream", "1.0")

        head, first = await reader.readuntil(b"\r\n\r\n"), await reader.readuntil(b"\n\n")
        writer.close()

    assert b"content-type: text/event-stream" in head
    assert first.startswith(b"retry: 1000\nid: ")
    assert first.endswith(b"\nevent: checkpoint\n\n")


@on_real_loop
async def test_a_client_that_reads_nothing_is_disconnected(monkeypatch):
    def is_gone_after_a_sweep():
        fake.listeners._listeners[0].sweep()
        return subscribers(fake) == 0

    monkeypatch.setattr(streaming, "SEND_BUFFER_BYTES", 1024)
    async with served() as fake:
        with socket.socket() as deaf:
            deaf.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
            deaf.connect(("127.0.0.1", fake.port))
            head = f"GET /v1/sys/events/subscribe/* HTTP/1.1\r\nHost: a\r\nX-Vault-Token: {fake.root}\r\n"
            deaf.send(f"{head}Accept: text/event-stream\r\n\r\n".encode())
            await until(lambda: subscribers(fake) == 1)

            await put(fake, *["a" * 200] * 120)

            await until(is_gone_after_a_sweep)


@on_real_loop
async def test_the_client_reconnects_with_its_cursor_until_its_token_is_revoked(monkeypatch):
    async with served() as fake:
        token = await new_token(fake, ROUTE + rule("secret/*"))
        items = iter(Subscription(client_of(fake, token), "kv*", print))
        assert await asyncio.to_thread(next, items) is None
        with monkeypatch.context() as patch:
            patch.setattr(hub, "WAITING_MAX", 0)
            await put(fake, "a", "b")

        again, *changes = [await asyncio.to_thread(next, items) for _ in range(3)]
        await fake.write("auth/token/revoke", {"token": token})

        assert again is None
        assert [each.metadata["path"] for each in changes] == ["secret/data/a", "secret/data/b"]
        with pytest.raises(Rejected, match="code 403"):
            await asyncio.to_thread(next, items)


@on_real_loop
async def test_the_client_reports_a_cursor_that_is_too_old():
    async with served() as fake:
        with pytest.raises(Rejected, match="Code: 410"):
            await asyncio.to_thread(list, Subscription(client_of(fake), "*", print, cursor="0" * 16 + "-1"))


@on_real_loop
async def test_the_command_says_why_it_would_stay_silent():
    async with served() as fake:
        environment = {"VAULT_ADDR": f"http://127.0.0.1:{fake.port}", "VAULT_TOKEN": await new_token(fake, ROUTE)}
        out, err = io.StringIO(), InterruptedAfter(2)
        values = parse_flags(subscribe.all_flags, ["-timeout=10s"], environment)[0]
        call = Call(values, ["kv"], environment=environment, stdin=io.StringIO(), stdout=out, stderr=err)

        assert await asyncio.to_thread(subscribe.run, call) == 0

    assert out.getvalue() == ""
    assert all(each in err.getvalue() for each in ('mean "kv*"', 'capability "subscribe"', "subscribe_event_types"))


@on_real_loop
async def test_the_command_prints_a_line_for_each_event():
    async with served() as fake:
        async with websocket(fake) as first:
            cursor = first.response.headers["X-Conclave-Cursor"]
        await put(fake, "a", "b", "c")
        out = InterruptedAfter(2)
        environment = {"VAULT_ADDR": f"http://127.0.0.1:{fake.port}", "VAULT_TOKEN": fake.root}
        words = [f"-cursor={cursor}", "-path=secret/*", "-filter=data_path != secret/data/a", "-timeout=1m"]
        values = parse_flags(subscribe.all_flags, words, environment)[0]
        call = Call(values, ["kv*"], environment=environment, stdin=io.StringIO(), stdout=out, stderr=io.StringIO())

        assert await asyncio.to_thread(subscribe.run, call) == 0

    paths = [json.loads(line)["data"]["event"]["metadata"]["path"] for line in out.getvalue().splitlines()]
    assert paths == ["secret/data/b", "secret/data/c"]


class InterruptedAfter(io.StringIO):
    """The terminal of a user who presses Ctrl-C after some lines."""

    def __init__(self, lines):
        super().__init__()
        self._lines = lines

    def write(self, text):
        count = super().write(text)
        if self.getvalue().count("\n") == self._lines:
            raise KeyboardInterrupt
        return count


def test_frames_may_be_split_anywhere():
    stream, reader = ": note\r\nretry: 5\nid: 1\r\n\r\nevent: error\ndata: ä\ndata:b\n\n".encode(), FrameReader()

    frames = [frame for byte in stream for frame in reader.feed(bytes([byte]))]

    assert frames == [("1", "", ""), ("", "error", "ä\nb")]


@pytest.mark.parametrize("headers", [EVENTS, WEBSOCKET], ids=["events", "websocket"])
@pytest.mark.parametrize("is_ended_by_node", [False, True])
@on_real_loop
async def test_a_departed_subscriber_is_freed_without_the_garbage_collector(headers, is_ended_by_node, request):
    def remaining():
        return sum(type(each).__name__ in {"Streaming", "Subscriber", "ServerProtocol"} for each in gc.get_objects())

    request.addfinalizer(gc.enable)
    gc.disable()
    async with served() as fake:
        before = remaining()
        reader, writer = await raw(fake, headers.strip())
        await reader.readuntil(b"\r\n\r\n")

        if is_ended_by_node:
            fake.vault.seal()
            await reader.read(1)
        writer.close()

        await until(lambda: not fake.listeners.capacity.occupants and remaining() <= before)
