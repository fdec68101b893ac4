"""sys/monitor: lines as they are logged, a bound on what waits, and an end."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from conclave.core.state.http_settings import InFlight
from conclave.sdk.engine import Operation
from conclave.system.routes.monitor import LINES_MAX, WATCHERS_MAX, LogStream, MonitorOperations
from tests.clients import client, rejection
from tests.support.fakes import on_loop, request_for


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
    stream = LogStream(log.watch, "debug", "json", lambda: left.append("left"))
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
    stream = LogStream(log.watch, "info", "standard", lambda: None)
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
