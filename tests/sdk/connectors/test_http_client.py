"""Calls to external systems have limits on time and size, and report the cause of a failure."""

import asyncio
import gzip
import threading
import tracemalloc
import zlib

import pytest

from conclave.sdk.connectors import http_client
from conclave.sdk.connectors.http_client import (
    HttpClient,
    HttpClients,
    HttpSettings,
    Reply,
    _tls_context,
    check_address,
    rejected,
)
from conclave.sdk.errors import InvalidRequest, Unavailable
from tests.support.certificates import CA, issue
from tests.support.fakes import on_loop, on_real_loop
from tests.support.outside import Asked, HttpResponse, outside_server


async def call(address: str, path: str = "/x") -> Reply:
    client = HttpClient(HttpSettings(address, username="user", password="canary"))
    try:
        return await client.call("POST", path, {"a": 1})
    finally:
        await client.aclose()


@on_real_loop
async def test_a_call_sends_json_and_returns_any_status() -> None:
    with outside_server(lambda asked: (418, {"got": asked.body, "by": asked.basic_login})) as server:
        reply = await call(server.address)

    assert (reply.status, reply.is_success) == (418, False)
    assert reply.json() == {"got": {"a": 1}, "by": ["user", "canary"]}


@on_real_loop
async def test_cookies_are_not_kept() -> None:
    with outside_server(lambda _: (200, None, {"Set-Cookie": "sid=of-another-user"})) as server:
        client = HttpClient(HttpSettings(server.address))
        await client.call("GET", "/")
        await client.call("GET", "/")
        await client.aclose()

    assert "cookie" not in server.asked[1].headers


@on_real_loop
async def test_a_redirect_is_not_followed() -> None:
    with outside_server(lambda _: (302, None, {"Location": "/y"})) as server:
        assert (await call(server.address)).status == 302
        assert len(server.asked) == 1


@on_real_loop
async def test_proxies_of_the_environment_are_not_used_for_this_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HTTP_PROXY", "http://127.0.0.1:1")
    with outside_server(lambda _: (200, None)) as server:
        assert (await call(server.address)).is_success


@pytest.mark.usefixtures("loopback_only")
@on_real_loop
async def test_a_proxy_gets_the_calls_that_no_proxy_does_not_cover(monkeypatch):
    with outside_server(lambda _: (200, None)) as proxy:
        monkeypatch.setenv("HTTP_PROXY", proxy.address)
        monkeypatch.setenv("NO_PROXY", "fd00::/8,[::1],10.0.0.0/8")

        assert (await call("http://consul.invalid")).is_success


@pytest.mark.usefixtures("loopback_only")
@on_loop
async def test_an_invalid_proxy_is_named_without_its_password(monkeypatch):
    monkeypatch.setenv("HTTP_PROXY", "ftp://ada:hunter2@127.0.0.1")

    with pytest.raises(http_client.NotSent, match=r"^the proxy in the server's environment is not a URL like \S+$"):
        await call("http://consul.invalid")


@pytest.mark.parametrize("sent", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf"])
@pytest.mark.parametrize("scheme", ["http", "https"])
@on_real_loop
async def test_a_broken_connection_differs_from_a_refused_one(scheme, sent):
    async def cut(reader, writer):
        await reader.read(9999)
        writer.write(sent if scheme == "http" else b"")
        writer.close()

    async with await asyncio.start_server(cut, "127.0.0.1") as server:
        address = f"{scheme}://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        with pytest.raises(http_client.ConnectionLost):
            await call(address)
    with pytest.raises(http_client.NotSent):
        await call(address)


@on_real_loop
async def test_a_server_that_does_not_answer_is_given_up(call_seconds):
    call_seconds(0.05)
    gate = threading.Event()

    def slow(_: Asked) -> HttpResponse:
        gate.wait(30)
        return 200, None

    with outside_server(slow) as server:
        with pytest.raises(Unavailable, match=r"does not respond within 0\.05 seconds"):
            await call(server.address)
        gate.set()


@on_real_loop
async def test_an_endless_answer_is_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_client, "REPLY_BYTES_MAX", 1000)
    with (
        outside_server(lambda _: (200, b"x" * 2000)) as server,
        pytest.raises(Unavailable, match="responds with more than 1000 bytes"),
    ):
        await call(server.address)


@on_real_loop
async def test_a_failure_names_the_cause_without_credentials() -> None:
    with pytest.raises(Unavailable, match="connection refused") as error:
        await call("http://127.0.0.1:1")

    assert "canary" not in str(error.value)


@pytest.mark.parametrize("address", ["", "host:80", "ftp://host", "http://", "http://a b"])
def test_an_address_has_to_be_one(address: str) -> None:
    with pytest.raises(InvalidRequest, match="url must be an address"):
        check_address(address, "url")


def test_an_address_loses_spaces_and_its_last_slash() -> None:
    assert check_address(" https://host:1/a/ ", "url") == "https://host:1/a"


def test_a_rejection_has_the_external_systems_words() -> None:
    assert isinstance(rejected(Reply(503, "Busy", b"x"), "asking failed"), Unavailable)
    assert (
        str(rejected(Reply(403, "Forbidden", b'{"message": "no"}'), "asking failed"))
        == "asking failed: 403 Forbidden: no"
    )


def test_authorities_may_be_pasted_with_a_byte_order_mark_and_windows_line_ends() -> None:
    pasted = "\ufeff" + issue("CN=Authority", None, CA).pem.replace("\n", "\r\n")

    assert _tls_context(HttpSettings("https://x", authorities_pem=pasted)).cert_store_stats()["x509_ca"] == 1


def test_authorities_that_cannot_be_read_are_rejected() -> None:
    with pytest.raises(InvalidRequest, match="PEM is expected"):
        HttpClient(HttpSettings("https://x", authorities_pem="nonsense")).check()


@pytest.mark.parametrize(
    ("coding", "body"),
    [("gzip", gzip.compress(b"[1]", mtime=0)), ("deflate", zlib.compress(b"[1]"))],
    ids=["gzip", "deflate"],
)
@on_real_loop
async def test_a_compressed_answer_is_read_although_none_was_requested(coding: str, body: bytes) -> None:
    with outside_server(lambda _: (200, body, {"Content-Encoding": coding})) as server:
        assert (await call(server.address)).json() == [1]

    assert server.asked[0].headers["accept-encoding"] == "identity"


@pytest.mark.parametrize(("layers", "cause"), [(1, "responds with more than"), (2, "more than one Content-Encoding")])
@on_real_loop
async def test_a_compressed_answer_is_limited_while_it_is_decompressed(layers: int, cause: str) -> None:
    body = b" " * 30_000_000
    for _ in range(layers):
        body = gzip.compress(body)

    with outside_server(lambda _: (200, body, {"Content-Encoding": ", ".join(["gzip"] * layers)})) as server:
        client = HttpClient(HttpSettings(server.address))
        await client._opened()
        tracemalloc.start()
        with pytest.raises(Unavailable, match=cause):
            await client.call("GET", "/")
        _, peak_bytes = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        await client.aclose()

    assert peak_bytes < 20_000_000


@pytest.mark.parametrize("body", [b"[" + b"[]," * 500_000 + b"1]", b"[" * 50_000, b'"\xff"'], ids=range(3))
def test_json_that_is_costly_or_broken_is_a_failure_of_the_external_system(body: bytes) -> None:
    with pytest.raises(Unavailable):
        Reply(200, "OK", body).json()

    assert rejected(Reply(400, "Bad", body), "reading").messages == ("reading: 400 Bad",)


@pytest.mark.parametrize(
    "address",
    [
        "http://reader:canary@127.0.0.1:1/keys?key=canary",
        "http://reader:canary/canary@127.0.0.1:1",
        "http://reader:canary#canary@127.0.0.1:1",
        "http://reader:canary\x01@127.0.0.1:1",
        "ftp://reader:canary@127.0.0.1:1",
    ],
)
@on_real_loop
async def test_a_failure_has_no_credential_of_the_address(address: str) -> None:
    clients = HttpClients()

    with pytest.raises(Unavailable, match=r"127\.0\.0\.1:1") as first:
        await call(address)
    with pytest.raises(Unavailable, match=r"127\.0\.0\.1:1") as second:
        await clients.call("GET", address)
    await clients.aclose()

    assert "canary" not in f"{first.value} {second.value} {HttpSettings(address)}"


@pytest.mark.parametrize("value", ["canary\ncanary", "canary ", "canary\u2026"])
@on_real_loop
async def test_an_invalid_header_is_named_without_its_value(value: str) -> None:
    clients = HttpClients()

    with outside_server(lambda _: (200, None)) as server, pytest.raises(Unavailable) as error:
        await clients.call("GET", server.address, headers={"Authorization": value})
    await clients.aclose()

    assert str(error.value) == f"{server.address}: the header Authorization has characters that HTTP does not allow"


@pytest.mark.parametrize("decode", [Reply.json, lambda reply: reply.read(list)])
def test_a_deeply_nested_body_is_rejected_but_a_wide_one_is_not(decode):
    assert len(decode(Reply(200, "OK", b"[" + b"[[]]," * 2000 + b"1]"))) == 2001
    with pytest.raises(Unavailable, match="nested too deeply"):
        decode(Reply(200, "OK", b"[" * 2000 + b"]" * 2000))
