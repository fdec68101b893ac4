"""The state in memory, for `storage "inmem"` and tests: a `StateStore` without durability.

`store.py` documents the methods and their terms. As on disk, there are two tables of records: the *live* one, and one in
which a restore *stages* its records. `Applied.is_swapped` is the live table's index: False for 0, and True for 1.
"""

import bisect
from collections.abc import Iterator, Mapping
from itertools import islice, takewhile
from typing import Final, NamedTuple, override

from conclave.storage.errors import Corrupt
from conclave.storage.state.store import Applied, Staging, StateInstaller, StateReader, StateStore, check_staged


class MemoryState(StateStore):
    """A `StateStore` that ends with the process."""

    def __init__(self) -> None:
        self._tables = (_NOTHING, _NOTHING)
        self._applied = Applied()
        self._seen = (self._tables, self._applied)  # as of the last `refresh`; `get` and `keys` read these
        self._is_copy = False
        self._installer = _MemoryInstaller()

    @property
    @override
    def applied(self) -> tuple[int, int]:
        _, applied = self._seen
        return applied.index, applied.term

    @property
    @override
    def applied_record(self) -> Applied:
        _, applied = self._seen
        return applied

    @property
    @override
    def membership(self) -> bytes:
        _, applied = self._seen
        return applied.membership

    @override
    def get(self, key: bytes, table: int | None = None) -> bytes | None:
        tables, applied = self._seen
        return tables[applied.is_swapped if table is None else table].data.get(key)

    @override
    def keys(self, prefix: bytes, start: bytes = b"", table: int | None = None) -> Iterator[bytes]:
        tables, applied = self._seen
        keys = tables[applied.is_swapped if table is None else table].keys
        first = bisect.bisect_left(keys, max(prefix, start))
        return takewhile(lambda key: key.startswith(prefix), map(keys.__getitem__, range(first, len(keys))))

    @override
    def flush(self, puts: Mapping[bytes, bytes | None], applied: Applied, staging: Staging | None = None) -> None:
        """Copy everything, so that readers keep their view; states in memory are small."""
        assert applied.index >= self._applied.index, "the applied index never goes back"
        live = self._tables[applied.is_swapped]
        staged = self._tables[not applied.is_swapped]
        if staging is not None:
            if staging.clears_live:
                live = _NOTHING
            if staging.clears_staged:
                staged = _NOTHING
            staged = _changed(staged, staging.puts)
            check_staged(applied, len(staged.keys))
        live = _changed(live, puts)
        self._tables = (staged, live) if applied.is_swapped else (live, staged)
        self._applied = applied

    @override
    def refresh(self) -> None:
        self._seen = (self._tables, self._applied)

    @override
    def open_reader(self, *, is_salvage: bool = False) -> StateReader:
        return _MemoryReader(self._tables[self._applied.is_swapped], self._applied)

    @property
    @override
    def has_readers(self) -> bool:
        """Always False: readers here are independent of later changes."""
        return False

    @override
    def open_installer(self) -> StateInstaller:
        return self._installer

    @override
    def open_installed(self) -> MemoryState:
        if self._installer.completed is None:
            raise Corrupt("state: there is no completed snapshot to install")
        return self._installer.completed

    @override
    def discard_installation(self) -> None:
        self._installer = _MemoryInstaller()

    @property
    @override
    def is_copy(self) -> bool:
        return self._is_copy

    @override
    def clear_copy_mark(self) -> None:
        self._is_copy = False

    @override
    def install(self, *, is_copy: bool = False) -> None:
        completed = self.open_installed()
        self._is_copy = is_copy
        self._tables, self._applied = completed._tables, completed._applied  # noqa: SLF001  (of this class)
        self._installer = _MemoryInstaller()
        self.refresh()

    @override
    def close(self) -> None:
        pass


class _Table(NamedTuple):
    """Records, and their keys in order; replaced as a whole."""

    data: dict[bytes, bytes]
    keys: list[bytes]


_NOTHING: Final = _Table({}, [])


def _changed(table: _Table, puts: Mapping[bytes, bytes | None]) -> _Table:
    """Return a table with changes; None deletes."""
    data = table.data | {key: value for key, value in puts.items() if value is not None}
    for key, value in puts.items():
        if value is None:
            data.pop(key, None)
    return _Table(data, sorted(data))


class _MemoryReader:
    """A state as it was when the reader was opened."""

    def __init__(self, table: _Table, applied: Applied) -> None:
        self._data, self._keys = table
        self.applied = applied.alone()
        self.is_staging = applied.staging_since > 0
        self.count = len(self._data)

    def pairs(self, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        for key in islice(self._keys, bisect.bisect_right(self._keys, after), None):
            yield key, self._data[key]

    def remains(self) -> Iterator[tuple[bytes, bytes]]:
        return self.pairs()

    def keys(self) -> Iterator[bytes]:
        return iter(self._keys)

    def get(self, key: bytes) -> bytes | None:
        return self._data.get(key)

    def close(self) -> None:
        """Do nothing: a reader holds no resources."""


class _MemoryInstaller:
    """Records on their way into a `MemoryState`."""

    def __init__(self) -> None:
        self.data: dict[bytes, bytes] = {}
        self.completed: MemoryState | None = None
        self._progress: bytes | None = None

    def progress(self) -> bytes | None:
        return self._progress

    def start(self, progress: bytes) -> None:
        self.data = {}
        self.completed = None
        self._progress = progress

    def put(self, pairs: list[tuple[bytes, bytes]], progress: bytes) -> None:
        self.data.update(pairs)
        self._progress = progress

    def complete(self, applied: Applied, progress: bytes) -> None:
        self.completed = MemoryState()
        self._progress = progress
        self.completed.flush(self.data, applied.alone())
        self.completed.refresh()

    def close(self) -> None:
        """Do nothing: the records stay for the next installation."""
