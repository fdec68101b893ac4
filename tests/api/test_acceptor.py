"""Connections that do not reach HTTP free their places."""

import asyncio
import socket

import pytest
import uvloop

from conclave.api.acceptor import HANDSHAKE_SECONDS_MAX, ProxyRules
from conclave.api.listener import Listeners, ListenerSettings
from conclave.api.protocol.proxy_headers import Networks
from conclave.api.sockets.tls import TlsSettings
from tests.api.conftest import FakeVault, serve
from tests.api.sockets.test_client_certificates import SERVER
from tests.support.fakes import until

PROXY, HEADER = ProxyRules("use_always", Networks(())), b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n"


@pytest.fixture
def tls(tmp_path):
    file = str(SERVER.save(tmp_path / "server.pem"))
    return TlsSettings(file, file)


@pytest.mark.parametrize("sent", [b"", HEADER[:9], HEADER, HEADER + b"\x16\x03\x01"])
def test_a_silent_client_is_closed_at_each_step(tls, sent):
    async def scenario(served):
        (listener,) = served.listeners._listeners
        async with served.connect() as client:
            client.send(sent)
            await until(lambda: listener._acceptor.arrivals)
            for _ in range(2 * int(HANDSHAKE_SECONDS_MAX)):
                listener.sweep()
                await asyncio.sleep(0)
            return dict(served.listeners.capacity.occupants), await client.rest()

    assert serve(scenario, tls=tls, proxy=PROXY) == ({}, b"")


@pytest.mark.parametrize(
    ("sent", "is_explained"), [(b"PROXY x\r\n", False), (HEADER + bytes(9), False), (HEADER + b"GET /", True)]
)
def test_a_client_with_the_wrong_protocol_is_closed(tls, sent, is_explained):
    async def scenario(served):
        async with served.connect() as client:
            client.send(sent)
            response = await client.rest()
        await until(lambda: not served.listeners.capacity.occupants)
        return response

    assert (b"HTTPS server" in serve(scenario, tls=tls, proxy=PROXY)) == is_explained


@pytest.mark.parametrize("iterations", range(5))
def test_a_connection_that_arrives_as_the_listener_stops_is_closed_properly(iterations):
    async def stop_early():
        listeners = Listeners(FakeVault(), [ListenerSettings()])
        await listeners.start()
        with socket.create_connection(("127.0.0.1", *listeners.ports)):
            for _ in range(iterations):
                await asyncio.sleep(0)
            await listeners._listeners[0].stop()
            await listeners.stop()
        return listeners.capacity.occupants

    assert not uvloop.run(stop_early())
