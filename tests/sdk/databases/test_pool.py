"""Connections are used again, and none is given away once the pool is closed."""

import asyncio
import itertools
from types import SimpleNamespace

import pytest

from conclave.sdk.databases import NotReached
from conclave.sdk.databases.pool import Limits, Pool
from conclave.sdk.errors import Unavailable
from tests.support.fakes import on_loop


class Driver:
    """A driver whose connections are numbers."""

    def __init__(self) -> None:
        self.numbers = itertools.count()
        self.closed: list[int] = []
        self.lost: set[int] = set()

    async def connect(self) -> int:
        return next(self.numbers)

    async def close(self, number: int) -> None:
        self.closed.append(number)

    def pool(self, bounds: Limits) -> Pool[int]:
        return Pool(self.connect, self.close, bounds, self.lost.__contains__)


@on_loop
async def test_an_idle_connection_is_used_again_unless_the_database_has_closed_it() -> None:
    driver = Driver()
    pool = driver.pool(Limits())
    async with pool.connection() as first:
        pass
    async with pool.connection() as second:
        pass
    driver.lost.add(first)
    async with pool.connection() as third:
        pass

    assert (first, second, third) == (0, 0, 1)
    assert driver.closed == [0]


@on_loop
async def test_whoever_waits_for_a_connection_gets_none_once_the_pool_is_closed() -> None:
    driver = Driver()
    pool = driver.pool(Limits(max_open=1))

    async def order() -> None:
        async with pool.connection():
            raise AssertionError("an order is given after the pool was closed")

    async with pool.connection() as held:
        waiting = asyncio.create_task(order())
        await asyncio.sleep(0)
        await pool.aclose()

    with pytest.raises(Unavailable):
        await waiting
    assert held in driver.closed


@on_loop
async def test_a_process_that_was_frozen_gives_no_order_that_is_too_old(monkeypatch: pytest.MonkeyPatch) -> None:
    driver = Driver()
    pool = driver.pool(Limits())
    clock = iter((0.0, 0.0, 1.0, 100.0))  # asked, admitted, connected, and then it is looked at
    monkeypatch.setattr("conclave.sdk.databases.pool.time", SimpleNamespace(monotonic=lambda: next(clock)))

    with pytest.raises(Unavailable):
        async with pool.connection():
            raise AssertionError("an order is given too late")

    assert driver.closed == [0]


@on_loop
async def test_the_wait_for_a_connection_ends_at_the_deadline(call_seconds):
    pool = Driver().pool(Limits(max_open=1))
    async with pool.connection():
        call_seconds(0.01)
        with pytest.raises(NotReached):
            async with pool.connection():
                pass


@on_loop
async def test_idle_connections_that_a_firewall_has_dropped_are_replaced(monkeypatch):
    monkeypatch.setattr("conclave.sdk.databases.pool.IDLE_SECONDS_MAX", 0)
    driver = Driver()
    pool = Pool(driver.connect, driver.close, Limits(), ping=lambda _: asyncio.Event().wait())
    async with pool.connection(), pool.connection():
        pass

    async with pool.connection() as held:
        assert (held, sorted(driver.closed)) == (2, [0, 1])
