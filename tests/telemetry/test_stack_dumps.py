"""Where every thread and task is, without a value."""

import asyncio
import sys
import threading

from conclave.telemetry.stack_dumps import log_stacks, stacks
from tests.support.fakes import on_loop, on_real_loop, until

SECRET = "hvs.this-must-not-be-shown"


async def outer(token: str, event: asyncio.Event) -> None:
    await inner(token, event)


async def inner(token: str, event: asyncio.Event) -> None:
    await event.wait()
    assert token


@on_loop
async def test_equal_tasks_are_shown_once_down_to_where_they_wait_and_without_values() -> None:
    event = asyncio.Event()
    tasks = [asyncio.create_task(outer(SECRET, event)) for _ in range(3)]
    await asyncio.sleep(0)

    shown = {who: [function for _, _, function in stack] for who, stack in stacks(sys._getframe())}
    text = str(list(stacks(sys._getframe())))
    event.set()
    await asyncio.gather(*tasks)

    assert shown["3 tasks"] == ["outer", "inner", "Event.wait"]
    assert SECRET not in text


@on_real_loop
async def test_every_thread_is_shown_by_its_name() -> None:
    end = threading.Event()
    thread = threading.Thread(target=end.wait, name="waits", daemon=True)
    thread.start()
    await until(lambda: sys._current_frames()[thread.ident or 0].f_code.co_qualname == "Condition.wait")

    shown = {who: [function for _, _, function in stack] for who, stack in stacks(sys._getframe())}
    end.set()
    thread.join()

    assert shown["thread waits"][-1] == "Condition.wait"
    assert shown[f"thread {threading.current_thread().name}"][-1].startswith("test_every_thread")


@on_loop
async def test_a_signal_during_a_dump_starts_no_second_one(monkeypatch):
    shown = []

    def interrupted(_logger, who, **_fields):
        shown.append(who)
        log_stacks(None)

    monkeypatch.setattr("conclave.telemetry.logs.say", interrupted)
    log_stacks(None)
    log_stacks(None)

    assert shown.count("thread MainThread") == 2
