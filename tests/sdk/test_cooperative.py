"""Long work lets other requests run."""

import asyncio
from collections.abc import Iterator

import pytest

from conclave.sdk import cooperative
from conclave.sdk.cooperative import cooperatively
from tests.support.fakes import Clock, on_loop


async def turns_of_others(items: Iterator[int], at_once: int) -> list[int]:
    """Return after how many items others had a turn."""
    seen, others = 0, []

    async def other() -> None:
        while True:
            others.append(seen)
            await asyncio.sleep(0)

    task = asyncio.create_task(other())
    async for _ in cooperatively(items, at_once):
        seen += 1
    task.cancel()
    return others


@on_loop
async def test_others_have_a_turn_after_each_piece() -> None:
    assert await turns_of_others(iter(range(7)), 3) == [3, 6]


def test_items_that_take_long_make_shorter_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock()
    monkeypatch.setattr(cooperative, "perf_counter", clock.monotonic_seconds)

    def slow() -> Iterator[int]:
        for number in range(4):
            clock.advance(cooperative.SECONDS_AT_ONCE * 0.6)
            yield number

    @on_loop
    async def play() -> None:
        assert await turns_of_others(slow(), 1000) == [2, 4]

    play()
