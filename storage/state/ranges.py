"""Reads a state in short ranges, and checks what LMDB takes for granted: the order of its keys, and their number."""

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
    """Return records up to the one that reaches a limit, and whether there was such a one.

    Raises:
        Corrupt: their keys do not ascend from `after`.
    """
    taken: Pairs = []
    for pair in pairs:
        taken.append(pair)
        bytes_max -= len(pair[0]) + len(pair[1])
        if bytes_max <= 0 or len(taken) == count_max:
            break
    check_order(after, [key for key, _ in taken])
    return taken, bytes_max <= 0 or len(taken) == count_max


def check_order(after: bytes, keys: Sequence[bytes]) -> None:
    """Raise `Corrupt` unless the keys ascend from `after`."""
    if not all(map(operator.lt, chain((after,), keys), keys, strict=False)):
        raise Corrupt("the records are not in order")


def check_count(reader: RecordSource, count: int) -> None:
    """Raise `Corrupt` unless a walk through the whole state has found as many records as its table has."""
    if count != reader.count:
        raise Corrupt(f"a table of {reader.count} records ends after {count} of them")
