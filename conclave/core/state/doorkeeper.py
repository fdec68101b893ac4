"""Detects repeated requests for the same key, so that a cache only stores entries that will be used again.

Caching everything would cost more than it saves: each entry takes memory, and displaces others from the processor's caches.
For random reads of 100,000 secrets, caching the plans of all paths costs 5 of 90 µs per read.
"""

from typing import Final, TypeVar

_MARKS: Final = 255

K = TypeVar("K")
V = TypeVar("V")


class Doorkeeper:
    """A table with one byte for each hash; it does not store the keys.

    It can be wrong: a newer key replaces the byte of an older one, and one in 255 is mistaken for a known one.

    Source: Einziger, Friedman and Manes, "TinyLFU: A Highly Efficient Cache Admission Policy" (2017), 3.4.2, whose doorkeeper
    is a Bloom filter that is cleared from time to time.

    Args:
        places: size of the table; about twice the size of the cache.
    """

    __slots__ = ("_marks", "_places")

    def __init__(self, places: int) -> None:
        self._places = places
        self._marks = bytearray(places)

    def has_seen(self, key: object) -> bool:
        """Whether a (hashable) key was recently passed to this method; records it."""
        rest, place = divmod(hash(key), self._places)
        mark = rest % _MARKS + 1  # 0: empty
        if self._marks[place] == mark:
            return True
        self._marks[place] = mark
        return False


class RepeatCache(dict[K, V]):
    """A dictionary that stores only keys that are offered repeatedly.

    Args:
        size_max: limit of entries; when it is exceeded, all are dropped.
    """

    __slots__ = ("_doorkeeper", "_size_max")

    def __init__(self, size_max: int) -> None:
        super().__init__()
        self._size_max = size_max
        self._doorkeeper = Doorkeeper(2 * size_max)

    def offer(self, key: K, value: V) -> None:
        """Store a value if its key was offered before."""
        if self._doorkeeper.has_seen(key):
            if len(self) >= self._size_max:
                self.clear()
            self[key] = value
