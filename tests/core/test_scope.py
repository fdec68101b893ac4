"""A scope ends its tasks, cleanups and inner scopes together, whatever fails."""

import asyncio
import weakref
from functools import partial

import pytest

from conclave.cluster.errors import NotLeader
from conclave.core.scope import ENDED, Scope
from tests.support.fakes import on_loop


async def wait_for_ever(steps):
    steps.append("started")
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0)
        steps.append("ended")


def test_cleanups_and_inner_scopes_end_once_in_reverse_order():
    scope, ended = Scope("outer"), []
    scope.defer(partial(ended.append, "first"))
    scope.child().defer(partial(ended.append, "inner"))
    scope.defer(partial(ended.append, "last"))
    scope.defer(scope.end)

    scope.end()
    scope.end()

    assert ended == ["last", "inner", "first"]


def test_a_failing_cleanup_is_logged_and_the_others_run(caplog):
    scope, ended = Scope("outer"), []
    scope.defer(partial(ended.append, "keys"))
    scope.defer(lambda: 1 / 0)

    scope.end()

    assert (ended, caplog.messages) == (["keys"], ["a cleanup failed"])


def test_a_withdrawn_cleanup_does_not_run():
    scope, ended = Scope("outer"), []
    withdraw = scope.defer(partial(ended.append, "early"))
    scope.defer(withdraw)

    scope.end()

    assert ended == []


def test_an_ended_inner_scope_leaves_the_outer_one_open_and_unchanged():
    scope = Scope("outer")

    scope.child().end()

    scope.require_open()
    assert not scope._cleanups


def test_an_ended_scope_rejects_work_and_cleans_up_at_once():
    ended = []

    ENDED.defer(partial(ended.append, "now"))

    assert (ended, ENDED.child().is_open) == (["now"], False)
    with pytest.raises(NotLeader):
        ENDED.require_open()


@pytest.mark.parametrize("ends_first", [True, False], ids=["ended before", "ended right after"])
@on_loop
async def test_a_task_does_not_start_after_the_end(ends_first):
    scope, steps = Scope("outer"), []
    if ends_first:
        scope.end()
    task = scope.spawn(wait_for_ever(steps))

    scope.end()
    await asyncio.wait([task])

    assert (steps, task.cancelled()) == ([], True)


@on_loop
async def test_the_outermost_scope_waits_for_the_cancelled_tasks_of_inner_ones():
    scope, steps = Scope("outer"), []
    inner = scope.child().child()
    inner.spawn(wait_for_ever(steps))
    await asyncio.sleep(0)

    inner.end()
    await scope.await_cancelled()

    assert steps == ["started", "ended"]


@on_loop
async def test_a_task_that_is_cleaning_up_is_not_cancelled_again():
    scope, steps = Scope("outer"), []
    scope.spawn(wait_for_ever(steps))
    await asyncio.sleep(0)
    scope.cancel_tasks()
    await asyncio.sleep(0)

    scope.end()
    await scope.await_cancelled()

    assert steps == ["started", "ended"]


@on_loop
async def test_a_finished_task_is_not_kept():
    scope = Scope("outer")
    task = weakref.ref(scope.spawn(asyncio.sleep(0)))

    for _ in range(4):
        await asyncio.sleep(0)

    assert task() is None
