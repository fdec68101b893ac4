"""Pipelined requests take limited memory, and each of them gets its response."""

from conclave.api import connection

READ = b"GET /v1/a HTTP/1.1\r\nHost: a\r\n\r\n"


async def connection_of(served):
    connections = served.listeners._listeners[0]._context.connections
    await served.until(lambda: connections)
    return next(iter(connections))


def test_reading_pauses_until_a_client_takes_its_responses(serve, monkeypatch):
    monkeypatch.setattr(connection, "PIPELINED_BYTES_MAX", len(READ))

    async def scenario(served):
        async with served.connect() as client:
            accepted = await connection_of(served)
            accepted.pause_writing()
            client.send(READ * 2)
            await served.until(lambda: not accepted.transport.is_reading())
            client.send(READ)
            accepted.resume_writing()
            return [(await client.receive())[:12] for _ in range(3)]

    assert serve(scenario) == [b"HTTP/1.1 200"] * 3
