"""A table in memory with one limit for many owners: when it is full, the largest owner loses its oldest entry. Pure."""

from collections import OrderedDict
from collections.abc import Hashable, Iterator
from typing import Generic, TypeVar

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


class SharedTable(Generic[K, V]):
    """Values by owner and key.

    Args:
        entries_max: of all owners together.
    """

    def __init__(self, entries_max: int) -> None:
        self._entries_max = entries_max
        self._count = 0
        self._by_owner: dict[str, OrderedDict[K, V]] = {}

    def __len__(self) -> int:
        """Return the number of entries."""
        return self._count

    def __iter__(self) -> Iterator[tuple[str, K]]:
        """Yield the owner and key of each entry."""
        return ((owner, key) for owner, entries in self._by_owner.items() for key in entries)

    def get(self, owner: str, key: K) -> V | None:
        """Return a value; None if there is none."""
        entries = self._by_owner.get(owner)
        return None if entries is None else entries.get(key)

    def put(self, owner: str, key: K, value: V) -> None:
        """Store a value as its owner's newest entry."""
        self.remove(owner, key)
        self._by_owner.setdefault(owner, OrderedDict())[key] = value
        self._count += 1
        if self._count > self._entries_max:
            largest = max(self._by_owner, key=lambda each: len(self._by_owner[each]))
            self.remove(largest, next(iter(self._by_owner[largest])))

    def remove(self, owner: str, key: K) -> None:
        """Remove an entry, if it exists."""
        entries = self._by_owner.get(owner)
        if entries is not None and key in entries:
            del entries[key]
            self._count -= 1
            if not entries:
                del self._by_owner[owner]
