"""The start and the end of a TLS connection, in memory."""

import asyncio
import socket
import ssl
from contextlib import suppress
from unittest.mock import Mock

from OpenSSL import SSL

from conclave.api.sockets import tls_transport
from tests.api.sockets.test_client_certificates import caller, listener
from tests.support.fakes import on_loop, until


def connected(directory, protocol):
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = caller(directory).wrap_bio(to_client, to_server, server_hostname="127.0.0.1")
    plain = Mock(asyncio.Transport, write=to_client.write, is_closing=lambda: False)
    ends = []
    server = tls_transport.TlsTransport(listener(), protocol, lambda step: step(), ends.append)
    server.connection_made(plain)
    while not ends:
        with suppress(ssl.SSLWantReadError):
            client.do_handshake()
        server.data_received(to_server.read())
    return client, server, plain


@on_loop
async def test_a_handshake_without_a_ticket_is_acknowledged_at_once(tmp_path):
    *_, plain = connected(tmp_path, Mock(asyncio.Protocol))

    calls = plain.get_extra_info.return_value.setsockopt.call_args_list
    has_ticket = SSL.OPENSSL_VERSION_NUMBER < 0x40100000  # OpenSSL 4.0 sends one, which carries the acknowledgement.
    assert bool(plain.write.__self__.pending) == has_ticket
    assert [each.args for each in calls] == ([] if has_ticket else [(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)])


@on_loop
async def test_a_batched_response_reaches_a_client_that_has_closed_its_half(tmp_path):
    protocol = Mock(asyncio.Protocol)
    client, server, _ = connected(tmp_path, protocol)
    protocol.eof_received = lambda: server.write(b"response")

    server.eof_received()

    assert client.read() == b"response"


@on_loop
async def test_closing_waits_as_long_as_the_client_reads(tmp_path, monkeypatch):
    monkeypatch.setattr(tls_transport, "CLOSING_SECONDS_MAX", 0)
    _, server, plain = connected(tmp_path, asyncio.Protocol())
    unsent = [100, 100, 200, 300]
    plain.get_write_buffer_size = unsent.pop

    server.close()
    await until(lambda: plain.abort.called)

    assert not unsent
