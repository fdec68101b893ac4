"""The names of a large directory in order, so that a page of them does not need all its records.

Storage keys are hashes, so the order of names is only known after every record has been decrypted. That is done once, in
steps. Afterwards the overlay's journal tells which keys have changed, and only these are read.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import Final, Protocol

READ_AT_ONCE: Final = 64
MERGED_AT_ONCE: Final = 1024
"""The names of one step: about a millisecond."""
DIRECTORIES_MAX: Final = 16
NAMES_MAX: Final = 500_000
"""Limits of the cache: about 100 MB with names of usual length."""
NAME_CHARACTERS_USUAL: Final = 200
"""A name counts once more for each piece of this length."""


class Source(Protocol):
    """The committed records of a directory."""

    def keys_in(self, directory_id: bytes, start: bytes = b"", *, limit: int) -> Sequence[bytes]:
        """Return storage keys in order, from `start` on."""

    def name_under(self, key: bytes) -> str | None:
        """Return the name of the record with a storage key; None if there is none."""


class SortedNames:
    """The names of one directory. Concurrent listings share the work of reading them.

    Args:
        directory_id: 16 bytes.
        journal: receives the keys that change from now on.

    Attributes:
        weight: the number of names, where long ones count several times.
    """

    def __init__(self, directory_id: bytes, journal: set[bytes]) -> None:
        self.journal = journal
        self.weight = 0
        self._directory_id = directory_id
        self._by_key: dict[bytes, str] = {}
        self._sorted: list[str] = []
        self._cursor: bytes | None = b""  # None: all keys have been read
        self._runs: list[list[str]] = []
        self._unmerged: Iterator[str] | None = None
        self._due: list[bytes] = []

    def page(self, after: str, limit: int) -> list[str]:
        """Return the first names after one."""
        start = bisect_right(self._sorted, after)
        return self._sorted[start : start + limit]

    def begin_update(self) -> None:
        """Make all changes up to now part of the work of `step`."""
        self._due += self.journal
        self.journal.clear()

    def step(self, source: Source) -> bool:
        """Do a part of the work; return True if the names are up to date.

        Raises:
            Corrupt: a record does not decrypt; the step can be repeated.
        """
        if self._cursor is not None:
            self._read_piece(source, self._cursor)
        elif self._unmerged is not None:
            piece = list(islice(self._unmerged, MERGED_AT_ONCE))
            self._sorted += piece
            self._unmerged = self._unmerged if piece else None
        else:
            for key in self._due[-READ_AT_ONCE:]:
                self._change(key, source.name_under(key))
            del self._due[-READ_AT_ONCE:]
            return not self._due
        return False

    def _read_piece(self, source: Source, cursor: bytes) -> None:
        keys = source.keys_in(self._directory_id, cursor, limit=READ_AT_ONCE)
        names = {key: name for key in keys if (name := source.name_under(key)) is not None}
        self._by_key |= names
        self.weight += sum(map(_weight, names.values()))
        if not self._runs or len(self._runs[-1]) >= MERGED_AT_ONCE:
            self._runs.append([])
        self._runs[-1] = sorted([*self._runs[-1], *names.values()])
        if len(keys) == READ_AT_ONCE:
            self._cursor = keys[-1] + b"\0"
        else:
            self._cursor, self._unmerged, self._runs = None, iter(merge(*self._runs)), []

    def _change(self, key: bytes, name: str | None) -> None:
        if name is not None and key not in self._by_key:
            self._by_key[key] = name
            self.weight += _weight(name)
            insort(self._sorted, name)
        elif name is None and key in self._by_key:
            gone = self._by_key.pop(key)
            self.weight -= _weight(gone)
            del self._sorted[bisect_left(self._sorted, gone)]


def _weight(name: str) -> int:
    return 1 + len(name) // NAME_CHARACTERS_USUAL


class SortedNamesCache:
    """The sorted names of the directories that were listed last."""

    def __init__(self) -> None:
        self._directories: dict[bytes, SortedNames] = {}  # the least recently used first

    def of(self, directory_id: bytes, journal: set[bytes]) -> SortedNames:
        """Return the names of a directory; they start empty unless they have followed this very journal."""
        found = self._directories.pop(directory_id, None)
        if found is None or found.journal is not journal:
            found = SortedNames(directory_id, journal)
        self._directories[directory_id] = found
        return found

    def trim(self) -> None:
        """Drop the least recently used directories, until the cache is within its limits."""
        cached = self._directories
        while len(cached) > DIRECTORIES_MAX or sum(each.weight for each in cached.values()) > NAMES_MAX:
            del cached[next(iter(cached))]
