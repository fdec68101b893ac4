"""A table in memory with one limit for many owners: when it is full, the largest owner loses its oldest entry. Pure.

`core/login/` keeps failed logins in such tables, with an auth mount or a namespace as the *owner*. So a flood of logins at
one mount pushes out that mount's own entries, and not those of a mount with fewer.
"""

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable
from itertools import islice, takewhile


class SharedTable[K: Hashable, V]:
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

    def values_of(self, owner: str) -> Iterable[V]:
        """Return an owner's values, the oldest first."""
        return self._by_owner[owner].values() if owner in self._by_owner else ()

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
            oldest_key = next(iter(self._by_owner[largest]))
            self.remove(largest, oldest_key)

    def remove(self, owner: str, key: K) -> None:
        """Remove an entry, if it exists."""
        entries = self._by_owner.get(owner)
        if entries is not None and key in entries:
            del entries[key]
            self._count -= 1
            if not entries:
                del self._by_owner[owner]

    def remove_oldest(self, is_expired: Callable[[V], bool], limit: int) -> int:
        """Remove each owner's entries up to its first unexpired one, at most `limit` in all; return their number."""
        expired = (
            (owner, key)
            for owner, entries in self._by_owner.items()
            for key, _ in takewhile(lambda entry: is_expired(entry[1]), entries.items())
        )
        removed = list(islice(expired, limit))
        for owner, key in removed:
            self.remove(owner, key)
        return len(removed)
