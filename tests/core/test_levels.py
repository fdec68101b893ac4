"""The level follows from five facts, and the work of each level starts and ends in order, also if it changes the level."""

import asyncio
import itertools
from functools import partial

import pytest

from conclave.core import levels
from conclave.core.levels import Level, Levels, Work, level_of
from tests.support.fakes import on_loop, until

CREATED, RUNNING, UNSEALED, LEADING, ACTIVE, JOBS = Level
FACTS = ("is_running", "has_keys", "term", "is_state_usable", "role_allows_jobs")
ANY = None


class Node:
    """Has one row for each name. `steps` gets "+name" at its start, and "-name" at its end."""

    def __init__(self, survivors="", **rows):
        self.wanted, self.steps, self.failures, self.at = CREATED, [], [], {}
        self.levels = Levels(lambda: self.wanted, lambda work, _error: self.failures.append(work.name))
        self.levels.add(
            Work(level, name, partial(self._start, name), name in survivors) for name, level in rows.items()
        )

    def _start(self, name, scope):
        scope.defer(partial(self._step, f"-{name}"))
        self._step(f"+{name}")

    def _step(self, step):
        self.steps.append(step)
        self.at.pop(step, lambda: None)()

    def want(self, level):
        self.wanted = level
        self.levels.update()

    def go(self, level):
        """Change the level, and return the steps of that."""
        self.steps.clear()
        self.want(level)
        return " ".join(self.steps)


@pytest.mark.parametrize(
    ("facts", "level"),
    [
        ((False, ANY, ANY, ANY, ANY), CREATED),
        ((True, False, ANY, ANY, ANY), RUNNING),
        ((True, True, 0, ANY, ANY), UNSEALED),
        ((True, True, 7, False, ANY), LEADING),
        ((True, True, 7, True, False), ACTIVE),
        ((True, True, 7, True, True), JOBS),
    ],
)
def test_the_first_missing_fact_decides_the_level(facts, level):
    for each in itertools.product(*((False, True) if fact is ANY else (fact,) for fact in facts)):
        assert level_of(**dict(zip(FACTS, each, strict=True))) is level


def test_work_starts_by_level_and_row_and_ends_in_reverse():
    node = Node(c=JOBS, a=UNSEALED, b=UNSEALED)

    assert [node.go(level) for level in (JOBS, JOBS, LEADING, JOBS, RUNNING)] == [
        "+a +b +c",
        "",
        "-c",
        "+c",
        "-c -b -a",
    ]


def test_a_level_has_a_new_scope_each_time_and_an_ended_one_in_between():
    node = Node()
    node.go(LEADING)
    first = node.levels.scope(LEADING)

    node.go(UNSEALED)
    between = node.levels.scope(LEADING)
    node.go(LEADING)

    assert [each.is_open for each in (first, between, node.levels.scope(LEADING))] == [False, False, True]


def test_the_level_rises_step_by_step_and_falls_before_the_first_cleanup():
    node, seen = Node(a=UNSEALED, b=JOBS), []
    node.at = dict.fromkeys(("+a", "-b"), lambda: seen.append((node.levels.current, node.levels.is_changing)))

    node.go(JOBS)
    node.go(RUNNING)

    assert (seen, node.levels.is_changing) == ([(UNSEALED, True), (RUNNING, True)], False)


def test_work_that_lowers_the_level_while_it_starts_ends_at_once():
    node = Node(a=UNSEALED, b=ACTIVE, c=ACTIVE, d=JOBS)
    node.at["+b"] = lambda: (node.want(RUNNING), node.steps.append("returned"))

    assert node.go(JOBS) == "+a +b -b -a returned"


def test_work_that_raises_the_level_while_it_starts_waits_for_the_rest_of_its_level():
    node = Node(a=ACTIVE, b=ACTIVE, c=JOBS)
    node.at["+a"] = partial(node.want, JOBS)

    assert node.go(ACTIVE) == "+a +b +c"


@pytest.mark.parametrize(("level", "steps"), [(RUNNING, "-c -b -a"), (JOBS, "-c -b +b +c")])
def test_a_cleanup_that_changes_the_level_lets_its_own_level_end_first(level, steps):
    node = Node(a=UNSEALED, b=JOBS, c=JOBS)
    node.go(JOBS)
    node.at["-c"] = partial(node.want, level)

    assert node.go(ACTIVE) == steps


def test_a_row_that_fails_to_start_is_reported_and_cleaned_up_like_the_others():
    node = Node(a=UNSEALED, b=UNSEALED)
    node.at["+a"] = node.at["-b"] = lambda: 1 / 0

    assert (node.go(JOBS), node.go(RUNNING), node.failures) == ("+a +b", "-b -a", ["a"])


@pytest.mark.parametrize(("level", "steps"), [(JOBS, "-c -a swap +a +c"), (RUNNING, "-c -a -b swap")])
def test_a_new_state_restarts_the_work_that_does_not_survive_it(level, steps):
    node = Node("b", a=UNSEALED, b=UNSEALED, c=JOBS)
    node.go(JOBS)
    node.steps.clear()

    with node.levels.replacing_state():
        node.want(level)
        node.steps.append("swap")

    assert " ".join(node.steps) == steps


def test_a_removed_row_ends_and_never_starts_again():
    node = Node(a=UNSEALED, b=UNSEALED)
    node.go(UNSEALED)

    node.levels.remove("a")

    assert (node.steps[-1], node.go(RUNNING), node.go(UNSEALED)) == ("-a", "-b", "+b")


@on_loop
async def test_a_coroutine_runs_again_after_an_exception_but_not_after_its_return(monkeypatch):
    monkeypatch.setattr(levels, "RESTART_SECONDS", 0)
    node = Node()

    async def fail_twice(_scope):
        node.steps.append("run")
        assert len(node.steps) > 2

    node.levels.add([Work(CREATED, "job", fail_twice)])
    await until(lambda: len(asyncio.all_tasks()) == 1)

    assert (node.steps, node.failures) == (["run"] * 3, ["job"] * 2)


@pytest.mark.parametrize("runs", [0, 1], ids=["before its first step", "in the pause after a failure"])
@on_loop
async def test_a_coroutine_does_not_run_after_its_level(runs):
    node = Node()

    async def fail(_scope):
        raise ValueError

    node.levels.add([Work(JOBS, "job", fail)])
    node.go(JOBS)
    await until(lambda: len(node.failures) == runs)

    node.go(ACTIVE)
    await until(lambda: len(asyncio.all_tasks()) == 1)

    assert len(node.failures) == runs
