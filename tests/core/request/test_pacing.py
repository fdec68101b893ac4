"""Bursts of writes and background work take turns with reads."""

import asyncio
from functools import partial

import pytest

from conclave.core.request.pacing import (
    BACKLOG_PER_WRITE,
    BUSY_READS,
    FIRST_WRITES,
    ITEM_NS,
    PATIENCE_NS,
    READING_NS,
    SLICE_COSTLY_WRITES,
    SLICE_SECONDS_MAX,
    SLICE_WRITES,
    SLICE_WRITES_MAX,
    Pacer,
    Throttle,
)
from conclave.sdk.engine import Operation
from conclave.sdk.errors import Sealed
from tests.support.fakes import on_loop, request_for, started_vault


def start(pacer, write, *, is_costly):
    if pacer.admit(is_costly=is_costly):
        write()
    else:
        pacer.defer(write, is_costly=is_costly)


async def sizes_of_slices(count, *, is_costly, reads_per_turn=0):
    pacer, started, sizes = Pacer(lambda: 0), [], []
    pacer.read_count = reads_per_turn
    for number in range(count):
        start(pacer, partial(started.append, number), is_costly=is_costly)
    while sum(sizes) < count and len(sizes) < count:
        sizes.append(len(started) - sum(sizes))
        pacer.read_count += reads_per_turn
        await asyncio.sleep(0)
    assert started == list(range(count))
    return sizes


@pytest.mark.parametrize(
    ("is_costly", "reads", "size"),
    [(False, 0, SLICE_WRITES), (False, 10, SLICE_WRITES + 10), (True, 0, SLICE_COSTLY_WRITES), (True, 10, 1)],
)
@on_loop
async def test_a_burst_runs_in_slices_and_in_order(is_costly, reads, size):
    expected = [min(size, FIRST_WRITES), size, 1]  # fewer than `BACKLOG_PER_WRITE`

    sizes = await sizes_of_slices(sum(expected), is_costly=is_costly, reads_per_turn=reads)

    assert sizes == expected


@on_loop
async def test_slices_grow_with_the_queue() -> None:
    sizes = await sizes_of_slices(1 + 10 * BACKLOG_PER_WRITE, is_costly=True, reads_per_turn=1)

    assert sizes[:2] == [1, 11]


@on_loop
async def test_other_writes_do_not_wait_behind_costly_writes() -> None:
    events: list[str] = []
    pacer = Pacer(lambda: 0)
    pacer.read_count = 1

    for name in ("costly", "costly", "usual"):
        start(pacer, partial(events.append, name), is_costly=name == "costly")
    await asyncio.sleep(0)

    assert events == ["costly", "usual", "costly"]


@on_loop
async def test_a_waiting_write_is_rejected_if_the_node_is_sealed_before_its_turn() -> None:
    async with started_vault() as fake:
        await fake.write("sys/mounts/pki", {"type": "pki"})
        request = partial(request_for, Operation.UPDATE, "pki/issue/any", token=fake.root)
        responses = [fake.start(request()) for _ in range(SLICE_COSTLY_WRITES + 1)]

        fake.vault.seal()

        assert isinstance(await responses[-1], Sealed)


def test_background_work_is_slowed_only_while_the_leader_is_busy() -> None:
    pacer = Pacer(lambda: 0)
    throttle, pacer.read_count = Throttle(pacer), BUSY_READS

    assert [throttle.share(16, READING_NS + waited) for waited in (0, 3 * ITEM_NS)] == [1, 4]
    assert throttle.pause_seconds > 0
    pacer.read_count += BUSY_READS - 1
    assert (throttle.share(16, 2 * READING_NS), throttle.pause_seconds) == (16, 0)


def test_work_that_stays_behind_runs_at_full_speed_until_it_has_caught_up() -> None:
    pacer, late_ns = Pacer(lambda: 0), READING_NS + PATIENCE_NS
    throttle = Throttle(pacer)
    throttle.share(16, READING_NS)
    pacer.read_count = 10**9

    assert [throttle.share(16, late_ns) for _ in range(2)] == [16, 16]
    throttle.caught_up()
    assert throttle.share(16, late_ns) == 1


@on_loop
async def test_a_slice_is_limited_beside_any_number_of_reads() -> None:
    assert max(await sizes_of_slices(500, is_costly=False, reads_per_turn=1000)) == SLICE_WRITES_MAX


@on_loop
async def test_slow_writes_end_a_slice_early():
    started = []
    pacer = Pacer(lambda: len(started) * 0.6 * SLICE_SECONDS_MAX)
    for number in range(6):
        start(pacer, partial(started.append, number), is_costly=False)

    for count in (2, 4, 6):
        assert started == list(range(count))
        await asyncio.sleep(0)
