"""Which turns of the event loop are logged, and by which words: the clock is the test's."""

import asyncio
import logging

import pytest

from conclave.core.request.slow_log import BLOCKING_SECONDS_MAX, HARMFUL_SECONDS, QUIET_SECONDS
from conclave.sdk.engine import Context, Engine, Operation, Response, operation
from conclave.storage.errors import Corrupt
from tests.support.fakes import Clock, FakeVault, on_loop, request_for, started_standby, started_vault

SLOW_SECONDS = 2 * BLOCKING_SECONDS_MAX


class Dawdler(Engine):
    """An engine that lets time pass."""

    type = "dawdler"

    def __init__(self, clock: Clock | None = None) -> None:
        self.clock = clock or Clock()

    @operation("items/{name}", read=True, update=True)
    def dawdle(self, ctx: Context, name: str) -> Response:
        """Take too long."""
        del ctx, name
        self.clock.advance(SLOW_SECONDS)
        return Response({"a": 1})

    @operation("long/{name}", update=True)
    def dawdle_long(self, ctx: Context, name: str) -> Response:
        """Take much too long."""
        del ctx, name
        self.clock.advance(HARMFUL_SECONDS)
        return Response()

    @operation("waits/{name}", update=True)
    async def wait(self, ctx: Context, name: str) -> Response:
        """Wait for long, and then take too long."""
        del ctx
        self.clock.advance(BLOCKING_SECONDS_MAX / 2)
        await asyncio.sleep(0)
        self.clock.advance(BLOCKING_SECONDS_MAX / 2 if name == "patiently" else SLOW_SECONDS)
        return Response()


def lines(caplog: pytest.LogCaptureFixture) -> list[tuple[str, ...]]:
    """Return what was logged of slow requests: level, mount, pattern, operation, milliseconds."""
    found = [record for record in caplog.records if record.name == "conclave.core.request.slow_log"]
    names = ("levelname", "mount", "pattern", "operation", "milliseconds")
    return [tuple(str(getattr(record, name)) for name in names) for record in found]


async def dawdling(fake: FakeVault) -> None:
    """Mount an engine at d/ that moves the clock of this vault."""
    engine = fake.pipeline.engines["dawdler"]
    assert isinstance(engine, Dawdler)
    engine.clock = fake.clock
    await fake.mount("d/", "dawdler")


@on_loop
async def test_a_slow_handler_is_logged_by_its_pattern(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    async with started_vault(engines={"dawdler": Dawdler()}) as fake:
        await dawdling(fake)

        await fake.read("d/items/name-of-a-secret")
        await fake.write("d/items/name-of-a-secret")
        await fake.write("d/long/name-of-a-secret")

        assert lines(caplog) == [
            ("INFO", "d/", "items/{name}", "read", "10.0"),
            ("INFO", "d/", "items/{name}", "update", "10.0"),
            ("WARNING", "d/", "long/{name}", "update", "50.0"),
        ]
        assert "name-of-a-secret" not in str([vars(record) for record in caplog.records])


@on_loop
async def test_a_pattern_is_logged_once_a_minute(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    async with started_vault(engines={"dawdler": Dawdler()}) as fake:
        await dawdling(fake)

        await fake.read("d/items/a")
        await fake.read("d/items/b")
        before = len(lines(caplog))
        fake.clock.advance(QUIET_SECONDS)
        await fake.read("d/items/a")

        assert (before, len(lines(caplog))) == (1, 2)


@on_loop
async def test_each_turn_of_a_coroutine_is_measured_by_itself(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    async with started_vault(engines={"dawdler": Dawdler()}) as fake:
        await dawdling(fake)

        await fake.write("d/waits/patiently")
        before = lines(caplog)
        await fake.write("d/waits/impatiently")

        assert before == []
        assert lines(caplog) == [("INFO", "d/", "waits/{name}", "update", "10.0")]


@on_loop
async def test_what_a_standby_sent_is_logged_by_the_leader(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    async with (
        started_vault(engines={"dawdler": Dawdler()}) as leader,
        started_standby(leader, engines={"dawdler": Dawdler()}) as standby,
    ):
        await dawdling(leader)

        await standby.write("d/items/a", token=leader.root)

        assert lines(caplog) == [("INFO", "d/", "items/{name}", "update", "10.0")]


@on_loop
async def test_slow_work_for_a_path_that_does_not_exist_is_logged_without_it(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    async with started_vault() as fake:
        began = fake.vault.runner.slow_log.now()
        fake.clock.advance(SLOW_SECONDS)

        fake.vault.runner.slow_log.ended(request_for(Operation.READ, "no/such/path"), began)

        assert lines(caplog) == [("INFO", "", "", "read", "10.0")]


@on_loop
async def test_a_watched_coroutine_hears_of_its_cancellation() -> None:
    async with started_vault() as fake:
        heard = []

        async def work() -> None:
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                heard.append("cancelled")
                raise

        task = asyncio.ensure_future(fake.vault.runner.slow_log.watch(work(), request_for(Operation.READ, "x")))
        await asyncio.sleep(0)

        task.cancel()

        with pytest.raises(asyncio.CancelledError):
            await task
        assert heard == ["cancelled"]


@on_loop
async def test_a_slow_request_has_no_mount_if_the_mount_table_is_corrupt(monkeypatch: pytest.MonkeyPatch) -> None:
    def corrupt(*_arguments: object) -> None:
        raise Corrupt("a record was changed or moved")

    async with started_vault() as fake:
        monkeypatch.setattr(fake.pipeline.planner, "route", corrupt)

        assert fake.vault.runner.place_of(request_for(Operation.READ, "secret/a")) == ("", "", "read")
