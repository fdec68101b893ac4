"""Detects repeated requests for the same key, so that a cache only stores entries that will be used again.

Caching everything would cost more than it saves: each entry takes memory, and displaces others from the processor's caches.
For random reads of 100,000 secrets, caching the plans of all paths costs 5 of 90 µs per read.
"""

from typing import Final

_MARKS: Final = 255


class Doorkeeper:
    """A table with one byte for each hash; it does not store the keys.

    It can be wrong: a newer key replaces the byte of an older one, and one in 255 is mistaken for a known one.

    Source: Einziger, Friedman and Manes, "TinyLFU: A Highly Efficient Cache Admission Policy" (2017), 3.4.2, whose doorkeeper
    is a Bloom filter that is cleared from time to time.

    Args:
        places: size of the table; a key is forgotten after about this many others.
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
