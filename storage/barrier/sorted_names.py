"""The names of large directories in order, so that a listing costs what it returns.

Storage keys are hashes, so the order of names is only known after every record has been decrypted. That is done once, in
steps. Afterwards the names follow the overlay's feed: a deletion takes effect at once, an overwrite costs nothing, and a new
record is decrypted by the next listing. The names exist in memory only.

The *feed* reports the storage key of each committed put and delete (`storage/follower.py`). A record is *unread* while its
key is known, but its name is not decrypted yet. The cached names are those of the committed state. A write handler also sees
uncommitted changes, whose keys are *unsettled*. So `LargeListing.page` looks these keys up in the handler's own view, and
corrects the page.
"""

import asyncio
import sys
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator, Sequence
from collections.abc import Set as AbstractSet
from typing import Final, Protocol

from conclave.caching import BUDGET

LARGE_NAMES: Final = 256
"""The size from which the names of a directory are cached."""
READ_AT_ONCE: Final = 256
"""Records decrypted in one step: one to three milliseconds."""
SCANNED_AT_ONCE: Final = 1024
"""Storage keys fetched in one step."""
CHUNK_NAMES_MAX: Final = 1024
"""The most names that an insertion or a deletion moves."""
SCATTERED_NAMES_MAX: Final = 131_072
"""Cached names lie in memory in the order of their hashes, so encoding them in their own order is slow: up to
40 ms for this many. A longer page is copied in steps, so that its encoding cannot delay heartbeats until an election."""
COPIED_AT_ONCE: Final = 4096
UNREAD_SPARE: Final = 4096
"""A directory's cached names are dropped when its unread records outnumber them by more than this. Reading all again at most
doubles the next listing's work, and dropping bounds the memory of a directory that is written, but no longer listed."""
DIRECTORIES_MAX: Final = 256
CACHED_BYTES_MAX: Final = 256 << 20
"""Limits of the cache: about 1,200,000 names of usual length."""
BUDGET_FACTOR: Final = 2
"""This cache is also limited to this multiple of the budget that the other caches share (`caching.py`). It does not count
towards that budget, because a miss here can take seconds."""
_NAME_OVERHEAD_BYTES: Final = 200  # the objects of name and storage key, and their entries in a dictionary and a list


class Source(Protocol):
    """The records of a directory, as one view sees them."""

    def keys_in(self, directory_id: bytes, start: bytes = b"", *, limit: int) -> Sequence[bytes]:
        """Return storage keys in order, from `start` on."""

    def record_under(self, key: bytes) -> tuple[str, bytes] | None:
        """Return name and value of the record with a storage key; None if there is none."""

    def name_under(self, key: bytes) -> str | None:
        """Return only the name."""

    def unsettled_keys(self, directory_id: bytes) -> AbstractSet[bytes]:
        """Return the storage keys at which the view may differ from the committed state."""


class LargeListing:
    """The names of a large directory, for one operation. Concurrent listings share the work of reading them.

    Args:
        names: of the directory.
        cache: holds them.
        committed: the committed state, which they follow.
        view: the operation's own view.
    """

    def __init__(self, names: SortedNames, cache: SortedNamesCache, committed: Source, view: Source) -> None:
        self._names = names
        self._cache = cache
        self._committed = committed
        self._view = view

    def __len__(self) -> int:
        """Return the number of committed names that have been read."""
        return len(self._names)

    def is_quick(self, limit: int | None, names_max: int) -> bool:
        """Whether a page needs no `steps`, and has at most about `names_max` names."""
        return self._names.is_nearly_read and min(limit or sys.maxsize, len(self._names)) <= names_max

    def steps(self) -> Iterator[None]:
        """Read the records that `page` would have to read, and yield before each step.

        Raises:
            Corrupt: a record does not decrypt.
        """
        names = self._names
        while not names.is_nearly_read:
            before = names.unread_count
            yield
            # A step also makes up for the records that were added meanwhile, so that writers cannot outrun it.
            self._read(READ_AT_ONCE + max(0, names.unread_count - before))

    async def page_in_steps(self, after: str, limit: int | None) -> list[str]:
        """Return a `page` after its `steps`. However many listings wait, other requests run after each step.

        Raises:
            Corrupt: a record does not decrypt.
        """
        await self._cache.take_turn()
        for _ in self.steps():
            await self._cache.take_turn()
        found = self.page(after, limit)
        if len(found) > SCATTERED_NAMES_MAX:
            async with self._cache.copying:
                for start in range(0, len(found), COPIED_AT_ONCE):
                    piece = slice(start, start + COPIED_AT_ONCE)
                    # This makes new strings, which lie in memory in the page's order; see `SCATTERED_NAMES_MAX`.
                    found[piece] = [name.encode().decode() for name in found[piece]]
                    await asyncio.sleep(0)
        return found

    def page(self, after: str, limit: int | None) -> list[str]:
        """Return the first names after one, as the view sees them at this moment.

        Raises:
            Corrupt: a record does not decrypt.
        """
        names = self._names
        limit = sys.maxsize if limit is None else limit
        while not names.is_read:
            self._read(READ_AT_ONCE)
        unsettled = self._view.unsettled_keys(names.directory_id)
        # Each unsettled key may remove one committed name from the page, so that many more are fetched.
        found = names.page(after, limit + len(unsettled))
        if not unsettled:
            return found
        # Take out the committed names at these keys, and put in the names that the view has there.
        replaced = set(map(names.name_at, unsettled))
        present = [name for name in map(self._view.name_under, unsettled) if name is not None and name > after]
        return sorted([name for name in found if name not in replaced] + present)[:limit]

    def _read(self, count: int) -> None:
        self._names.read(self._committed, count)
        self._cache.trim()


class SortedNames:
    """The committed names of one directory; a `Follower` of the overlay.

    Attributes:
        size_bytes: the approximate memory use of the names.
    """

    def __init__(self, directory_id: bytes) -> None:
        self.directory_id = directory_id
        self.reset()

    def reset(self) -> None:
        """Forget all names."""
        self.size_bytes = 0
        self._by_key: dict[bytes, str] = {}
        self._sorted = _SortedList()
        self._unread: dict[bytes, None] = {}  # the keys of records whose names are missing
        # The key at which the scan of the directory continues; None once every key is in `_by_key` or `_unread`.
        self._cursor: bytes | None = b""

    def note_put(self, key: bytes) -> None:
        """Note that a record was written."""
        if key not in self._by_key:
            self._unread[key] = None
            if len(self._unread) > len(self._by_key) + UNREAD_SPARE:
                self.reset()

    def note_delete(self, key: bytes) -> None:
        """Note that a record was deleted."""
        self._unread.pop(key, None)
        name = self._by_key.pop(key, None)
        if name is not None:
            self._sorted.remove(name)
            self.size_bytes -= _size_bytes(name)

    def __len__(self) -> int:
        """Return the number of names that have been read."""
        return len(self._by_key)

    @property
    def unread_count(self) -> int:
        """The number of known records whose names are missing."""
        return len(self._unread)

    @property
    def is_read(self) -> bool:
        """Whether the names are those of the committed state."""
        return self._cursor is None and not self._unread

    @property
    def is_nearly_read(self) -> bool:
        """Whether at most one step is left."""
        return self._cursor is None and len(self._unread) <= READ_AT_ONCE

    def read(self, committed: Source, count: int) -> None:
        """Read up to `count` missing names.

        Raises:
            Corrupt: a record does not decrypt; it stays unread.
        """
        unread = self._unread
        if self._cursor is not None and len(unread) < count:
            keys = committed.keys_in(self.directory_id, self._cursor, limit=SCANNED_AT_ONCE)
            unread |= {key: None for key in keys if key not in self._by_key}
            # With a zero byte appended, a key becomes the lowest one after it. A short result is the end of the directory.
            self._cursor = keys[-1] + b"\0" if len(keys) == SCANNED_AT_ONCE else None
        for _ in range(min(count, len(unread))):
            # `popitem` removes this key, the last one. It does so only after the read, which may raise.
            key = next(reversed(unread))
            record = committed.record_under(key)
            unread.popitem()
            if record is not None:
                name = self._by_key[key] = record[0]
                self._sorted.add(name)
                self.size_bytes += _size_bytes(name)

    def name_at(self, key: bytes) -> str | None:
        """Return the name behind a storage key, if it has been read."""
        return self._by_key.get(key)

    def page(self, after: str, limit: int) -> list[str]:
        """Return the first names after one, among those that have been read."""
        return self._sorted.page(after, limit)


def _size_bytes(name: str) -> int:
    """Estimate a name's memory. Beyond ASCII, a character takes up to 4 bytes, and as many in the string's copy in UTF-8."""
    return _NAME_OVERHEAD_BYTES + len(name) * (1 if name.isascii() else 8)


class _SortedList:
    """Distinct strings in order. They are kept in chunks, because a single list would move half of them for each change."""

    def __init__(self) -> None:
        self._chunks: list[list[str]] = [[]]
        self._bounds: list[str] = []  # the lower bound of each chunk but the first

    def add(self, name: str) -> None:
        number = bisect_right(self._bounds, name)
        chunk = self._chunks[number]
        insort(chunk, name)
        if len(chunk) > CHUNK_NAMES_MAX:
            half = len(chunk) // 2
            self._chunks[number : number + 1] = chunk[:half], chunk[half:]
            self._bounds.insert(number, chunk[half])

    def remove(self, name: str) -> None:
        number = bisect_right(self._bounds, name)
        chunk = self._chunks[number]
        del chunk[bisect_left(chunk, name)]
        if not chunk and self._bounds:
            del self._chunks[number], self._bounds[max(0, number - 1)]

    def page(self, after: str, limit: int) -> list[str]:
        found: list[str] = []
        number = bisect_right(self._bounds, after)
        start = bisect_right(self._chunks[number], after)
        while number < len(self._chunks) and len(found) < limit:
            found += self._chunks[number][start : start + limit - len(found)]
            number = number + 1
            start = 0
        return found


class SortedNamesCache:
    """Keeps the names of the directories that were listed last. Dropped ones live on until their listings end.

    Attributes:
        copying: held by the listing that copies a long page, so that such copies do not add up.
    """

    def __init__(self) -> None:
        self.copying = asyncio.Lock()
        self._directories: dict[bytes, SortedNames] = {}  # the least recently used first
        self._turn = asyncio.Lock()

    @property
    def name_count(self) -> int:
        """The number of names in all directories."""
        return sum(map(len, self._directories.values()))

    def keep(self, names: SortedNames) -> None:
        """Make a directory the most recently used one."""
        self._directories.pop(names.directory_id, None)
        self._directories[names.directory_id] = names

    def trim(self) -> None:
        """Drop the least recently used directories, until the cache is within its limits."""
        cached = self._directories
        bytes_max = min(CACHED_BYTES_MAX, BUDGET_FACTOR * BUDGET.limit_bytes)
        while len(cached) > DIRECTORIES_MAX or sum(each.size_bytes for each in cached.values()) > bytes_max:
            del cached[next(iter(cached))]

    def clear(self) -> None:
        """Drop all directories."""
        self._directories.clear()

    async def take_turn(self) -> None:
        """Return in a later iteration of the event loop, in which no other caller returns."""
        async with self._turn:
            await asyncio.sleep(0)
