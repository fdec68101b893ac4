"""Caches within one budget."""

import gc
import sys
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conclave.caching import EAGER_ENTRIES, ENTRY_BYTES, MISSES_MAX, Budget, Cache, Memo

KILOBYTE = 1000 - ENTRY_BYTES


def filled(budget, count):
    cache = Cache(budget)
    for key in range(count):
        cache.put(key, key, KILOBYTE)
    return cache


def counted_bytes(caches):
    """Return the size of caches whose values are their own sizes."""
    return sum(size + ENTRY_BYTES for cache in caches for size in cache.values())


ACTIONS = st.sampled_from([*["put"] * 8, "drop", "clear", "decay", "resize"])


@given(st.lists(st.tuples(ACTIONS, st.integers(0, 1), st.integers(0, 7), st.integers(0, 600)), min_size=20))
def test_caches_have_only_the_last_values_and_stay_within_their_budget(steps):
    budget = Budget(2000)
    caches, models = [Cache(budget), Cache(budget)], [{}, {}]

    for action, which, key, size in steps:
        match action:
            case "put":
                caches[which].put(key, size, size)
                models[which][key] = size
            case "drop":
                caches[which].drop(key)
                models[which].pop(key, None)
            case "clear":
                caches[which].clear()
                models[which].clear()
            case "decay":
                budget.decay()
            case "resize":
                budget.resize(5 * size)

        assert all(cache.items() <= model.items() for cache, model in zip(caches, models, strict=True))
        assert counted_bytes(caches) == budget.used_bytes <= budget.limit_bytes


def test_a_full_cache_stays_nearly_full_and_reports_its_evictions():
    budget, evicted = Budget(1_000_000), []
    budget.on_evicted = evicted.append

    cache = filled(budget, 3000)

    assert 950 < len(cache) == 3000 - sum(evicted)


def test_a_scan_does_not_evict_from_a_smaller_cache():
    budget = Budget(1_000_000)
    small = filled(budget, 400)

    filled(budget, 5000)

    assert len(small) == 400


def test_a_loop_over_slightly_too_many_keys_mostly_hits():
    misses = []
    memo = Memo(misses.append, lambda *_: KILOBYTE, Budget(1_000_000))

    results = [memo[key] for _ in range(10) for key in range(1100)]

    assert len(misses) < len(results) / 2


def test_an_oversized_value_removes_only_the_one_that_it_replaces():
    cache = filled(Budget(10_000), 2)

    cache.put(0, "large", 9000)

    assert cache == {1: 1}


def test_a_deleted_cache_returns_its_memory():
    budget = Budget(1_000_000)
    filled(budget, 900)

    assert len(filled(budget, 900)) == 900


def test_decay_reaches_the_last_entry():
    budget = Budget()
    cache = filled(budget, 100)

    for _ in range(8000):
        budget.decay()

    assert (cache, budget.used_bytes) == ({}, 0)


def test_a_memo_works_without_any_memory():
    assert Memo(int, lambda *_: 0, Budget(0))["1"] == 1


def test_a_memo_does_not_keep_a_failure():
    memo = Memo(int, lambda *_: 0, Budget())

    with pytest.raises(ValueError, match="invalid literal"):
        memo["one"]

    assert not memo


@pytest.mark.own_process
def test_threads_keep_the_count_of_bytes_exact():
    sys.setswitchinterval(1e-6)
    budget = Budget(20_000)
    caches = [Cache(budget), Cache(budget)]

    def work(random):
        for _ in range(10_000):
            cache, size = random.choice(caches), random.randrange(1000)
            cache.put(random.randrange(32), size, size)
            cache.drop(random.randrange(32))

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(work, map(Random, range(4))))

    assert counted_bytes(caches) == budget.used_bytes <= budget.limit_bytes


def test_a_frozen_cache_is_not_examined_by_later_collections():
    cache = Cache(Budget())
    cache.put((b"a", "b"), 1, 10)
    gc.collect()
    gc.collect()

    assert gc.is_tracked(cache._sizes)  # Otherwise `gc.freeze` misses it.


def test_a_small_cache_wants_every_key():
    assert filled(Budget(), EAGER_ENTRIES - 1).is_wanted(-5)


def test_a_larger_cache_wants_a_key_from_its_second_miss_on():
    cache, keys = filled(Budget(), EAGER_ENTRIES), range(1000, 2000)

    assert [{cache.is_wanted(key) for key in keys} for _ in range(3)] == [{False}, {True}, {True}]


def test_a_cache_wants_to_replace_an_outdated_entry_at_once():
    assert filled(Budget(), EAGER_ENTRIES).is_wanted(0)


def test_a_miss_displaces_an_earlier_one_in_its_place():
    cache = filled(Budget(), EAGER_ENTRIES)

    assert [cache.is_wanted(key) for key in (1000, 1000 + MISSES_MAX, 1000)] == [False] * 3
