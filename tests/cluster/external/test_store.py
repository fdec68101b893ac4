"""The contract of `Store`, for every driver."""

import asyncio
import contextlib
import itertools
import random

import pytest

from conclave.cluster.external.stores.store import CHANGE_BYTES_MAX, Change

ALL = ("!", "~", 10_000)


@pytest.fixture(params=["memory", *(pytest.param(name, marks=pytest.mark.servers) for name in ("postgresql", "etcd"))])
def with_stores(request):
    """Run a story with so many drivers for one empty store."""
    open_store = request.getfixturevalue(f"open_{request.param}")

    async def run(story, count):
        async with contextlib.AsyncExitStack() as stack:
            stores = [open_store() for _ in range(count)]
            for store in stores:
                stack.push_async_callback(store.close)
            await story(*stores)

    return lambda story, count=1: asyncio.run(run(story, count))


def test_a_key_is_created_replaced_and_removed_only_from_its_expected_value(with_stores):
    async def story(store):
        values = [None, b"one", b"", b"\x00\xff", None]
        for old, new in itertools.pairwise(values):
            for wrong in {None, b"", b"on", b"one!"} - {old}:
                assert not await store.swap(Change("key", wrong, b"other"))
            assert await store.swap(Change("key", old, new))
            assert await store.read(*ALL) == ([] if new is None else [("key", new)])

    with_stores(story)


def test_a_renewal_only_compares(with_stores):
    async def story(store):
        values = [None, b"one", b"", None]
        for old, new in itertools.pairwise(values):
            assert {each for each in values[1:3] if await store.swap(Change("key", each, each))} == {old} - {None}
            assert await store.swap(Change("key", old, new))

    with_stores(story)


def test_a_change_happens_completely_or_not_at_all(with_stores):
    async def story(store):
        await store.swap(Change("head", None, b"1", [(key, b"old") for key in "abcd"]))
        before = await store.read(*ALL)
        puts, deleted = [("a", b"new"), ("e", b"new")], ("b", "d")

        for wrong in (None, b"0"):
            assert not await store.swap(Change("head", wrong, b"2", puts, deleted))
        assert not await store.swap(Change("head", b"0", None, puts, deleted))
        assert await store.read(*ALL) == before
        assert await store.swap(Change("head", b"1", b"2", puts, deleted))
        assert await store.read(*ALL) == [("a", b"new"), ("d", b"old"), ("e", b"new"), ("head", b"2")]

    with_stores(story)


def test_a_read_returns_the_first_keys_of_a_half_open_range_in_byte_order(with_stores):
    async def story(store):
        keys = ["B", "a", "a!", "a%", "a'", "a/", "a/10", "a/9", "a0", "aZ", "a\\", "a_", "aa", "b"]
        await store.swap(Change("z", None, b"", [(key, key.encode()) for key in reversed(keys)]))

        assert await store.read("B", "z", 100) == [(key, key.encode()) for key in keys]
        assert [key for key, _ in await store.read("a/", "a0", 100)] == ["a/", "a/10", "a/9"]
        assert [key for key, _ in await store.read("a", "b", 2)] == ["a", "a!"]
        assert await store.read("c", "d", 1) == []

    with_stores(story)


def test_changes_of_the_largest_size_are_stored_and_read_in_one_page(with_stores):
    async def story(store):
        pairs = [(f"data/{number}", random.Random(number).randbytes(CHANGE_BYTES_MAX)) for number in range(4)]
        for pair in pairs:
            assert await store.swap(Change(f"head/{pair[0]}", None, bytes(1000), [pair]))

        is_same = await store.read("data/", "data0", 4) == pairs
        assert is_same

    with_stores(story)


def test_one_of_several_concurrent_changes_wins_and_everybody_reads_it(with_stores):
    async def story(*stores):
        old = None
        assert await stores[0].read(*ALL) == []
        for attempt in range(10):
            values = [f"{attempt}.{number}".encode() for number in range(2 * len(stores))]
            changes = [Change("head", old, value, [("data", value)]) for value in values]

            results = await asyncio.gather(*(store.swap(each) for store, each in zip(2 * stores, changes, strict=True)))

            (old,) = itertools.compress(values, results)
            for store in stores:
                assert await store.read(*ALL) == [("data", old), ("head", old)]

    with_stores(story, 3)


def test_a_cancelled_change_is_atomic_and_leaves_the_driver_usable(with_stores):
    async def story(store):
        for number in range(10):
            key = f"key/{number}"
            call = asyncio.create_task(store.swap(Change(key, None, b"1", [(key + "/data", b"1")])))
            for _ in range(number * number):
                await asyncio.sleep(0)
            call.cancel()
            await asyncio.wait([call])
            assert call.cancelled() or call.result()

            assert len(await store.read(key, key + "0", 10)) in (0, 2)

    with_stores(story)
