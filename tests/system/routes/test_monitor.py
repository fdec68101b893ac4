"""sys/monitor: lines as they are logged, a bound on what waits, and an end."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from conclave.core.state.http_settings import InFlight
from conclave.core.tokens.operation_tokens import add_operation_token, delete_operation_token
from conclave.sdk.engine import Operation
from conclave.storage.errors import Corrupt
from conclave.system.routes.monitor import LINES_MAX, WATCHERS_MAX, LogStream, MonitorOperations
from tests.clients import auth_of, client, rejection
from tests.support.fakes import on_loop, request_for, started_vault
from tests.support.roles import started_secondary


class Log:
    """A log that tests write."""

    def __init__(self) -> None:
        self.asked: tuple[str, str] | None = None
        self.write: Callable[[str], object] = lambda _: None

    def watch(self, level: str, form: str, take: Callable[[str], object]) -> Callable[[], None]:
        self.asked, self.write = (level, form), take
        return self.end

    def end(self) -> None:
        self.asked = None


async def first(stream: LogStream) -> bytes:
    return await anext(aiter(stream))


@on_loop
async def test_lines_come_as_they_are_logged_and_end_with_the_client() -> None:
    log, left = Log(), list[str]()
    stream = LogStream(log.watch, "debug", "json", lambda: left.append("left"), lambda: None)
    log.write("one")
    log.write("two")
    await asyncio.sleep(0)

    assert await first(stream) == b"one\ntwo\n"
    assert log.asked == ("debug", "json")
    stream.close()
    stream.close()
    assert left == ["left"]
    assert not log.asked


@on_loop
async def test_a_client_that_reads_too_slowly_is_told_what_it_lost() -> None:
    log = Log()
    stream = LogStream(log.watch, "info", "standard", lambda: None, lambda: None)
    for number in range(LINES_MAX + 3):
        log.write(str(number))
    await asyncio.sleep(0)

    lines = (await first(stream)).splitlines()

    assert len(lines) == LINES_MAX + 1
    assert lines[-1] == b"(3 lines were dropped: this client is too slow)"


@pytest.mark.parametrize(
    ("query", "cause"),
    [
        ({"log_level": "loud"}, "unknown log level"),
        ({"log_format": "xml"}, "unknown log format"),
        ({}, "this server has no log"),
    ],
)
def test_what_cannot_be_shown_is_rejected(query: dict[str, Any], cause: str) -> None:
    with client() as vault:
        assert rejection(vault.read("sys/monitor", query=query)) == f"InvalidRequest: {cause}"


async def monitored(fake: Any, token: str) -> Callable[[], Any]:
    """Start a stream; return a function that logs a line, and returns the next piece, or None after the end."""
    log = Log()
    fake.node.provided.watch_log = log.watch
    pieces = aiter((await fake.read("sys/monitor", token=token)).download)

    async def next_piece() -> Any:
        log.write("line")
        return await anext(pieces, None)

    assert await next_piece() == b"line\n"
    return next_piece


async def watcher(fake: Any, kind: str) -> str:
    await fake.write("sys/policies/acl/watch", {"policy": 'path "sys/monitor" { capabilities = ["read"] }'})
    return auth_of(await fake.write("auth/token/create", {"type": kind, "policies": ["watch"], "ttl": 60})).client_token


@pytest.mark.parametrize(
    ("kind", "path", "fields"),
    [
        ("batch", "sys/rotate", {"revoke_batch_tokens": True}),
        ("service", "auth/token/revoke-self", {}),  # its parent
        ("service", "sys/policies/acl/watch", {"policy": 'path "a" { capabilities = ["read"] }'}),
        ("service", "sys/seal", {}),
    ],
)
@on_loop
async def test_a_stream_ends_when_its_token_loses_access(kind: str, path: str, fields: dict[str, Any]) -> None:
    async with started_vault() as fake:
        next_piece = await monitored(fake, await watcher(fake, kind))

        await fake.write(path, fields)

        assert (await next_piece()).startswith(b"(the stream has ended: ")
        assert await next_piece() is None


@on_loop
async def test_a_stream_lasts_as_long_as_its_token_is_renewed() -> None:
    async with started_vault() as fake:
        token = await watcher(fake, "service")
        next_piece = await monitored(fake, token)
        await fake.write("auth/token/renew-self", {"increment": 120}, token=token)

        fake.clock.advance(90)
        assert await next_piece() == b"line\n"
        fake.clock.advance(90)
        assert b"permission denied" in await next_piece()


@on_loop
async def test_a_stream_continues_on_a_corrupt_node() -> None:
    async with started_vault() as fake:
        next_piece = await monitored(fake, fake.root)

        fake.store.note_corruption(Corrupt("why"))

        assert await next_piece() == b"line\n"


@on_loop
async def test_a_stream_of_a_secondary_ends_with_its_operation_token() -> None:
    async with started_secondary() as fake:
        add_operation_token(view := fake.view(), "hvs.operation")
        await fake.commit(view)
        next_piece = await monitored(fake, "hvs.operation")

        delete_operation_token(view := fake.view(), "hvs.operation")
        await fake.commit(view)

        assert b"permission denied" in await next_piece()


def test_only_some_clients_can_watch_at_once() -> None:
    log = Log()
    with client() as vault:
        vault.fake.node.provided.watch_log = log.watch
        streams = [vault.read("sys/monitor") for _ in range(WATCHERS_MAX)]

        assert rejection(vault.read("sys/monitor")).endswith("are already monitoring this node's log")
        for each in streams:
            each.download.close()  # type: ignore[union-attr]
        assert vault.fake.system.objects[MonitorOperations].watchers == 0


@pytest.mark.parametrize(("host", "address"), [("10.0.0.9", "10.0.0.9:7"), ("2001:db8::1", "[2001:db8::1]:7")])
def test_requests_that_wait_are_listed_without_their_tokens(host: str, address: str) -> None:
    with client() as vault:
        waiting = request_for(Operation.READ, "secret/data/a", token="hvs.x", remote_address=host, remote_port=7)
        vault.fake.vault.http_rules.listeners.append(lambda: [InFlight(waiting, "GET", 2.0)])

        (shown,) = vault.data("sys/in-flight-req").values()

        assert (shown["request_path"], shown["request_method"]) == ("/v1/secret/data/a", "GET")
        assert shown["client_remote_address"] == address
        assert "hvs.x" not in str(shown)


def test_the_id_of_a_client_depends_on_a_secret_of_the_cluster() -> None:
    waiting, ids = request_for(Operation.READ, "secret/data/a", token="chosen"), []
    for _ in range(2):
        with client() as vault:
            vault.fake.vault.http_rules.listeners.append(lambda: [InFlight(waiting, "GET", 2.0)])
            ids += [vault.data("sys/in-flight-req")[waiting.id]["client_id"] for _ in range(2)]

    assert ids[0] == ids[1] != ids[2] == ids[3]
