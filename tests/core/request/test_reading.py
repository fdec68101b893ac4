"""Batches whose steps reach their time limit: the clock is the test's."""

import asyncio
import json
from collections import Counter
from functools import partial

import pytest
from msgspec import structs

from conclave.core.request import reading
from conclave.core.request.pipeline import Pipeline
from conclave.sdk.engine import Operation, Response
from tests.support.fakes import on_loop, on_real_loop, request_for, started_standby, started_vault, until

PATH = "secret/data/a"
STEPS = [(Pipeline, "authorize"), (Pipeline, "perform"), (reading.Read, "lines")]


def slow_down(monkeypatch, fake, owner, name):
    """Let three calls reach the limit; return the list that gets an item for each."""
    step, calls = getattr(owner, name), []

    def slow(*arguments):
        fake.clock.advance(0.4 * reading.SECONDS_MAX)
        calls.append(None)
        return step(*arguments)

    monkeypatch.setattr(owner, name, slow)
    return calls


@pytest.mark.parametrize("step", STEPS)
@on_real_loop
async def test_a_slow_step_yields_to_the_loop_and_each_read_has_two_records(step, tmp_path, monkeypatch):
    async with started_vault() as fake:
        await fake.write(PATH, {"data": {"a": "b"}})
        await fake.write("sys/audit/file", {"type": "file", "options": {"file_path": str(tmp_path / "log")}})
        calls, outcomes = slow_down(monkeypatch, fake, *step), []
        for number in range(20):
            request = request_for(Operation.READ, PATH, token=fake.root if number % 5 else "wrong")
            fake.vault.handle(structs.replace(request, id=str(number)), outcomes.append)

        await asyncio.sleep(0)
        assert len(calls) == 3
        await until(lambda: len(outcomes) == 20)

    requests = [json.loads(line)["request"] for line in (tmp_path / "log").read_text().splitlines()]
    assert Counter(each["id"] for each in requests if each["path"] == PATH) == dict.fromkeys(map(str, range(20)), 2)
    assert [isinstance(each, Response) for each in outcomes] == [bool(number % 5) for number in range(20)]


@on_loop
async def test_slow_reads_at_a_standby_are_served_in_order(monkeypatch):
    async with started_vault() as leader, started_standby(leader) as fake:
        await leader.write(PATH, {"data": {"a": "b"}})
        slow_down(monkeypatch, fake, Pipeline, "perform")
        served = []

        async def client(number):
            for _ in range(4):
                assert isinstance(await fake.start(request_for(Operation.READ, PATH, token=leader.root)), Response)
                served.append(number)

        await asyncio.gather(*map(client, range(40)))

        assert served == [*range(40)] * 4


@pytest.mark.parametrize("is_denied", [False, True])
@on_real_loop
async def test_a_read_that_a_batch_cannot_format_has_two_records_on_each_device(is_denied, tmp_path, monkeypatch):
    async with started_vault() as fake:
        await fake.write(PATH, {"data": {"a": "b"}})
        for name in "ab":
            await fake.write(f"sys/audit/{name}", {"type": "file", "options": {"file_path": str(tmp_path / name)}})
        lines, outcomes = reading.Read.lines, {}

        def failing(read, style, *others):
            if read.request.id == "1" and style is fake.vault.audit_broker.styles["b/"]:
                raise MemoryError
            return lines(read, style, *others)

        monkeypatch.setattr(reading.Read, "lines", failing)
        for number in "012":
            request = request_for(Operation.READ, PATH, token="wrong" if is_denied else fake.root)
            fake.vault.handle(structs.replace(request, id=number), partial(outcomes.__setitem__, number))
        await until(lambda: len(outcomes) == 3)

    assert [isinstance(outcomes[each], Response) for each in "012"] == [not is_denied, False, not is_denied]
    for name in "ab":
        requests = [json.loads(line)["request"] for line in (tmp_path / name).read_text().splitlines()]
        assert sorted(each["id"] for each in requests if each["path"] == PATH) == list("001122")
