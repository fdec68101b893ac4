"""The connections of an HTTP client are reused, and closed when they are not needed."""

import asyncio
import socket
from contextlib import aclosing, asynccontextmanager, closing, suppress

import pytest

from conclave.sdk.connectors import http_pool
from conclave.sdk.connectors.http_client import HttpClient, HttpSettings
from conclave.sdk.errors import Unavailable
from tests.support.fakes import on_real_loop
from tests.support.outside import outside_server

BURST = 12


@asynccontextmanager
async def connected():
    """Yield a function that makes simultaneous calls, and the server's task for each connection."""
    tasks, all_arrived = [], asyncio.Barrier(BURST)

    async def serve(reader, writer):
        tasks.append(asyncio.current_task())
        with closing(writer), suppress(asyncio.IncompleteReadError):
            while await reader.readuntil(b"\r\n\r\n"):
                await all_arrived.wait()
                writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        async with aclosing(
            HttpClient(HttpSettings(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"))
        ) as client:
            yield lambda: asyncio.gather(*(client.call("GET", "/") for _ in range(BURST))), tasks
        await asyncio.wait(tasks)


@on_real_loop
async def test_simultaneous_calls_keep_their_connections():
    async with connected() as (burst, tasks):
        await burst()
        await burst()

        assert len(tasks) == BURST


@on_real_loop
async def test_the_connections_of_a_burst_are_closed_later(monkeypatch):
    monkeypatch.setattr(http_pool, "SPARE_SECONDS", 0.01)
    async with connected() as (burst, tasks):
        await burst()

        await asyncio.wait(tasks)


@on_real_loop
async def test_tcp_probes_a_connection_long_before_it_is_closed_as_idle():
    async def serve(reader, writer):
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n")
            await reader.read()

    async with (
        await asyncio.start_server(serve, "127.0.0.1", 0) as server,
        aclosing(HttpClient(HttpSettings(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"))) as client,
        client.stream("GET", "/", b"", {}) as reply,
    ):
        sock = reply.connection.transport.get_extra_info("socket")

        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) < http_pool.SPARE_SECONDS / 10


@on_real_loop
async def test_a_client_sends_the_login_of_its_address_until_it_is_closed():
    with outside_server(lambda _: (204, None)) as server:
        async with aclosing(HttpClient(HttpSettings(server.address.replace("//", "//bob:p%40ss@")))) as client:
            await client.call("GET", "/")

        with pytest.raises(Unavailable, match="have just been changed"):
            await client.call("GET", "/")
        assert [each.basic_login for each in server.asked] == [("bob", "p@ss")]
