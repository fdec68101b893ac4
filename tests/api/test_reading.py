"""A request means the same however it comes: whole, in pieces, in chunks, by way of a proxy; one corpus of requests."""

import re
from collections.abc import Callable
from typing import Any

import pytest

from conclave.api import listener
from tests.support.fakes import until

TOKEN = b"X-Vault-Token: hvs.root\r\n"

CORPUS = {
    "read": b"GET /v1/secret/data/app HTTP/1.1\r\nHost: a\r\n" + TOKEN + b"\r\n",
    "bearer": b"GET /v1/secret/data/app HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer hvs.x\r\n\r\n",
    "lower bearer": b"GET /v1/secret/data/app HTTP/1.1\r\nHost: a\r\nAuthorization: bearer hvs.x\r\n\r\n",
    "query": b"GET /v1/secret/data/app?version=1&a=%C3%A9&a=2 HTTP/1.1\r\nHost: a\r\n\r\n",
    "list by query": b"GET /v1/secret/metadata?list=true HTTP/1.1\r\nHost: a\r\n\r\n",
    "list by junk": b"GET /v1/secret/metadata?list=banana HTTP/1.1\r\nHost: a\r\n\r\n",
    "write": b'POST /v1/secret/data/app HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n{"a":"b"}',
    "put": b'PUT /v1/secret/data/app HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n{"a":"b"}',
    "form": b"POST /v1/kv/a HTTP/1.1\r\nHost: a\r\nContent-Type: application/x-www-form-urlencoded\r\n"
    b"Content-Length: 7\r\n\r\na=1&b=2",
    "json as a form": b"POST /v1/kv/a HTTP/1.1\r\nHost: a\r\nContent-Type: application/x-www-form-urlencoded\r\n"
    b'Content-Length: 9\r\n\r\n{"a":"="}',
    "patch": b"PATCH /v1/kv/a HTTP/1.1\r\nHost: a\r\nContent-Type: application/merge-patch+json; charset=utf-8\r\n"
    b"Content-Length: 2\r\n\r\n{}",
    "patch as json": b"PATCH /v1/kv/a HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}",
    "list": b"LIST /v1/secret/metadata HTTP/1.1\r\nHost: a\r\n\r\n",
    "unknown method": b"FROB /v1/secret/metadata HTTP/1.1\r\nHost: a\r\n\r\n",
    "help": b"GET /v1/secret/data/app?help=1 HTTP/1.1\r\nHost: a\r\n\r\n",
    "delete": b"DELETE /v1/kv/a HTTP/1.1\r\nHost: a\r\n\r\n",
    "options": b"OPTIONS /v1/kv/a HTTP/1.1\r\nHost: a\r\n\r\n",
    "trace": b"TRACE /v1/kv/a HTTP/1.1\r\nHost: a\r\n\r\n",
    "head": b"HEAD /v1/kv/a HTTP/1.1\r\nHost: a\r\n\r\n",
    "head of health": b"HEAD /v1/sys/health HTTP/1.1\r\nHost: a\r\n\r\n",
    "outside": b"GET /foo HTTP/1.1\r\nHost: a\r\n\r\n",
    "root": b"GET / HTTP/1.1\r\nHost: a\r\n\r\n",
    "bare prefix": b"GET /v1/ HTTP/1.1\r\nHost: a\r\n\r\n",
    "two slashes": b"GET /v1/secret/data//a?x=1 HTTP/1.1\r\nHost: a\r\n\r\n",
    "dots": b"GET /v1/secret/data/a/../b HTTP/1.1\r\nHost: a\r\n\r\n",
    "hidden dots": b"GET /v1/secret/data/%2e%2e/b HTTP/1.1\r\nHost: a\r\n\r\n",
    "nul": b"GET /v1/secret/a%00b HTTP/1.1\r\nHost: a\r\n\r\n",
    "bad escape": b"GET /v1/secret/a%zz HTTP/1.1\r\nHost: a\r\n\r\n",
    "not UTF-8": b"GET /v1/secret/a%ff HTTP/1.1\r\nHost: a\r\n\r\n",
    "encoded": b"GET /v1/secret/data/dir%2Fsub%20a%C3%A9 HTTP/1.1\r\nHost: a\r\n\r\n",
    "trailing slash": b"GET /v1/secret/data/dir/ HTTP/1.1\r\nHost: a\r\n\r\n",
    "number sign": b"GET /v1/secret/data/a?x=1#y HTTP/1.1\r\nHost: a\r\n\r\n",
    "absent": b"GET /v1/secret/data/none HTTP/1.1\r\nHost: a\r\n\r\n",
    "namespace": b"GET /v1/secret/data/a HTTP/1.1\r\nHost: a\r\nX-Vault-Namespace: ns1\r\n\r\n",
    "root namespace": b"GET /v1/secret/data/a HTTP/1.1\r\nHost: a\r\nX-Vault-Namespace: root\r\n\r\n",
    "health of a namespace": b"GET /v1/sys/health HTTP/1.1\r\nHost: a\r\nX-Vault-Namespace: zz\r\n\r\n",
    "wrap": b"GET /v1/secret/data/a HTTP/1.1\r\nHost: a\r\nX-Vault-Wrap-TTL: 1m0s\r\n\r\n",
    "bad wrap": b"GET /v1/secret/data/a HTTP/1.1\r\nHost: a\r\nX-Vault-Wrap-TTL: abc\r\n\r\n",
    "negative wrap": b"GET /v1/secret/data/a HTTP/1.1\r\nHost: a\r\nX-Vault-Wrap-TTL: -5\r\n\r\n",
    "bad index": b"GET /v1/secret/data/a HTTP/1.1\r\nHost: a\r\nX-Vault-Index: garbage\r\n\r\n",
    "deep index": b"GET /v1/secret/data/a HTTP/1.1\r\nHost: a\r\nX-Vault-Index: eyJ4Ijog%b\r\n\r\n" % (b"W1tb" * 700),
    "index": b"GET /v1/secret/data/a HTTP/1.1\r\nHost: a\r\nX-Vault-Index: eyJjbHVzdGVyIjoiYiIsInZhbHVlIjoiOTk5OSJ9\r\n\r\n",
}


def without_date(response: bytes) -> bytes:
    return re.sub(rb"(?:date|connection): [^\r]*\r\n", b"", response)


def chunked(request: bytes) -> bytes:
    """Return a request with its body in chunks of two bytes."""
    head, _, body = request.partition(b"\r\n\r\n")
    head = re.sub(rb"\r\nContent-Length: [0-9]+", b"", head)
    chunks = b"".join(b"%x\r\n%b\r\n" % (len(body[at : at + 2]), body[at : at + 2]) for at in range(0, len(body), 2))
    return head + b"\r\nTransfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\n\r\n"


def with_header(line: bytes) -> Callable[[bytes], bytes]:
    return lambda request: request.replace(b"Host: a\r\n", b"Host: a\r\n" + line + b"\r\n", 1)


WAYS: dict[str, Callable[[bytes], bytes]] = {
    "chunked": chunked,
    "offering h2c": with_header(b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMA"),
    "with trailers": with_header(b"Connection: TE\r\nTE: trailers"),
    "absolute": lambda request: request.replace(b" /", b" http://proxy/", 1),
    "1.0": lambda request: with_header(b"Connection: keep-alive")(request).replace(b"HTTP/1.1", b"HTTP/1.0"),
    "behind an empty line": lambda request: b"\r\n" + request,
}


@pytest.mark.parametrize("name", CORPUS)
@pytest.mark.parametrize("way", WAYS)
def test_a_request_is_served_alike_whatever_a_proxy_makes_of_it(serve: Callable[..., Any], name: str, way: str) -> None:
    async def scenario(served: Any) -> tuple[bytes, bytes]:
        responses = []
        for data in (CORPUS[name], WAYS[way](CORPUS[name])):
            async with served.connect() as client:
                client.send(data)
                responses.append(without_date(await client.receive(is_head=data.lstrip().startswith(b"HEAD"))))
        return responses[0], responses[1]

    plain, other = serve(scenario)

    assert plain.startswith(b"HTTP/1.1 ")
    assert plain == other


@pytest.mark.parametrize("name", CORPUS)
def test_a_late_response_is_the_same(serve: Callable[..., Any], name: str) -> None:
    async def scenario(served: Any) -> list[bytes]:
        responses = []
        for is_late in (False, True):
            served.vault.is_late = is_late
            async with served.connect() as client:
                client.send(CORPUS[name])
                responses.append(without_date(await client.receive(is_head=CORPUS[name].startswith(b"HEAD"))))
        return responses

    at_once, late = serve(scenario)

    assert at_once == late


def test_one_connection_takes_requests_of_every_kind(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> list[bytes]:
        async with served.connect() as client:
            responses = []
            for name in ("read", "write", "read"):
                for way in WAYS.values():
                    client.send(way(CORPUS[name]))
                    responses.append(await client.receive())
            return responses

    responses = serve(scenario)

    assert {response[:15] for response in responses} == {b"HTTP/1.1 200 OK"}


def test_pipelined_requests_are_served_in_order(serve: Callable[..., Any]) -> None:
    names = ["a", "b", "c", "d"]
    requests = [b"LIST /v1/kv/%b HTTP/1.1\r\nHost: a\r\n\r\n" % name.encode() for name in names]
    data = b"".join(chunked(request) if number % 2 else request for number, request in enumerate(requests))

    async def scenario(served: Any) -> list[bytes]:
        served.vault.is_late = True
        async with served.connect() as client:
            client.send(data)
            return [await client.receive() for _ in names]

    responses = serve(scenario)

    assert [f'"path":"kv/{name}"'.encode() in response for name, response in zip(names, responses, strict=True)] == [
        True
    ] * 4


def test_bytes_may_come_one_by_one(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> bytes:
        async with served.connect() as client:
            for byte in CORPUS["write"]:
                client.send(bytes([byte]))
                await client.writer.drain()
            return bytes(await client.receive())

    assert b'"operation":"update"' in serve(scenario)


def test_a_chunked_body_is_the_same_body(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> bytes:
        async with served.connect() as client:
            client.send(b"POST /v1/kv/a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
            client.send(b'3\r\n{"a\r\n6\r\n":"b"}\r\n0\r\n\r\n')
            await client.receive()
            return bytes(served.vault.requests[0].body)

    assert serve(scenario) == b'{"a":"b"}'


def test_a_body_above_the_bound_is_rejected_in_words_that_clients_know(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> bytes:
        async with served.connect() as client:
            client.send(b"POST /v1/kv/a HTTP/1.1\r\nHost: a\r\nContent-Length: 200\r\n\r\n" + b"x" * 200)
            return bytes(await client.receive())

    response = serve(scenario, max_request_size=100)

    assert response.startswith(b"HTTP/1.1 413 ")
    assert re.search(rb'\["http: request body too large: the limit is \d+ bytes \(max_request_size\)"]}\n$', response)


@pytest.mark.parametrize(("configured", "status"), [(0, 413), (-1, 200)])
def test_a_bound_below_0_is_none_and_0_is_the_default(
    serve: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, configured: int, status: int
) -> None:
    monkeypatch.setattr(listener, "REQUEST_BYTES_MAX", 100)

    async def scenario(served: Any) -> bytes:
        async with served.connect() as client:
            client.send(b'POST /v1/kv/a HTTP/1.1\r\nHost: a\r\nContent-Length: 208\r\n\r\n{"a":"%b"}' % (b"x" * 200))
            return bytes(await client.receive())

    assert serve(scenario, max_request_size=configured).startswith(b"HTTP/1.1 %d " % status)


def test_a_half_closed_client_gets_its_late_response(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> bytes:
        served.vault.holds = True
        async with served.connect() as client:
            client.send(CORPUS["read"])
            client.writer.write_eof()
            await until(lambda: served.vault.waiting)
            served.vault.waiting[0](served.vault.respond(served.vault.requests[0]))
            return bytes(await client.rest())

    assert serve(scenario).startswith(b"HTTP/1.1 200 OK")


def test_a_response_after_the_client_has_gone_is_dropped(serve: Callable[..., Any]) -> None:
    async def scenario(served: Any) -> float:
        served.vault.holds = True
        async with served.connect() as client:
            client.send(CORPUS["read"])
            await until(lambda: served.vault.waiting)
            client.reset()
        await until(lambda: not served.listeners.metrics.in_flight.value)
        served.vault.waiting[0](served.vault.respond(served.vault.requests[0]))
        return float(served.listeners.metrics.in_flight.value)

    assert serve(scenario) == 0


UPGRADE = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAAP__\r\n"


@pytest.mark.parametrize(
    "framed",
    [b'Content-Length: 9\r\n\r\n{"a":"b"}', b'Transfer-Encoding: chunked\r\n\r\n9\r\n{"a":"b"}\r\n0\r\n\r\n'],
)
def test_a_request_that_offers_another_protocol_keeps_its_body(serve: Callable[..., Any], framed: bytes) -> None:
    async def scenario(served: Any) -> bytes:
        async with served.connect() as client:
            client.send(b"POST /v1/auth/token/create HTTP/1.1\r\nHost: a\r\n" + UPGRADE + framed)
            await client.receive()
            return bytes(served.vault.requests[0].body)

    assert serve(scenario) == b'{"a":"b"}'
