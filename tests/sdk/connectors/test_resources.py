"""What engines keep open, and their blocking calls."""

import asyncio
import threading

import pytest
from msgspec import Struct

from conclave.sdk.connectors import resources
from conclave.sdk.connectors.resources import BlockingCalls, ResourcePool
from tests.support.fakes import on_loop, on_real_loop, until


class Settings(Struct, frozen=True):
    address: str


class Thing:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.is_open = True

    async def aclose(self) -> None:
        self.is_open = False
        if self.settings.address == "bad":
            raise RuntimeError


async def turns() -> None:
    for _ in range(3):
        await asyncio.sleep(0)


@on_loop
async def test_a_thing_stays_open_as_long_as_its_settings_are_the_same() -> None:
    things = ResourcePool(asyncio.ensure_future)
    first = things.get("mount", "name", Settings("a"), Thing)
    assert things.get("mount", "name", Settings("a"), Thing) is first
    assert things.get("other", "name", Settings("a"), Thing) is not first

    second = things.get("mount", "name", Settings("b"), Thing)
    await turns()

    assert (first.is_open, second.is_open) == (False, True)


@on_loop
async def test_what_was_not_used_for_longest_makes_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resources, "OPEN_MAX", 2)
    things = ResourcePool(asyncio.ensure_future)
    opened = [things.get("mount", name, Settings("a"), Thing) for name in "ab"]
    things.get("mount", "a", Settings("a"), Thing)

    things.get("mount", "c", Settings("a"), Thing)
    await turns()

    assert [thing.is_open for thing in opened] == [True, False]


@on_loop
async def test_what_does_not_close_well_keeps_nothing_else_open() -> None:
    things = ResourcePool(asyncio.ensure_future)
    opened = [things.get("mount", address, Settings(address), Thing) for address in ("bad", "good")]

    things.close()
    await turns()

    assert [thing.is_open for thing in opened] == [False, False]


@on_real_loop
async def test_a_blocking_call_returns_or_raises_what_it_does() -> None:
    calls = BlockingCalls()

    assert await calls.run("mount", lambda: 7) == 7
    with pytest.raises(ZeroDivisionError):
        await calls.run("mount", lambda: 1 // 0)


def test_a_blocking_call_ends_quietly_while_its_loop_closes(monkeypatch):
    threads, errors, closed = [], [], threading.Event()
    monkeypatch.setattr(threading, "excepthook", errors.append)

    class Loop(asyncio.SelectorEventLoop):
        def call_soon_threadsafe(self, *args):
            threads.append(threading.current_thread())
            closed.wait(60)
            return super().call_soon_threadsafe(*args)

    async def abandon():
        call = asyncio.create_task(BlockingCalls().run("mount", lambda: 7))
        await until(lambda: threads)
        call.cancel()

    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(abandon())
    closed.set()
    threads[0].join()

    assert errors == []


@on_real_loop
async def test_calls_that_hang_hold_up_their_own_mount_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resources, "CALLS_MAX", 1)
    calls, release = BlockingCalls(), threading.Event()
    hanging = asyncio.ensure_future(calls.run("one", release.wait))
    await turns()
    waiting = asyncio.ensure_future(calls.run("one", lambda: 2))

    assert await calls.run("other", lambda: 1) == 1
    assert not waiting.done()
    hanging.cancel()  # nobody waits any more, yet its place is taken until it ends
    await turns()
    assert not waiting.done()

    release.set()
    assert await waiting == 2


@on_loop
async def test_lasting_resources_neither_make_room_nor_take_any(monkeypatch: pytest.MonkeyPatch) -> None:
    class Notes(Thing, resources.Lasting):
        pass

    monkeypatch.setattr(resources, "OPEN_MAX", 2)
    things = ResourcePool(asyncio.ensure_future)

    opened = [things.get("mount", str(n), Settings("a"), make) for n, make in enumerate([Notes, Thing, Thing, Thing])]
    await turns()

    assert [thing.is_open for thing in opened] == [True, False, True, True]


@pytest.mark.parametrize("steps", range(5))
@on_loop
async def test_a_replaced_resource_is_closed_once_whenever_its_node_stops(steps):
    tasks, closed = [], []

    class Slow(Thing):
        async def aclose(self):
            await turns()
            closed.append(self.settings.address)

    things = ResourcePool(lambda work: tasks.append(asyncio.create_task(work)))
    for address in "ab":
        things.get("mount", "name", Settings(address), Slow)
    for _ in range(steps):
        await asyncio.sleep(0)

    tasks[0].cancel()
    await asyncio.wait(tasks)
    things.close()
    await asyncio.wait(tasks)

    assert sorted(closed) == ["a", "b"]


@on_loop
async def test_a_resource_that_hangs_does_not_keep_the_others_open():
    things = ResourcePool(asyncio.ensure_future)
    other, hanging = (things.get("mount", name, Settings("a"), Thing) for name in "ab")
    hanging.aclose = asyncio.Event().wait

    await things.aclose()

    assert not other.is_open


@on_loop
async def test_cancellations_do_not_extend_the_wait_for_a_hanging_resource(monkeypatch):
    monkeypatch.setattr(resources, "CLOSE_SECONDS_MAX", 0.05)
    hanging = Thing(Settings("a"))
    hanging.aclose = asyncio.Event().wait
    closing = asyncio.create_task(resources.close_all([hanging]))
    await turns()

    for _ in range(500):
        closing.cancel()
        if (await asyncio.wait([closing], timeout=0.002))[0]:
            break

    assert closing.cancelled()


@on_loop
async def test_only_a_resource_that_hangs_is_logged(caplog):
    class Hanging(Thing):
        async def aclose(self):
            await asyncio.Event().wait()

    caplog.set_level("INFO")

    await resources.close_all([Thing(Settings("a")), Hanging(Settings("a"))])

    assert [each.kind for each in caplog.records if "stopped waiting" in each.message] == ["Hanging"]


@on_real_loop
async def test_a_call_whose_thread_cannot_start_frees_its_place(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(resources, "CALLS_MAX", 1)
    calls = BlockingCalls()
    with monkeypatch.context() as exhausted:
        exhausted.setattr(threading.Thread, "start", fail)
        with pytest.raises(RuntimeError, match="new thread"):
            await calls.run("mount", lambda: 1)

    assert await asyncio.wait_for(calls.run("mount", lambda: 2), timeout=10) == 2
