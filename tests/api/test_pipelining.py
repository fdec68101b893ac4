"""Pipelined requests take limited memory, and each of them gets its response."""

import pytest

from conclave.api import connection
from conclave.sdk.engine import Response
from tests.support.fakes import until

READ = b"GET /v1/a HTTP/1.1\r\nHost: a\r\n\r\n"


async def connection_of(served):
    connections = served.listeners._listeners[0]._context.connections
    await until(lambda: connections)
    return next(iter(connections))


def test_reading_pauses_until_a_client_takes_its_responses(serve, monkeypatch):
    monkeypatch.setattr(connection, "PIPELINED_BYTES_MAX", len(READ))

    async def scenario(served):
        async with served.connect() as client:
            accepted = await connection_of(served)
            accepted.pause_writing()
            client.send(READ * 2)
            await until(lambda: not accepted.transport.is_reading())
            client.send(READ)
            accepted.resume_writing()
            return [(await client.receive())[:12] for _ in range(3)]

    assert serve(scenario) == [b"HTTP/1.1 200"] * 3


@pytest.mark.parametrize("path", [b"a", b"sys/storage/raft/snapshot"])
def test_reading_resumes_for_a_large_body_behind_a_waiting_request(serve, monkeypatch, path):
    monkeypatch.setattr(connection, "PIPELINED_BYTES_MAX", len(READ))

    async def scenario(served):
        await connection._BRIDGES.load(connection._ASGI)
        served.vault.holds = True
        async with served.connect() as client:
            accepted = await connection_of(served)
            client.send(READ)
            await until(lambda: served.vault.waiting)
            client.send(b"PUT /v1/%b HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{" % path)
            await until(lambda: not accepted.transport.is_reading())
            served.vault.holds = False
            served.vault.waiting.pop()(Response())
            return accepted.transport.is_reading()

    assert serve(scenario)


def test_a_client_that_closes_its_half_while_its_buffers_are_full_gets_every_response(serve):
    async def scenario(served):
        async with served.connect() as client:
            accepted = await connection_of(served)
            accepted.pause_writing()
            client.send(READ * 3)
            client.writer.write_eof()
            await until(lambda: accepted._is_half_closed or accepted.is_closing())
            accepted.resume_writing()
            return await client.rest()

    assert serve(scenario).count(b"HTTP/1.1 200") == 3
