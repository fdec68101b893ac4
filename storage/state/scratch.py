"""A private, disposable copy of a state, in which an import is prepared. It holds the same encrypted records as the state.

It is an LMDB file without a name, so nothing remains after a crash, and nothing is synced. One thread uses it.
"""

import contextlib
import itertools
import tempfile
from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet
from pathlib import Path
from typing import Final

import lmdb
from typing_extensions import override

from conclave.storage.environment import MAP_BYTES
from conclave.storage.errors import Full
from conclave.storage.state.transaction import Transaction

UNWRITTEN_CHANGES_MAX: Final = 200_000
"""Changed pages stay in memory until this many changes have been made."""


class Scratch(Transaction):
    """A transaction of any size, on its own copy of the records.

    Args:
        directory: on the disk that holds the copy.
        records: the state to begin with, in order.
    """

    __slots__ = ("_change_count", "_environment", "_lmdb", "_undo")

    def __init__(self, directory: Path, records: Iterable[tuple[bytes, bytes]]) -> None:
        self.is_writable = True
        self._undo: list[tuple[bytes, bytes | None]] = []
        self._change_count = 0
        with tempfile.NamedTemporaryFile(dir=directory) as file, no_space():
            self._environment = lmdb.open(file.name, map_size=MAP_BYTES, subdir=False, lock=False, sync=False)
            self._lmdb = self._environment.begin(write=True)
            self._lmdb.cursor().putmulti(records, append=True)

    @override
    def get(self, key: bytes) -> bytes | None:
        value: bytes | None = self._lmdb.get(key)
        return value

    @override
    def keys(self, prefix: bytes, start: bytes = b"", limit: int | None = None) -> list[bytes]:
        cursor = self._lmdb.cursor()
        following = cursor.iternext(values=False) if cursor.set_range(max(prefix, start)) else iter(())
        return list(itertools.islice(itertools.takewhile(lambda key: key.startswith(prefix), following), limit))

    @override
    def has_records(self, prefix: bytes) -> bool:
        return bool(self.keys(prefix, limit=1))

    @override
    def has_marker(self, key: bytes) -> bool:
        return self._lmdb.get(key) is not None

    @override
    def unsettled_keys(self, prefix: bytes) -> AbstractSet[bytes]:
        return frozenset()

    @override
    def put(self, key: bytes, value: bytes) -> None:
        self._undo.append((key, self._lmdb.replace(key, value)))

    @override
    def delete(self, key: bytes) -> None:
        self._undo.append((key, self._lmdb.pop(key)))

    def savepoint(self) -> int:
        """Return the present position, for `roll_back`."""
        return len(self._undo)

    def roll_back(self, savepoint: int) -> None:
        """Undo the changes since a savepoint."""
        for key, value in reversed(self._undo[savepoint:]):
            if value is None:
                self._lmdb.delete(key)
            else:
                self._lmdb.put(key, value)
        del self._undo[savepoint:]

    def settle(self) -> None:
        """Give up all savepoints, and free memory if it is time."""
        self._change_count += len(self._undo)
        self._undo.clear()
        if self._change_count >= UNWRITTEN_CHANGES_MAX:
            self._lmdb.commit()
            self._lmdb, self._change_count = self._environment.begin(write=True), 0

    def pairs(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield all records in order."""
        return iter(self._lmdb.cursor())

    def close(self) -> None:
        self._environment.close()


@contextlib.contextmanager
def no_space() -> Iterator[None]:
    """Translate the errors of a scratch state, which come from its disk."""
    try:
        yield
    except lmdb.Error as error:
        raise Full(f"the copy of the state cannot be written: {error}") from error
