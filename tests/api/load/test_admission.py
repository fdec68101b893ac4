"""Which requests wait, and which are rejected, on a clock that the test moves."""

import asyncio

import pytest

from conclave.api.handler import outcome_of
from conclave.api.load import admission
from conclave.sdk.engine import Operation, Request, Response
from conclave.sdk.errors import Unavailable
from conclave.telemetry.metrics import Counter
from tests.api.conftest import FakeVault
from tests.support.fakes import on_loop, started_vault, until

LOGIN = "auth/ldap/login/a"


class Process(FakeVault):
    def __init__(self):
        super().__init__()
        self.now, self.cost_seconds, self.outcomes = 1.0, 0.0, []
        self.shed = Counter("", "")
        self.admission = admission.Admission(self, (), self.shed)

    def handle(self, request, done):
        self.now += self.cost_seconds
        super().handle(request, done)

    def send(self, path, count=1):
        for _ in range(count):
            self.admission.handle(Request(id="", operation=Operation.UPDATE, path=path), self.outcomes.append)

    async def is_shed(self, path):
        self.holds = False
        return isinstance(
            await outcome_of(self.admission, Request(id="", operation=Operation.UPDATE, path=path)), Unavailable
        )


@pytest.fixture
def process(monkeypatch):
    made = Process()
    monkeypatch.setattr(admission, "perf_counter", lambda: made.now)
    return made


@pytest.mark.parametrize(
    ("count", "seconds", "is_shed"),
    [(4000, 0.5, False), (4000, 2, True), (1024, 4, False), (300, 6, True), (200, 60, False)],
)
@on_loop
async def test_only_a_long_and_slow_queue_rejects_and_only_its_own_kind(process, count, seconds, is_shed):
    process.holds = True
    process.send(LOGIN, count)
    process.now += seconds

    found = [await process.is_shed(path) for path in (LOGIN, "auth/token/create", "secret/a")]

    assert (found, process.shed.value) == ([is_shed, False, False], is_shed)


@on_loop
async def test_requests_pass_again_when_the_queue_has_drained(process):
    process.holds = True
    process.send(LOGIN, 2000)
    process.now += 2

    for done in process.waiting:
        done(Response())

    assert not await process.is_shed(LOGIN)


@on_loop
async def test_a_burst_is_spread_over_iterations_and_essential_requests_overtake_it(process):
    process.cost_seconds = 0.6 * admission.SLICE_SECONDS

    process.send("a", 100)
    process.send("sys/step-down")
    await asyncio.sleep(0)

    assert [each.path for each in process.requests] == ["a", "a", "sys/step-down", "a", "a"]


@pytest.mark.parametrize(("path", "is_shed"), [("secret/a", True), ("sys/unseal", False)])
@on_loop
async def test_a_request_that_cannot_start_in_time_is_rejected_without_effect(process, path, is_shed):
    process.cost_seconds = 0.002

    process.send(path, 3000)
    await until(lambda: len(process.outcomes) == 3000)

    assert (bool(process.shed.value), len(process.requests)) == (is_shed, 3000 - process.shed.value)


@pytest.mark.parametrize(("cost_seconds", "is_shed"), [(0.002, True), (0.0001, False)])
@on_loop
async def test_queued_reads_are_rejected_if_they_are_slow_together(process, cost_seconds, is_shed):
    def done(outcome):
        process.now += cost_seconds
        process.outcomes.append(outcome)

    async with started_vault() as fake:
        front = admission.Admission(fake.vault, range(2000), process.shed, fake.vault.http_rules.waiting_reads)
        for number in range(2000):
            front.handle(Request("", Operation.READ, f"mount{number % 20}/a"), done)
        await until(lambda: len(process.outcomes) == 2000)

    assert bool(process.shed.value) is is_shed


@pytest.mark.parametrize(("count", "expected"), [(100, 2), (2000, 1999)])
@on_loop
async def test_only_a_storm_of_handshakes_serves_the_newest_first(process, count, expected):
    handshakes, begun = process.admission.handshakes, []

    def step(number):
        process.now += 0.1
        begun.append(number)

    for number in range(count):
        handshakes.begin(number, lambda number=number: step(number))
    handshakes.cancel(1)
    process.now += 2
    await until(lambda: len(begun) == count - 1)

    assert begun[:2] == [0, expected]
