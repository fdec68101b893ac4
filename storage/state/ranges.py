"""Helpers for a walk through a whole state in short ranges of keys, such as for a snapshot or the search for damage.

LMDB trusts its file. If that is damaged, a walk may return keys out of order, or end early, without any error. So these
functions check the order of the keys, and their number.
"""

import operator
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple, Protocol

from conclave.storage.errors import Corrupt
from conclave.storage.state.store import Applied

Pairs = list[tuple[bytes, bytes]]


class KeyRange(NamedTuple):
    """The keys that are greater than `after`, up to and including `last`."""

    after: bytes
    last: bytes

    @property
    def is_empty(self) -> bool:
        return self.after >= self.last


ALL_KEYS: Final = KeyRange(b"", b"\xff" * 511)
"""Up to the greatest key that LMDB can store."""


class RecordSource(Protocol):
    """The part of a `StateReader` that a snapshot needs."""

    @property
    def applied(self) -> Applied: ...
    @property
    def count(self) -> int: ...
    def pairs(self, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]: ...


def first_records(
    pairs: Iterable[tuple[bytes, bytes]], after: bytes, count_max: int, bytes_max: int
) -> tuple[Pairs, bool]:
    """Take records until there are `count_max`, or their keys and values have at least `bytes_max` bytes.

    Returns:
        The records, and whether a limit was reached. If not, `pairs` has no further records.

    Raises:
        Corrupt: their keys do not ascend from `after`.
    """
    taken: Pairs = []
    bytes_left = bytes_max
    for pair in pairs:
        taken.append(pair)
        key, value = pair
        bytes_left -= len(key) + len(value)
        if bytes_left <= 0 or len(taken) == count_max:
            break
    check_order(after, [key for key, _ in taken])
    has_reached_limit = bytes_left <= 0 or len(taken) == count_max
    return taken, has_reached_limit


def check_order(after: bytes, keys: Sequence[bytes]) -> None:
    """Raise `Corrupt` unless the keys ascend from `after`."""
    predecessors = chain((after,), keys)  # one longer than `keys`
    if not all(map(operator.lt, predecessors, keys, strict=False)):
        raise Corrupt("the records are not in order")


def check_count(reader: RecordSource, count: int) -> None:
    """Raise `Corrupt` unless a walk through the whole state has found as many records as its table has."""
    if count != reader.count:
        raise Corrupt(f"a table of {reader.count} records ends after {count} of them")
