"""Bodies that are streams: a download piece by piece, an upload of any length, and what is left when one breaks off."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from conclave.api import connection, downloads
from conclave.sdk.engine import Response
from conclave.sdk.errors import InternalError, InvalidRequest, PermissionDenied, RequestError
from conclave.sdk.registry import Registry
from tests.api.conftest import Served
from tests.support.fakes import until

GET = b"GET /v1/sys/storage/raft/snapshot HTTP/1.1\r\nHost: a\r\n\r\n"
POST = b"POST /v1/sys/storage/raft/snapshot HTTP/1.1\r\nHost: a\r\n"
LAST_CHUNK = b"0\r\n\r\n"


class FakeDownload:
    """So many pieces, some empty ones before them; then an error, if there is one."""

    def __init__(self, pieces: int, error: RequestError | None = None, *, empty: int = 0) -> None:
        self._pieces = pieces
        self._empty = empty
        self._error = error
        self.sent = 0
        self.is_closed = False

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for _ in range(self._empty):
            await asyncio.sleep(0)
            self.sent += 1
            yield b""
        for number in range(self._pieces):
            await asyncio.sleep(0)
            self.sent += 1
            yield bytes([number % 256]) * 1000
        if self._error is not None:
            raise self._error

    def close(self) -> None:
        self.is_closed = True


def body_of(response: bytes) -> bytes:
    """Return what a chunked answer holds."""
    rest, body = response.partition(b"\r\n\r\n")[2], b""
    while rest:
        size, _, rest = rest.partition(b"\r\n")
        length = int(size, 16)
        body, rest = body + rest[:length], rest[length + 2 :]
    return body


def test_a_download_is_sent_piece_by_piece_and_closed(serve: Callable[..., Any]) -> None:
    download = FakeDownload(300, empty=3)

    async def scenario(served: Served) -> bytes:
        served.vault.respond = lambda _: Response(download=download)
        async with served.connect() as client:
            client.send(GET.replace(b"Host: a\r\n", b"Host: a\r\nConnection: close\r\n"))
            return await client.rest()

    response = serve(scenario)

    head = response.partition(b"\r\n\r\n")[0].lower()
    assert head.startswith(b"http/1.1 200 ok\r\n")
    for header in (
        b"content-type: application/gzip",
        b"content-disposition: attachment",
        b"transfer-encoding: chunked",
    ):
        assert header in head
    assert body_of(response) == b"".join(bytes([number % 256]) * 1000 for number in range(300))
    assert download.is_closed


def test_a_download_that_fails_ends_without_its_last_chunk(serve: Callable[..., Any]) -> None:
    download = FakeDownload(3, InternalError("the state cannot be read"))

    async def scenario(served: Served) -> bytes:
        served.vault.respond = lambda _: Response(download=download)
        async with served.connect() as client:
            client.send(GET)
            return await client.rest()

    response = serve(scenario)

    assert not response.endswith(LAST_CHUNK)
    assert download.is_closed


@pytest.mark.parametrize(("pieces", "empty"), [(1_000_000, 0), (0, 1_000_000)])
def test_a_download_ends_when_its_client_is_gone(serve: Callable[..., Any], pieces: int, empty: int) -> None:
    download = FakeDownload(pieces, empty=empty)

    async def scenario(served: Served) -> None:
        served.vault.respond = lambda _: Response(download=download)
        async with served.connect() as client:
            client.send(GET)
            await until(lambda: download.sent > 3)
            client.reset()
            await until(lambda: download.is_closed)

    serve(scenario)

    assert download.sent < 1_000_000


def test_a_client_that_does_not_read_is_left(serve: Callable[..., Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(downloads, "SEND_SECONDS_MAX", 0.05)
    download = FakeDownload(1_000_000)

    async def scenario(served: Served) -> None:
        served.vault.respond = lambda _: Response(download=download)
        async with served.connect() as client:
            client.send(GET)
            await until(lambda: download.is_closed)

    serve(scenario)

    assert download.sent < 1_000_000


async def upload_begun(served: Served) -> AsyncIterator[bytes]:
    """Return the body that the vault is handed with the one request under way."""
    await until(lambda: served.vault.waiting)
    upload = served.vault.requests[0].upload
    assert upload is not None
    return upload


def test_an_upload_may_be_longer_than_any_other_body(serve: Callable[..., Any]) -> None:
    async def scenario(served: Served) -> tuple[int, bytes]:
        served.vault.holds = True
        async with served.connect() as client:
            client.send(POST + b"Content-Length: 100000\r\n\r\n" + b"x" * 100)
            upload = await upload_begun(served)
            first = await anext(upload)
            client.send(b"x" * (100_000 - 100))
            length = len(first) + sum([len(piece) async for piece in upload])
            served.vault.waiting[0](Response())
            return length, await client.receive()

    length, response = serve(scenario, max_request_size=1000)

    assert length == 100_000
    assert response.startswith(b"HTTP/1.1 204 ")


def test_an_upload_waits_for_the_import_of_the_bridge_while_other_requests_are_served(serve, monkeypatch):
    imported = asyncio.Event()

    class Slow(Registry):
        def is_loading(self, _name):
            return not imported.is_set()

        async def load(self, _name):
            await imported.wait()

    monkeypatch.setattr(connection, "_BRIDGES", Slow({"asgi": "conclave.api.asgi_bridge:AsgiBridge"}))
    size = 4 * connection.PIPELINED_BYTES_MAX

    async def scenario(served):
        async with served.connect() as client, served.connect() as other:
            client.send(POST + b"Content-Length: %d\r\n\r\n" % size + b"x" * size)
            other.send(b"GET /v1/a HTTP/1.1\r\nHost: a\r\n\r\n")
            meanwhile = await other.receive()
            served.vault.holds = True
            imported.set()
            await until(lambda: served.vault.waiting)
            length = sum([len(piece) async for piece in served.vault.requests[-1].upload])
            served.vault.waiting[0](Response())
            return meanwhile, length, await client.receive()

    meanwhile, length, response = serve(scenario)

    assert meanwhile.startswith(b"HTTP/1.1 200 ")
    assert length == size
    assert response.startswith(b"HTTP/1.1 204 ")


def test_a_chunked_upload_is_read_to_its_end(serve: Callable[..., Any]) -> None:
    async def scenario(served: Served) -> bytes:
        served.vault.holds = True
        async with served.connect() as client:
            client.send(POST + b"Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n4\r\ndefg\r\n0\r\n\r\n")
            upload = await upload_begun(served)
            content = b"".join([piece async for piece in upload])
            served.vault.waiting[0](Response())
            await client.receive()
            return content

    assert serve(scenario) == b"abcdefg"


def test_an_upload_that_breaks_off_is_a_rejection_to_whoever_reads_it(serve: Callable[..., Any]) -> None:
    async def scenario(served: Served) -> None:
        served.vault.holds = True
        async with served.connect() as client:
            client.send(POST + b"Content-Length: 100000\r\n\r\nabc")
            upload = await upload_begun(served)
            await anext(upload)
            client.reset()
            with pytest.raises(InvalidRequest):
                await anext(upload)

    serve(scenario)


def test_an_upload_that_is_rejected_is_not_waited_for(serve: Callable[..., Any]) -> None:
    async def scenario(served: Served) -> bytes:
        served.vault.respond = lambda _: PermissionDenied("permission denied")
        async with served.connect() as client:
            client.send(POST + b"Content-Length: 100000\r\n\r\n" + b"x" * 10)
            return await client.receive()

    response = serve(scenario)

    assert response.startswith(b"HTTP/1.1 403 ")
    assert b"permission denied" in response


def test_the_log_has_no_chunks_with_http_1_0(serve: Callable[..., Any]) -> None:
    async def scenario(served: Served) -> bytes:
        served.vault.respond = lambda _: Response(download=FakeDownload(2))
        async with served.connect() as client:
            client.send(b"GET /v1/sys/monitor HTTP/1.0\r\n\r\n")
            return await client.rest()

    head, _, body = serve(scenario).partition(b"\r\n\r\n")

    assert (b"chunked" in head, body) == (False, bytes(1000) + b"\1" * 1000)


@pytest.mark.parametrize(("path", "is_closed"), [(b"sys/monitor", True), (b"sys/storage/raft/snapshot", False)])
def test_only_an_endless_download_ends_with_the_clients_input(
    serve: Callable[..., Any], path: bytes, is_closed: bool
) -> None:
    download = FakeDownload(0, empty=10**9)

    async def scenario(served: Served) -> None:
        served.vault.respond = lambda _: Response(download=download)
        async with served.connect() as client:
            client.send(b"GET /v1/%b HTTP/1.1\r\nHost: a\r\n\r\n" % path)
            await client.receive()
        accepted: Any = next(iter(served.listeners._listeners[0]._context.connections))
        await until(lambda: accepted._is_half_closed)
        accepted.sweep()
        assert accepted.is_closing() is is_closed
        accepted.abort("")
        await until(lambda: download.is_closed)

    serve(scenario)
