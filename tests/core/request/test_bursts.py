"""Limits that must hold during bursts of writes."""

import asyncio
import logging
from functools import partial

from conclave.core.audit.large_records import LARGE_BODY_BYTES
from conclave.core.request.pacing import SLICE_WRITES, Pacer
from conclave.sdk.engine import Operation
from conclave.sdk.errors import Sealed, Unavailable
from conclave.system.backup.staging import STAGED_BYTES
from conclave.workers.ipc.ring import MEMORY_BYTES
from tests.core.audit.test_large_records import SMALL, Hashing
from tests.core.request.test_pacing import start
from tests.core.request.test_slow_log import Dawdler, dawdling, lines
from tests.support.fakes import on_loop, on_real_loop, request_for, started_vault, until
from tests.workers.worker.test_mirror import Pair, key


def start_writes(fake, count):
    write = partial(request_for, Operation.UPDATE, "secret/data/a", {"data": {}}, token=fake.root)
    return [fake.start(write()) for _ in range(count)]


def test_a_follower_publishes_large_entries_in_small_steps():
    pair, steps = Pair(MEMORY_BYTES), []
    for index in range(1, 33):
        end = pair.status.end
        pair.apply(puts=[(key(index), bytes(STAGED_BYTES))])
        if index == 32:
            pair.flush()
        pair.feed.show_read_lease(0.0, index)
        steps.append(pair.status.end - end)

    assert max(steps) <= 4 * STAGED_BYTES


@on_loop
async def test_reads_of_earlier_turns_do_not_enlarge_a_slice():
    pacer, started = Pacer(lambda: 0), []
    for _ in range(1000):
        pacer.read_count += 1
        await asyncio.sleep(0)

    for number in range(500):
        start(pacer, partial(started.append, number), is_costly=False)

    assert len(started) < 100


@on_loop
async def test_a_slow_write_is_logged_after_it_has_waited(caplog):
    class Paced(Dawdler):
        preparable = frozenset({"dawdle_long"})

    caplog.set_level(logging.INFO)
    async with started_vault(engines={"dawdler": Paced()}) as fake:
        await dawdling(fake)
        start_writes(fake, SLICE_WRITES)

        await fake.write("d/long/a")

        assert [line[1:] for line in lines(caplog)] == [("d/", "long/{name}", "update", "50.0")]


@on_real_loop
async def test_a_large_waiting_write_is_hashed_in_a_thread_for_a_new_device(tmp_path, monkeypatch):
    hashing, log = Hashing(monkeypatch), tmp_path / "audit.log"
    async with started_vault() as fake:
        fake.replica.holds = True
        device = {"type": "file", "options": {"file_path": str(log)}}
        fake.start(request_for(Operation.UPDATE, "sys/audit/file", device, token=fake.root))
        await until(lambda: fake.replica.waiting)  # the device is opened in a thread
        fake.replica.holds = False
        start_writes(fake, 3 * SLICE_WRITES)

        await fake.write("secret/data/large", {"data": {"v": [SMALL] * (LARGE_BODY_BYTES // len(SMALL))}})

        assert log.read_text().count('"secret/data/large"') == 2
        assert hashing.on_loop.count(SMALL) == 0


@on_loop
async def test_all_waiting_writes_have_their_response_when_a_stop_returns():
    async with started_vault() as fake:
        responses = start_writes(fake, 40 * SLICE_WRITES)

        await fake.vault.stop()

        assert all(isinstance(each.result(), Unavailable) for each in responses[SLICE_WRITES:])


@on_loop
async def test_a_stop_rejects_waiting_writes_after_a_step_down():
    async with started_vault() as fake:
        responses = start_writes(fake, 3 * SLICE_WRITES)
        fake.replica.follow()

        await fake.vault.stop()

        outcomes = await asyncio.wait_for(asyncio.gather(*responses[SLICE_WRITES:]), 30)
        assert all(isinstance(each, (Sealed, Unavailable)) for each in outcomes)
