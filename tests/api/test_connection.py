"""The limits of a connection, its headers, and what its listener knows of it."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from conclave.api.connection import LINGER_QUIET_SECONDS_MAX, Connection
from conclave.api.load.admission import OVERLOADED
from conclave.api.protocol.body import Body
from conclave.core.node.forwarding import NO_LEADER, unavailable
from conclave.sdk.engine import AuditedHeader, Response
from conclave.sdk.errors import InvalidRequest, Sealed, TooManyRequests, Unavailable
from tests.support.fakes import until

READ = b"GET /v1/kv/a HTTP/1.1\r\nHost: a\r\n\r\n"
WITH_TOKEN = b"GET /v1/%b HTTP/1.1\r\nHost: a\r\nX-Vault-Token: %b\r\n\r\n"
LARGE = b"POST /v1/kv/a HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\n"


async def connection_of(served: Any) -> Connection:
    """Return the server's side of the only connection."""
    context = served.listeners._listeners[0]._context
    await until(lambda: context.connections)
    (connection,) = context.connections
    assert isinstance(connection, Connection)
    return connection


def _has_grown(body: Body, before: int) -> bool:
    return body.taken_bytes > before


def test_a_client_that_drips_a_byte_now_and_then_is_cut_off(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> bytes:
        async with served.connect() as client:
            client.send(LARGE)
            connection = await connection_of(served)
            await until(lambda: connection._body)
            body = connection._body
            assert body is not None
            for second in range(31):
                if second % 9 == 0:
                    before = body.taken_bytes
                    client.send(b"x")
                    await until(partial(_has_grown, body, before))
                connection.sweep()
            return bytes(await client.rest())

    response = serve(scenario)

    assert response.startswith(b"HTTP/1.1 408 ")
    assert b"the body arrives too slowly: 4 bytes in 30 seconds" in response


@pytest.mark.parametrize(("bytes_per_second", "status"), [(0, b"408"), (100, b"408"), (1024, b"200")])
def test_only_a_client_that_keeps_the_pace_is_waited_for(serve, bytes_per_second, status):
    async def scenario(served: Any) -> bytes:
        async with served.connect() as client:
            connection = await connection_of(served)
            connection.data_received(LARGE + b" " * 800_000)
            for _ in range(100):
                connection.data_received(b" " * bytes_per_second)
                connection.sweep()
            connection.data_received(b" " * (200_000 - 100 * bytes_per_second))
            return bytes(await client.receive())

    assert serve(scenario).split()[1] == status


@pytest.mark.parametrize("status", [204, 304])
@pytest.mark.parametrize("content", [{"data": {"a": 1}}, {"data": {"a": 1}, "is_bare": True}, {"raw": b"a"}])
def test_a_status_that_forbids_a_body_gets_none(serve, status, content):
    async def scenario(served: Any) -> bytes:
        served.vault.respond = lambda _: Response(**content, status=status)
        async with served.connect() as client:
            client.send(b"GET /v1/sys/health HTTP/1.0\r\n\r\n")
            return bytes(await client.rest())

    head, _, body = serve(scenario).partition(b"\r\n\r\n")

    assert (int(head.split()[1]), b"content-length" in head, body) == (status, False, b"")


@pytest.mark.parametrize(
    ("error", "closes"),
    [
        (Sealed("Vault is sealed"), True),
        (Sealed("namespace is sealed"), False),
        (unavailable(NO_LEADER, "etcd is down"), True),
        (Unavailable(OVERLOADED), False),
    ],
)
def test_a_node_that_cannot_serve_sends_its_clients_back_to_the_load_balancer(serve, error, closes):
    async def scenario(served):
        served.vault.respond = lambda _: error
        async with served.connect() as client:
            client.send(b"GET /v1/secret/a HTTP/1.1\r\nHost: a\r\n\r\n")
            return bytes(await (client.rest() if closes else client.receive()))

    response = serve(scenario)

    assert (response.split()[1], b"connection: close" in response) == (b"503", closes)


def test_a_client_that_goes_leaves_nothing_unfinished(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> None:
        unfinished = served.listeners._listeners[0]._context.unfinished
        async with served.connect() as client:
            client.send(LARGE + b"x" * 60_000)
            await until(lambda: unfinished.bytes == 60_000)
            client.reset()
        await until(lambda: unfinished.bytes == 0)

    serve(scenario)


def test_who_is_rejected_while_sending_still_gets_the_rejection(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> bytes:
        async with served.connect() as client:
            client.send(LARGE)
            for _ in range(100):
                client.send(b"x" * 10_000)
                await client.writer.drain()
            return bytes(await client.receive())

    response = serve(scenario, max_request_size=100_000)

    assert response.startswith(b"HTTP/1.1 413 ")


def test_a_rejected_client_that_does_not_close_is_cut_off(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> None:
        async with served.connect() as client:
            client.send(b"GET /v1/kv/a HTTP/2.0\r\n\r\n")
            connection = await connection_of(served)
            await until(connection.is_closing)
            for _ in range(LINGER_QUIET_SECONDS_MAX + 1):
                connection.sweep()
            await until(lambda: not served.listeners._listeners[0]._context.connections)

    serve(scenario)


@pytest.mark.parametrize("size", [9, 100_000])
def test_a_body_is_asked_for_by_who_waits_for_that(serve: Callable[..., Any], size: int) -> None:
    async def scenario(served: Any) -> tuple[bytes, bytes]:
        async with served.connect() as client:
            client.send(
                b"POST /v1/kv/a HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n" % size
            )
            interim = await client.receive()
            client.send(b" " * size)
            return interim, await client.receive()

    interim, response = serve(scenario)

    assert interim == b"HTTP/1.1 100 Continue\r\n\r\n"
    assert response.startswith(b"HTTP/1.1 200 ")


def test_a_body_that_is_too_large_is_not_asked_for(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> bytes:
        async with served.connect() as client:
            client.send(LARGE.replace(b"Host: a", b"Host: a\r\nExpect: 100-continue"))
            return bytes(await client.receive())

    assert serve(scenario, max_request_size=100).startswith(b"HTTP/1.1 413 ")


@pytest.mark.parametrize(("token", "status"), [(b"", b"413"), (b"X-Vault-Token: t\r\n", b"200")])
@pytest.mark.parametrize(
    "framing", [b"Content-Length: 3000000\r\n\r\n", b"Transfer-Encoding: chunked\r\n\r\n2DC6C0\r\n"]
)
def test_only_requests_with_a_token_may_be_long(
    serve: Callable[..., Any], token: bytes, status: bytes, framing: bytes
) -> None:
    async def scenario(served: Any) -> bytes:
        async with served.connect() as client:
            client.send(b"POST /v1/kv/a HTTP/1.1\r\nHost: a\r\n" + token + framing)
            client.send(b'{"a":"%b"}' % (b"x" * 2_999_992) + b"\r\n0\r\n\r\n" * (b"chunked" in framing))
            return bytes(await client.receive())

    response = serve(scenario)

    assert response.startswith(b"HTTP/1.1 " + status)
    assert (b"a request without a token has at most 2 MiB" in response) is (status == b"413")


def test_the_requests_under_way_can_be_listed(serve: Callable[..., Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave.api.listener.DRAIN_SECONDS_MAX", 0)

    async def scenario(served: Any) -> list[tuple[str, str]]:
        served.vault.holds = True
        async with served.connect() as client:
            client.send(READ)
            await until(lambda: served.vault.waiting)
            rules = served.listeners._listeners[0]._context.rules
            return [(each.method, each.request.path) for each in rules.in_flight()]

    assert serve(scenario) == [("GET", "kv/a")]


def test_headers_that_are_audited_come_with_the_request(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> dict[str, AuditedHeader]:
        served.listeners._listeners[0]._context.rules.audited_headers = {"x-a": True, "x-b": False}
        async with served.connect() as client:
            client.send(READ.replace(b"Host: a", b"Host: a\r\nX-A: 1\r\nx-a: 2\r\nX-C: 3"))
            await client.receive()
            return dict(served.vault.requests[0].headers)

    assert serve(scenario) == {"x-a": AuditedHeader(["1", "2"], is_hashed=True)}


def test_headers_that_a_mount_lets_through_come_with_the_request(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> dict[str, list[str]]:
        served.listeners._listeners[0]._context.rules.passed_headers = {"x-a", "x-b"}
        async with served.connect() as client:
            client.send(READ.replace(b"Host: a", b"Host: a\r\nX-A: 1\r\nx-a: 2\r\nX-C: 3"))
            await client.receive()
            return dict(served.vault.requests[0].passed_headers)

    assert serve(scenario) == {"x-a": ["1", "2"]}


@pytest.mark.parametrize("path", [b"kv/a", b"sys/metrics"])
def test_each_request_of_a_connection_has_its_own_token(serve: Callable[..., Any], path: bytes) -> None:
    async def scenario(served: Any) -> list[str]:
        async with served.connect() as client:
            for token in (b"a", b"bb", b"a", b"", b"c"):
                client.send(WITH_TOKEN % (path, token))
                await client.receive()
        return [each.token for each in served.vault.requests]

    assert serve(scenario) == ["a", "bb", "a", "", "c"]


def test_a_token_that_becomes_audited_is_that_of_each_request(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> list[list[str]]:
        names = {"x-vault-token": True}
        async with served.connect() as client:
            for token in (b"a", b"b", b"c"):
                client.send(WITH_TOKEN % (b"kv/a", token))
                await client.receive()
                served.listeners._listeners[0]._context.rules.audited_headers = names
        return [each.headers["x-vault-token"].values for each in served.vault.requests[1:]]

    assert serve(scenario) == [["b"], ["c"]]


def test_configured_headers_replace_those_of_the_same_name(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> list[bytes]:
        context = served.listeners._listeners[0]._context
        context.response_headers = lambda status: [(b"cache-control", b"private"), (b"x-status", b"%d" % status)]
        responses = []
        for path in (b"/v1/kv/a", b"/v1/sys/metrics"):
            async with served.connect() as client:
                client.send(READ.replace(b"/v1/kv/a", path))
                responses.append(await client.receive())
        return responses

    for response in serve(scenario):
        assert response.count(b"cache-control") == 1
        assert b"cache-control: private\r\n" in response
        assert b"x-status: 200\r\n" in response


def test_a_proxys_word_for_the_client_counts_where_it_is_looked_at(serve: Callable[..., Any]) -> None:
    def client_of(address: tuple[str, int], forwarded: list[bytes]) -> tuple[str, int]:
        if not forwarded:
            raise InvalidRequest("missing x-forwarded-for header")
        return forwarded[-1].decode(), address[1]

    async def scenario(served: Any) -> tuple[str, bytes]:
        served.listeners._listeners[0]._context.client_of = client_of
        async with served.connect() as client:
            client.send(READ.replace(b"Host: a", b"Host: a\r\nX-Forwarded-For: 10.0.0.1\r\nx-forwarded-for: 10.0.0.2"))
            await client.receive()
            client.send(READ)
            return served.vault.requests[0].remote_address, await client.receive()

    address, rejection = serve(scenario)

    assert address == "10.0.0.2"
    assert rejection.startswith(b"HTTP/1.1 400 ")


def test_a_response_that_is_not_json_becomes_an_error_and_the_connection_goes_on(serve):
    async def scenario(served):
        data = iter([object(), "fine"])
        served.vault.respond = lambda _: Response({"a": next(data)})
        async with served.connect() as client:
            client.send(READ + READ)
            return await client.receive(), await client.receive()

    first, second = serve(scenario)

    assert first.startswith(b"HTTP/1.1 500 ")
    assert b"its response cannot be encoded" in first
    assert b'{"a":"fine"}' in second


def test_headers_of_an_outcome_are_sent(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> list[bytes]:
        responses = []
        for outcome in (Response({}, headers={"X-Left": "3"}), TooManyRequests("no", headers={"X-Left": "3"})):
            served.vault.respond = lambda _, outcome=outcome: outcome
            async with served.connect() as client:
                client.send(READ)
                responses.append(await client.receive())
        return responses

    assert all(b"x-left: 3\r\n" in response for response in serve(scenario))


@pytest.mark.parametrize(
    ("accepted", "content_type"),
    [
        (b"application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.4,*/*;q=0.1", b"text/plain"),
        (b"text/plain;version=0.0.4;q=1,*/*;q=0.1", b"text/plain"),
        (b"*/*", b"application/json"),
        (b"text/plain", b"application/json"),
    ],
)
def test_prometheus_gets_its_format_by_its_own_header(
    serve: Callable[..., Any], accepted: bytes, content_type: bytes
) -> None:
    async def scenario(served: Any) -> bytes:
        async with served.connect() as client:
            client.send(b"GET /v1/sys/metrics HTTP/1.1\r\nHost: a\r\nAccept: " + accepted + b"\r\n\r\n")
            return bytes(await client.receive())

    assert b"content-type: " + content_type in serve(scenario)


def test_other_work_runs_between_the_pieces_of_a_large_body(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> list[bool]:
        async with served.connect() as client:
            client.send(b"POST /v1/kv/a HTTP/1.1\r\nHost: a\r\nX-Vault-Token: t\r\nContent-Length: 3000000\r\n\r\n")
            connection = await connection_of(served)
            await until(lambda: connection._body is not None)
            connection.data_received(b" " * 2_000_000)
            is_reading = connection.transport.is_reading()
            await asyncio.sleep(0)
            return [is_reading, connection.transport.is_reading()]

    assert serve(scenario) == [False, True]
