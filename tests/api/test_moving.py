"""Connections between the listeners of a main process and of a worker, both on one event loop."""

import asyncio
import contextlib
import functools
import os
import socket

import pytest
import uvloop

from conclave.api import moving
from conclave.api.acceptor import ProxyRules
from conclave.api.listener import Listeners, ListenerSettings
from conclave.api.listener_context import Passage
from conclave.api.protocol.proxy_headers import Networks
from conclave.sdk.engine import Response
from tests.api.conftest import FakeVault, Served
from tests.support.fakes import until

MOVE = moving.TO_MAIN.score_to_move
PROXY = ProxyRules("use_always", Networks([]))
PROXY_HEADER = b"PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n"


class Process(FakeVault):
    """Responds with its name; to "audited" at the end of the iteration, and to a path that starts with "write" later."""

    def __init__(self, name, settings):
        super().__init__()
        self.respond = lambda request: Response({"by": name, "path": request.path, "pad": "x" * self.pad_bytes})
        self.pad_bytes = 0
        self.listeners = Listeners(self, [settings])

    def handle(self, request, done):
        self.is_late = request.path.startswith(("write", "audited"))
        if request.path.startswith("write"):
            done = functools.partial(asyncio.get_running_loop().call_soon, done)
        super().handle(request, done)


class Node:
    """Stands in for the pool; it gives every new connection to the worker."""

    metrics_page = sync_config = None

    def __init__(self, settings):
        self.main, self.worker = Process("main", settings), Process("worker", settings)
        self.is_spare, self.can_send, self.offers = False, True, []
        self.connect = Served(self.main.listeners, self.main).connect
        self.main.listeners.share(self)
        passage = Passage(True, functools.partial(self._send, self.main), self.has_spare_cores)
        self.worker.listeners.start_as_worker(lambda: None, None, lambda _: passage)

    def has_spare_cores(self):
        return self.is_spare

    def hand_over(self, _listener, descriptor, *, is_idle):
        self.offers.append(is_idle)
        return self._send(self.worker, descriptor)

    def pass_on(self, _listener, descriptor):
        return descriptor is None or self._send(self.worker, descriptor)

    def _send(self, to, descriptor):
        if descriptor is None:
            to.listeners.expect(0)
        elif self.can_send:
            to.listeners.adopt(0, socket.socket(fileno=os.dup(descriptor)))
        return self.can_send


@contextlib.asynccontextmanager
async def running(**settings):
    node = Node(ListenerSettings(**settings))
    await node.main.listeners.start()
    try:
        yield node
    finally:
        await asyncio.gather(node.main.listeners.stop(), node.worker.listeners.stop())


def on_uvloop(test):
    return functools.wraps(test)(lambda **named: uvloop.run(test(**named)))


def request(path):
    return b"PUT /v1/%b HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}" % path.encode()


async def servers_of(client, paths):
    """Send requests one after the other, and return who has served each."""
    found = []
    for path in paths:
        client.send(request(path))
        found.append((await client.receive()).partition(b'"by":"')[2].partition(b'"')[0].decode())
    return found


@contextlib.asynccontextmanager
async def at_worker(node):
    async with node.connect() as client:
        await servers_of(client, ["read"])
        yield client


@pytest.mark.parametrize(
    ("is_spare", "path", "expected"),
    [(False, "read", ["main", "worker"]), (False, "write", ["main", "main"]), (True, "write", ["worker", "worker"])],
)
@on_uvloop
async def test_a_new_connection_goes_to_a_worker_only_if_that_pays(is_spare, path, expected):
    async with running() as node:
        node.is_spare = is_spare
        async with node.connect() as client:
            assert await servers_of(client, [path] * 2) == expected


@on_uvloop
async def test_a_new_connection_is_offered_once_and_not_after_its_last_request():
    async with running() as node:
        node.can_send = False
        async with node.connect() as client:
            client.send(request("read").replace(b"Host", b"Connection: close\r\nHost"))
            await client.rest()
        async with node.connect() as first, node.connect() as second:
            await servers_of(second, ["write"])
            assert await servers_of(first, ["read"] * 3) == ["main"] * 3

    assert node.offers == [False]


@on_uvloop
async def test_a_writer_moves_to_the_main_process_and_back_when_it_reads():
    reads = moving.TO_WORKER.score_to_move
    async with running() as node, at_worker(node) as client:
        assert await servers_of(client, ["write"] * (MOVE + 2)) == ["worker"] * MOVE + ["main"] * 2
        assert await servers_of(client, ["read"] * (reads + 2)) == ["main"] * reads + ["worker"] * 2


@on_uvloop
async def test_a_reader_whose_records_are_batched_goes_to_a_worker_and_stays():
    async with running() as node, node.connect() as client:
        assert await servers_of(client, ["audited"] * (1 + 2 * MOVE)) == ["main"] + ["worker"] * 2 * MOVE


@on_uvloop
async def test_workers_take_writes_while_there_are_spare_cores():
    async with running() as node, at_worker(node) as client:
        node.is_spare = True
        assert set(await servers_of(client, ["write"] * 2 * MOVE)) == {"worker"}
        node.is_spare = False
        assert await servers_of(client, ["write"] * 2) == ["worker", "main"]
        node.is_spare = True
        assert await servers_of(client, ["write"] * 2) == ["main", "worker"]


@on_uvloop
async def test_a_mixed_connection_stays_where_it_is(monkeypatch):
    monkeypatch.setattr(moving, "TO_WORKER", moving.TO_WORKER._replace(score_to_move=8))
    mixed = ["write", "read", "read"] * 50
    async with running() as node, at_worker(node) as client:
        assert set(await servers_of(client, mixed)) == {"worker"}
        await servers_of(client, ["write"] * MOVE)
        assert set(await servers_of(client, mixed)) == {"main"}


@on_uvloop
async def test_a_connection_stays_while_the_other_process_cannot_take_it():
    async with running() as node, at_worker(node) as client:
        node.can_send = False
        assert set(await servers_of(client, ["write"] * 2 * MOVE)) == {"worker"}
        node.can_send = True
        assert await servers_of(client, ["write"] * 2) == ["worker", "main"]


@on_uvloop
async def test_no_pipelined_byte_is_lost_wherever_the_input_is_cut():
    async with running() as node:
        for cut in range(len(request("write/b")) + 1):
            async with at_worker(node) as client:
                await servers_of(client, ["write"] * (MOVE - 1))
                client.send(request("write/a") + request("write/b")[:cut])
                assert b"write/a" in await client.receive()
                client.send(request("write/b")[cut:])
                assert b"write/b" in await client.receive()
                assert await servers_of(client, ["write"]) == ["main"]


@on_uvloop
async def test_a_response_that_is_not_sent_yet_is_not_overtaken():
    async with running() as node, at_worker(node) as client:
        await servers_of(client, ["write"] * (MOVE - 1))
        node.worker.pad_bytes = 16 << 20
        client.send(request("write/large"))
        await until(lambda: len(node.worker.requests) == MOVE)
        client.send(request("write/next"))

        large, following = await client.receive(), await client.receive()

    assert large.count(b"x" * (1 << 20)) == 16
    assert b"HTTP" not in large[4:]
    assert b"write/next" in following


@pytest.mark.parametrize("pipelined", [0, 1])
@on_uvloop
async def test_a_connection_with_state_is_closed_and_its_successor_stays_in_the_main_process(pipelined):
    async with running(proxy=PROXY) as node:
        async with node.connect() as client:
            client.send(PROXY_HEADER)
            assert set(await servers_of(client, ["write"] * moving.TO_MAIN.score_to_reconnect)) == {"worker"}
            client.send(request("write") * (1 + pipelined))
            responses = await client.rest()
        async with node.connect() as first:
            first.send(PROXY_HEADER)
            assert await servers_of(first, ["write"]) == ["main"]
        async with node.connect() as second:
            second.send(PROXY_HEADER)
            assert await servers_of(second, ["write"]) == ["worker"]

    assert (responses.count(b"200 OK"), responses.count(b"connection: close")) == (1 + pipelined, 1)


@on_uvloop
async def test_a_request_that_crosses_the_last_response_does_not_cut_it_off():
    async with running(proxy=PROXY) as node, node.connect() as client:
        client.send(PROXY_HEADER)
        await servers_of(client, ["write"] * moving.TO_MAIN.score_to_reconnect)
        node.worker.pad_bytes = 16 << 20
        client.send(request("read/large"))
        await client.receive(is_head=True)
        client.send(request("read/next"))

        body = await client.rest()

    assert body.count(b"x" * (1 << 20)) == 16
    assert node.worker.requests[-1].path == "read/large"


@pytest.mark.parametrize("iterations", range(4))
def test_a_connection_that_arrives_as_the_listener_stops_is_closed_properly(iterations):
    async def stop_early():
        async with running() as node:
            (listener,) = node.main.listeners._listeners
            client, accepted = socket.socketpair()
            with client:
                node.main.listeners.adopt(0, accepted)
                for _ in range(iterations):
                    await asyncio.sleep(0)
                await listener.stop()
            return len(listener._context.connections)

    assert uvloop.run(stop_early()) == 0
