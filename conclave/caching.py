"""The cache of everything that grows with the number of clients or secrets. All caches of a process share one budget.

A hit is a plain `dict.get`, which records nothing. When the budget is used up, the largest cache loses a few random entries.
So the hit rate falls gradually for any order of requests, and a scan of many secrets does not evict the policies.

Any entry can vanish at any time, also through another thread. Why: docs/internals/adr/0039-one-cache-budget.md.
"""

import threading
from collections.abc import Callable
from operator import attrgetter
from random import random, randrange
from typing import Final, override
from weakref import WeakValueDictionary

DEFAULT_BYTES: Final = 64 << 20
ENTRY_BYTES: Final = 130
"""The memory of an entry in the cache's own tables."""
ENTRY_SHARE: Final = 4
"""An entry is not stored if it is larger than the budget divided by this."""
EVICTED_BYTES: Final = 32 << 10
"""An eviction frees this much more than necessary, so that most additions need none."""
VICTIM_SHARE: Final = 8
"""One in this many keys of a cache is chosen for later evictions at once, because choosing visits every key."""
ADMITTED_SHARE: Final = 16
"""When the budget is nearly used up, `Budget.admits` accepts one in this many results. A frequent key still gets in soon."""
EAGER_ENTRIES: Final = 64
"""Below this many entries, `Cache.is_wanted` accepts every key. They take little memory, even if they are never used."""
MISSES_MAX: Final = 1 << 17
"""The size in bytes of the table in which `Cache.is_wanted` remembers recent misses. It is outside the budget."""
DECAY_SHARE: Final = 256
"""`Budget.decay` drops one in this many entries. So most entries outlast the five minutes between an agent's reads."""


class Budget:
    """The memory of a group of caches.

    Attributes:
        on_evicted: gets the number of entries that were dropped for lack of memory.
        lock: held during each change of a cache, so that the sizes stay exact.
    """

    def __init__(self, limit_bytes: int = DEFAULT_BYTES) -> None:
        self.limit_bytes = limit_bytes
        # A lower bound: `Cache.put` subtracts from it, but `Cache.drop` adds nothing back. `evict` makes it exact again.
        self.free_bytes = limit_bytes
        self.on_evicted: Callable[[int], None] = lambda _count: None
        self._caches: WeakValueDictionary[int, Cache[object, object]] = WeakValueDictionary()
        self.lock = threading.RLock()

    def add[K, V](self, cache: Cache[K, V]) -> None:
        """Count a cache for as long as it exists."""
        with self.lock:
            self._caches[id(cache)] = cache  # type: ignore[assignment]  # Entries are only removed here.

    @property
    def used_bytes(self) -> int:
        with self.lock:
            return sum(cache.size_bytes for cache in self._caches.values())

    def admits(self) -> bool:
        """Tell whether to cache a result that is cheap to compute again.

        When the budget is nearly used up, each new entry would evict another one. Then only a random share is accepted.
        """
        return self.free_bytes > 2 * EVICTED_BYTES or random() * ADMITTED_SHARE < 1

    def resize(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.evict()

    def evict(self) -> None:
        """Drop entries until there is room for a few more."""
        with self.lock:
            spare_bytes = min(EVICTED_BYTES, self.limit_bytes // VICTIM_SHARE)
            while (free_bytes := self.limit_bytes - self.used_bytes) < spare_bytes:
                largest = max(self._caches.values(), key=attrgetter("size_bytes"))
                self.on_evicted(largest.shrink(min(spare_bytes - free_bytes, EVICTED_BYTES)))
            self.free_bytes = free_bytes

    def decay(self) -> None:
        """Drop a few random entries of each cache, so that those of deleted tokens and secrets do not stay."""
        with self.lock:
            for cache in list(self._caches.values()):
                for key in cache.sample(DECAY_SHARE):
                    cache.drop(key)


BUDGET: Final = Budget()
"""The budget of this process."""


class Cache[K, V](dict[K, V]):
    """A dictionary within a budget. Read it with `get`; change it only with `put`, `drop` and `clear`."""

    __slots__ = ("__weakref__", "_budget", "_misses", "_sizes", "_victims", "size_bytes")

    def __init__(self, budget: Budget = BUDGET) -> None:
        super().__init__()
        self.size_bytes = 0
        self._budget = budget
        self._sizes: dict[K, int] = {}  # of each entry, in bytes
        self._victims: list[K] = []  # random keys that `shrink` drops next
        self._misses: bytearray | None = None
        budget.add(self)

    def is_wanted(self, key: K) -> bool:
        """Note a miss, and tell whether its key has come before, or the cache is small. Rarely, the answer is wrong.

        Many keys come only once. An entry for such a key would cost time, and displace a useful one.

        The keys themselves are not kept. One part of a key's hash selects a byte of the table, and another gives a mark from
        1 to 255 (0 means unused). The key has probably missed before if that byte already has its mark.
        """
        if len(self) < EAGER_ENTRIES or key in self:
            return True
        misses = self._misses = self._misses or bytearray(MISSES_MAX)
        rest, place = divmod(hash(key), MISSES_MAX)
        mark = rest % 255 + 1
        has_missed_before = misses[place] == mark
        misses[place] = mark
        return has_missed_before

    def put(self, key: K, value: V, size_bytes: int) -> None:
        """Add or replace an entry. `size_bytes` estimates the memory of its key and its value."""
        budget = self._budget
        size_bytes += ENTRY_BYTES
        if size_bytes * ENTRY_SHARE > budget.limit_bytes:
            self.drop(key)
            return
        with budget.lock:
            added_bytes = size_bytes - self._sizes.get(key, 0)
            self[key] = value
            self._sizes[key] = size_bytes
            self.size_bytes += added_bytes
            budget.free_bytes -= added_bytes
        if budget.free_bytes < 0:
            budget.evict()

    def drop(self, key: K) -> None:
        """Remove an entry, if it is there."""
        with self._budget.lock:
            size_bytes = self._sizes.pop(key, 0)
            self.size_bytes -= size_bytes
            self.pop(key, None)

    @override
    def clear(self) -> None:
        with self._budget.lock:
            super().clear()
            self._sizes = {}
            self._victims = []
            self._misses = None
            self.size_bytes = 0

    def sample(self, share: int) -> list[K]:
        """Return one in every `share` keys; each has the same chance."""
        return list(self)[randrange(share) :: share]

    def shrink(self, size_bytes: int) -> int:
        """Drop random entries of this total size, or all; return their number."""
        goal_bytes = self.size_bytes - size_bytes
        count = len(self)
        while self and self.size_bytes > goal_bytes:
            if victims := self._victims:
                self.drop(victims.pop())
            else:
                self._victims = self.sample(VICTIM_SHARE)
        if not self:
            self.clear()
        return count - len(self)


class Memo[K, V](Cache[K, V]):
    """The results of a pure function: `memo[key]` calls it on a miss.

    Args:
        size_of: estimates the memory of a key and its result, in bytes.
    """

    __slots__ = ("_function", "_size_of")

    def __init__(self, function: Callable[[K], V], size_of: Callable[[K, V], int], budget: Budget = BUDGET) -> None:
        super().__init__(budget)
        self._function = function
        self._size_of = size_of

    def __missing__(self, key: K) -> V:
        value = self._function(key)
        self.put(key, value, self._size_of(key, value))
        return value
