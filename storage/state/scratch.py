"""A private, disposable copy of a state, in which an import is prepared. It holds the same encrypted records as the state.

It is an LMDB file without a name, so nothing remains after a crash, and nothing is synced. One thread uses it.
"""

import contextlib
import itertools
import tempfile
from collections.abc import Iterator, Sequence
from collections.abc import Set as AbstractSet
from pathlib import Path
from typing import Final

import lmdb
from typing_extensions import override

from conclave.storage.environment import MAP_BYTES
from conclave.storage.errors import Full, LimitExceeded
from conclave.storage.state.transaction import Transaction
from conclave.storage.state.writeset import ENTRY_BYTES_MAX

RECORD_BYTES_MAX: Final = ENTRY_BYTES_MAX - 64
"""Of a key with its value: each record must fit into a log entry, together with the entry's own fields."""
UNWRITTEN_BYTES_MAX: Final = 64 << 20
"""Changed pages stay in memory until this much has been put."""


class Scratch(Transaction):
    """A transaction of any size, on its own copy of the records. Use it within `no_space`.

    Args:
        directory: on the disk that holds the copy.
    """

    __slots__ = ("_environment", "_lmdb", "_undo", "_unwritten_bytes")

    def __init__(self, directory: Path) -> None:
        self.is_writable = True
        self._undo: list[tuple[bytes, bytes | None]] = []
        self._unwritten_bytes = 0
        with tempfile.NamedTemporaryFile(dir=directory) as file:
            self._environment = lmdb.open(file.name, map_size=MAP_BYTES, subdir=False, lock=False, sync=False)
        self._lmdb = self._environment.begin(write=True)

    def extend(self, records: Sequence[tuple[bytes, bytes]]) -> None:
        """Add the next records of the state to begin with, in order."""
        self._lmdb.cursor().putmulti(records, append=True)
        self._unwritten_bytes += sum(len(key) + len(value) for key, value in records)
        self.settle()

    @property
    def count(self) -> int:
        """The number of records."""
        return int(self._lmdb.stat(self._environment.open_db())["entries"])

    @property
    def size_bytes(self) -> int:
        """The size of the pages with the records."""
        pages = self._lmdb.stat(self._environment.open_db())
        return int(pages["psize"] * (pages["leaf_pages"] + pages["overflow_pages"]))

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
        size_bytes = len(key) + len(value)
        if size_bytes > RECORD_BYTES_MAX:
            raise LimitExceeded(f"a record has {size_bytes} bytes; the most is {RECORD_BYTES_MAX}")
        self._undo.append((key, self._lmdb.replace(key, value)))
        self._unwritten_bytes += size_bytes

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
        self._undo.clear()
        if self._unwritten_bytes >= UNWRITTEN_BYTES_MAX:
            self._lmdb.commit()
            self._lmdb, self._unwritten_bytes = self._environment.begin(write=True), 0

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
