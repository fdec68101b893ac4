"""The order and the limits of a `Reader`'s steps. Its process is the test's; a read is known by its path."""

import asyncio
from collections import defaultdict
from contextvars import ContextVar, copy_context
from types import SimpleNamespace

import pytest
from msgspec import Raw

from conclave.core.audit.large_records import LARGE_BODY_BYTES
from conclave.core.context.plans import Plan
from conclave.core.request.reading import READS_MAX, SECONDS_MAX, Batch, Read, Reader, fits_batch, with_errors
from conclave.core.request.slow_log import BLOCKING_SECONDS_MAX
from conclave.sdk.engine import Operation, Request, Response
from conclave.sdk.errors import NotFound, PermissionDenied, Unavailable
from tests.support.fakes import on_loop
from tests.support.scripted import raising

TRACE = ContextVar("trace", default="")
TOO_LONG = 2 * SECONDS_MAX


def new_transaction():
    return SimpleNamespace(revision=SimpleNamespace(number=7))


class Process(Reader):
    """It is its own pipeline, pacer and slow log.

    Attributes:
        steps: each with the path of its read, in their order.
        errors, durations: of some of these steps.
    """

    has_all_routes = is_current = is_serving = True
    observer = None
    seconds = read_count = batch_count = 0

    def __init__(self):
        super().__init__(self, self, self, lambda request, _: self.note("dispatch", request))
        self.planner, self.rate_limiter = self, SimpleNamespace(has_limits=False)
        self.transaction, self.namespace, self.now_ns = new_transaction(), SimpleNamespace(seal_ids=()), 100
        self.styles, self.plan, self.result = {"one/": "one", "two/": "two"}, {}, Response({})
        self.steps, self.errors, self.durations = [], {}, defaultdict(int)
        self.outcomes, self.lines, self.unrecorded, self.barriers, self.slow, self.traces = {}, [], {}, [], [], {}

    def send(self, paths, operation=Operation.READ, *, is_planned=False, **more):
        for path in paths:
            request = Request(path, operation, path, **more)

            def done(outcome, request=request):
                self.note("respond", request)
                self.outcomes[request.path] = outcome

            if is_planned:
                self.add(Read(request, done))
            else:
                self.handle(request, done)

    def note(self, step, request):
        self.steps.append((step, request.path))
        self.traces[step, request.path] = TRACE.get()
        self.seconds += self.durations[step, request.path]
        if error := self.errors.get((step, request.path)):
            raise error

    def seen(self, step):
        return "".join(path for each, path in self.steps if each == step)

    def observe(self):
        def run(serve, request, _done):
            TRACE.set(request.path)
            serve()

        self.observer = SimpleNamespace(run=lambda *arguments: copy_context().run(run, *arguments))

    def now(self):
        return self.seconds

    def ended(self, request, began_seconds):
        self.slow.append((request.path, self.seconds - began_seconds))

    def route(self, request, view):
        self.note("plan", request)
        return Plan(None, None, {}, None, **({"may_have_effects": False} | self.plan)), request, view

    def is_limited(self, _plan, request, _view):
        return request.path == "l"

    def authorize(self, _plan, request, _view, audit):
        if request.path != "u":  # a path without audit records
            audit.authorized(lambda _: request, None)
        self.note("authorize", request)
        return f"token of {request.path}"

    def perform(self, _plan, request, view, token):
        assert (token, view.now_ns) == (f"token of {request.path}", self.now_ns)
        self.note("perform", request)
        return self.result

    def _begin(self):
        self.batch_count += 1
        view = SimpleNamespace(transaction=self.transaction, namespace=self.namespace, now_ns=self.now_ns, ahead_ns=30)
        view.within = lambda _: view
        return Batch(view, self.is_current, self.styles) if self.is_serving else None

    def _confirm(self, reads):
        self.barriers.append(reads)

    def _own_audit(self):
        return SimpleNamespace(authorized=lambda describe, token: self.note("own record", describe(token)))

    def _record(self, batch):
        self.steps.append(("record", ""))
        self.lines.append(batch.lines)
        return with_errors(list(batch.audited), self.unrecorded)

    def _finish_alone(self, read, result):
        self.note("alone", read.request)
        read.done(result)

    def _fail(self, read, error):
        self.note("fail", read.request)
        read.done(error)


@pytest.fixture
def process(monkeypatch):
    def lines(read, style, _outcome, began_ns, ended_ns):
        process.note(f"format {style}", read.request)
        return f"{read.request.path} {began_ns}", f"{read.request.path} {ended_ns}"

    process = Process()
    monkeypatch.setattr(Read, "lines", lines)
    return process


async def turns(count=1):
    for _ in range(count):
        await asyncio.sleep(0)


# -- the steps --


@on_loop
async def test_reads_take_each_step_together_and_are_recorded_before_their_responses(process):
    process.send("ab")
    assert len(process.waiting) == 2

    await turns(3)

    steps = [step for step, _ in process.steps if not step.startswith("format")]
    assert process.steps.index(("perform", "b")) < process.steps.index(("format one", "a"))
    assert steps == ["plan", "authorize", "plan", "authorize", "perform", "perform", "record", "respond", "respond"]
    assert process.lines == [dict.fromkeys(process.styles, ["a 70", "a 70", "b 70", "b 70"])]  # noqa: RUF024  # only compared
    assert (process.batch_count, process.read_count, process.barriers, process.slow) == (1, 2, [], [])


@on_loop
async def test_a_read_that_was_not_recorded_gets_an_error_instead_of_its_secret(process):
    process.unrecorded = {1: (error := Unavailable())}

    process.send("uabc")
    await turns()

    assert process.outcomes == dict.fromkeys("uac", process.result) | {"b": error}
    assert process.read_count == 4


@on_loop
async def test_without_devices_even_a_download_stays_in_its_batch(process):
    process.styles, process.result = None, Response(download=object())

    process.send("a")
    await turns()

    assert [step for step, _ in process.steps] == ["plan", "authorize", "perform", "respond"]


@on_loop
async def test_a_rejection_is_recorded_and_a_denied_read_is_not_performed(process):
    process.errors = {("authorize", "a"): (denied := PermissionDenied()), ("perform", "b"): (missing := NotFound())}

    process.send("ab")
    await turns()

    assert process.outcomes == {"a": denied, "b": missing}
    assert (process.seen("perform"), process.seen("format one")) == ("b", "ab")
    assert denied.__traceback__ is missing.__traceback__ is None


@pytest.mark.parametrize("step", ["plan", "perform", "format two"])
@on_loop
async def test_a_failure_leaves_the_other_reads_and_their_lines_intact(process, step):
    process.errors[step, "c"] = error = MemoryError()

    process.send("abcd")
    await turns()

    assert process.outcomes == dict.fromkeys("abd", process.result) | {"c": error}
    assert ["".join(line[0] for line in lines) for lines in process.lines[0].values()] == ["aabbdd"] * 2


@pytest.mark.parametrize("is_alone", [True, False])
@on_loop
async def test_a_failing_client_does_not_cost_the_others_their_responses(process, is_alone):
    process.plan, process.errors["respond", "a"] = {"may_have_effects": is_alone}, OSError()

    process.send("ab")
    await turns()

    assert list(process.outcomes) == ["b"]


@on_loop
async def test_reads_go_on_after_a_batch_has_failed(process, monkeypatch):
    asyncio.get_running_loop().set_exception_handler(lambda *_: None)
    with monkeypatch.context() as patch:
        patch.setattr(process, "_begin", raising(MemoryError()))
        process.send("a")
        await turns()

    await turns()

    assert process.seen("respond") == "a"


# -- requests that are no plain reads --


@on_loop
async def test_only_a_plain_read_skips_the_dispatcher(process):
    process.send("a", Operation.UPDATE)
    process.send("b", body=b"{}")
    process.send("c", arrived_sealed=True)
    process.send(["sys/"])
    process.observe()
    process.send("d")

    assert (process.seen("dispatch"), len(process.waiting)) == ("abcsys/d", 0)


@pytest.mark.parametrize(
    ("plan", "has_all_routes", "step"),
    [
        ({"writes": True}, True, "dispatch"),
        ({"is_local": True}, True, "dispatch"),
        ({"is_loading": True}, True, "dispatch"),
        ({"rejection": NotFound}, False, "dispatch"),
        ({"rejection": NotFound}, True, "authorize"),
        ({}, False, "authorize"),
    ],
)
@on_loop
async def test_the_plan_decides_whether_a_read_returns_to_the_dispatcher(process, plan, has_all_routes, step):
    process.plan, process.has_all_routes = plan, has_all_routes

    process.send("a")
    await turns()

    assert process.steps[1] == (step, "a")


@pytest.mark.parametrize(("has_limits", "dispatched", "served"), [(True, "l", "al"), (False, "", "lal")])
@on_loop
async def test_a_limited_read_is_served_only_after_it_is_counted(process, has_limits, dispatched, served):
    process.rate_limiter.has_limits = has_limits

    process.send("la")
    process.send("l", is_counted=True)
    await turns()

    assert (process.seen("dispatch"), process.seen("respond")) == (dispatched, served)


@on_loop
async def test_a_read_with_effects_is_recorded_before_its_handler_and_never_repeated(process):
    process.plan, process.durations["perform", "a"] = {"may_have_effects": True}, TOO_LONG

    process.send("ab")
    await turns(2)

    assert [step for step, _ in process.steps] == ["plan", "own record", "authorize", "perform", "alone", "respond"] * 2
    assert process.read_count == 2


@on_loop
async def test_a_large_body_is_recorded_outside_of_the_batch(process):
    process.send("a", is_planned=True, body=bytes(LARGE_BODY_BYTES))
    process.send("b", is_planned=True, body=bytes(LARGE_BODY_BYTES + 1))
    await turns()

    assert (process.seen("format one"), process.seen("own record")) == ("a", "b")


@pytest.mark.parametrize("result", [Response(download=object()), Response(Raw(bytes(LARGE_BODY_BYTES + 1))), "later"])  # type: ignore[arg-type]  # any value will do
@on_loop
async def test_a_large_or_unfinished_result_leaves_the_batch(process, result):
    process.result = result

    process.send("a")
    await turns()

    assert (process.seen("alone"), process.lines, process.outcomes) == ("a", [], {"a": result})


@on_loop
async def test_all_steps_of_an_observed_read_are_within_its_trace(process):
    process.observe()
    process.errors["perform", "b"] = MemoryError()

    process.send("ab", is_planned=True)
    await turns()

    assert [process.traces[each] for each in (("perform", "a"), ("format one", "a"), ("fail", "b"))] == ["a", "a", "b"]


# -- read barriers --


@on_loop
async def test_without_the_read_lease_not_even_a_token_is_checked_before_a_barrier(process):
    process.is_current = False
    process.send("a")
    await turns(3)
    assert process.steps == [("plan", "a")]

    process.now_ns += 1
    process.confirmed(*process.barriers)
    await turns()

    assert (process.seen("plan"), process.outcomes) == ("a", {"a": process.result})


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda it: setattr(it, "transaction", new_transaction()), id="another state"),
        pytest.param(lambda it: setattr(it.transaction.revision, "number", 8), id="a new entry"),
        pytest.param(lambda it: setattr(it.namespace, "seal_ids", ("id",)), id="a sealable namespace"),
    ],
)
@on_loop
async def test_a_read_is_planned_again_if_its_state_may_have_changed_during_the_barrier(process, change):
    process.is_current = False
    process.send("a")
    await turns()

    change(process)
    process.confirmed(*process.barriers)
    await turns()

    assert process.seen("plan") == "aa"


@on_loop
async def test_confirmed_reads_go_first_in_their_order(process):
    process.is_current = False
    for paths in ("ab", "cd"):
        process.send(paths)
        await turns()

    process.is_current = True
    process.send("ef")
    for reads in process.barriers:
        process.confirmed(reads)
    await turns()

    assert (process.seen("respond"), process.batch_count) == ("abcdef", 3)


@pytest.mark.parametrize(("has_passed", "served"), [(True, "ab"), (False, "a")])
@on_loop
async def test_a_read_that_begins_again_keeps_its_barrier_but_not_the_read_lease(process, has_passed, served):
    process.is_current, process.durations["perform", "a"] = not has_passed, TOO_LONG
    process.send("ab")
    await turns()

    process.is_current = False
    for reads in process.barriers:
        process.confirmed(reads)
    await turns(3)

    assert process.seen("respond") == served


# -- limits --


async def counts_by_turn(process, step, count):
    counts = []
    for _ in range(count):
        process.steps.clear()
        await turns()
        counts.append(len(process.seen(step)))
    return counts


@pytest.mark.parametrize(("is_serving", "step"), [(True, "respond"), (False, "dispatch")])
@on_loop
async def test_one_turn_takes_a_limited_number_of_reads(process, is_serving, step):
    process.is_serving = is_serving

    process.send("a" * (2 * READS_MAX + 1))

    assert await counts_by_turn(process, step, 3) == [READS_MAX, READS_MAX, 1]


@pytest.mark.parametrize(("first", "sizes"), [("s", [1, 1, 2, 4]), ("aas", [3, 3, 6, 12]), ("f", [1, 1, 2, 4])])
@on_loop
async def test_batches_shrink_after_a_slow_read_and_then_double(process, first, sizes):
    process.durations["perform", first[-1]], process.errors["perform", "f"] = TOO_LONG, MemoryError()

    process.send(first + "a" * 30)

    assert await counts_by_turn(process, "respond", 4) == sizes


@on_loop
async def test_reads_that_begin_again_are_authorized_again_in_their_order(process):
    process.durations["format one", "a"] = process.durations["perform", "b"] = TOO_LONG

    process.send("abc")
    await turns(3)

    assert (process.seen("authorize"), process.seen("respond")) == ("abcbc", "abc")


@on_loop
async def test_a_read_with_a_body_is_not_performed_twice(process):
    process.durations["format one", "a"] = TOO_LONG

    process.send("ab", is_planned=True, body=b"{}")
    await turns(2)

    assert process.seen("perform") == "ab"


@on_loop
async def test_a_step_may_reach_its_limits(process):
    process.durations["plan", "a"] = BLOCKING_SECONDS_MAX
    process.durations["plan", "b"] = SECONDS_MAX - BLOCKING_SECONDS_MAX

    process.send("abc")
    await turns()

    assert (process.seen("respond"), process.slow) == ("abc", [])


@on_loop
async def test_a_slow_read_is_logged_with_its_own_duration(process):
    process.seconds, process.durations["perform", "b"] = 10, 3

    process.send("ab")
    await turns()

    assert process.slow == [("b", 3)]


@pytest.mark.parametrize("outcome", [Response(), PermissionDenied()])
@pytest.mark.parametrize(("size", "subject", "fits"), [(0, object(), True), (1, None, True), (1, object(), False)])
def test_no_outcome_of_a_large_audited_body_fits_a_batch(outcome, size, subject, fits):
    request = Request("", Operation.UPDATE, "a", body=bytes(LARGE_BODY_BYTES + size))

    assert fits_batch(outcome, Read(request, print, subject=subject)) is fits
