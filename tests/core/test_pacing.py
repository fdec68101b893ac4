"""Costly writes and background work take turns with reads."""

import asyncio
from functools import partial

from conclave.core.contract import Operation
from conclave.core.errors import Sealed
from conclave.core.pacing import BUSY_READS, ITEM_NS, PATIENCE_NS, READING_NS, Pacer, Throttle
from tests.fakes import on_loop, request_for, started_vault


@on_loop
async def test_writes_start_one_per_turn_only_after_a_recent_read() -> None:
    pacer, started = Pacer(), list[str]()

    for name, now_ns in (("first", 1), ("second", 1), ("at once", READING_NS + 1)):
        pacer.start(partial(started.append, name), now_ns)

    await asyncio.sleep(0)
    assert started == ["at once", "first"]
    await asyncio.sleep(0)
    assert started == ["at once", "first", "second"]


@on_loop
async def test_a_waiting_write_is_refused_if_the_node_is_sealed_before_its_turn() -> None:
    async with started_vault() as fake:
        await fake.write("sys/mounts/pki", {"type": "pki"})
        await fake.read("sys/mounts")
        answer = fake.start(request_for(Operation.UPDATE, "pki/issue/any", token=fake.root))

        fake.vault.seal()

        assert isinstance(await answer, Sealed)


def test_background_work_is_slowed_only_while_the_leader_is_busy() -> None:
    pacer = Pacer()
    throttle, pacer.read_count = Throttle(pacer), BUSY_READS

    assert [throttle.share(16, READING_NS + waited) for waited in (0, 3 * ITEM_NS)] == [1, 4]
    assert throttle.pause_seconds > 0
    pacer.read_count += BUSY_READS - 1
    assert (throttle.share(16, 2 * READING_NS), throttle.pause_seconds) == (16, 0)


def test_work_that_stays_behind_runs_at_full_speed_until_it_has_caught_up() -> None:
    pacer, late_ns = Pacer(), READING_NS + PATIENCE_NS
    throttle = Throttle(pacer)
    throttle.share(16, READING_NS)
    pacer.read_count = 10**9

    assert [throttle.share(16, late_ns) for _ in range(2)] == [16, 16]
    throttle.caught_up()
    assert throttle.share(16, late_ns) == 1
