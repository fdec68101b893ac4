"""A private, disposable copy of a state, for an import or an opened snapshot. It holds encrypted records, as the state does.

It is an LMDB file without a name, so nothing remains after a crash, and nothing is synced. One thread at a time uses it.

Changes go to a buffer first, and from there to LMDB in the order of their keys. An import must be able to take back its
latest changes. So each change adds the buffer's previous value to an *undo list*, and a *savepoint* is a position in that
list. `roll_back` changes only the buffer: an old value there hides a newer one that has already reached LMDB.
"""

import contextlib
import itertools
import tempfile
from collections.abc import Callable, Collection, Iterator, Sequence
from collections.abc import Set as AbstractSet
from pathlib import Path
from typing import Final, override

import lmdb

from conclave.storage.environment import MAP_BYTES, open_lmdb
from conclave.storage.errors import Full, LimitExceeded
from conclave.storage.state.overlay import Revision
from conclave.storage.state.transaction import Transaction
from conclave.storage.state.writeset import ENTRY_BYTES_MAX

RECORD_BYTES_MAX: Final = ENTRY_BYTES_MAX - 64
"""Of a key with its value: each record must fit into a log entry, together with the entry's own fields."""
UNWRITTEN_BYTES_MAX: Final = 64 << 20
"""Changed pages stay in memory until this much has been put."""
BUFFERED_BYTES_MAX: Final = 8 << 20
"""Changes are collected, and written in the order of their keys: neighbours share a page."""
_RECORD_OVERHEAD_BYTES: Final = 150
"""What a buffered record counts beyond its key and value."""
_UNBUFFERED: Final = b""
"""In the undo list: the buffer did not have the key. No encrypted record is empty."""


class Scratch(Transaction):
    """A transaction of any size, on its own copy of the records. Use it within `no_space`, which translates LMDB's errors.

    It has no overlay, and shares nothing with other transactions. So the methods with which `Transaction` supports caches
    (`version_of`, `record`, `followers`, `unsettled_keys`) return the values that make callers read the records themselves.

    Args:
        directory: on the disk that holds the copy.
    """

    __slots__ = ("_buffer", "_buffered_bytes", "_environment", "_lmdb", "_undo", "_unwritten_bytes")
    has_read_set = False

    def __init__(self, directory: Path) -> None:
        # `Transaction.__init__` needs an overlay, so it is not called.
        self.is_writable = True
        self.revision = Revision()
        self._buffer: dict[bytes, bytes | None] = {}  # None: deleted
        self._buffered_bytes = 0
        self._undo: list[tuple[bytes, bytes | None]] = []
        self._unwritten_bytes = 0
        with tempfile.NamedTemporaryFile(dir=directory) as file:  # The name is removed, but LMDB keeps the file open.
            self._environment = open_lmdb(Path(file.name), MAP_BYTES, lock=False, sync=False)
        self._lmdb = self._environment.begin(write=True)

    def extend(self, records: Sequence[tuple[bytes, bytes]]) -> None:
        """Load a part of the initial state. The keys must ascend, also from one call to the next."""
        self._lmdb.cursor().putmulti(records, append=True)
        self._unwritten_bytes += sum(len(key) + len(value) for key, value in records)
        self.settle()

    @property
    def count(self) -> int:
        """The number of records."""
        self._write_buffer()
        return int(self._lmdb.stat(self._environment.open_db())["entries"])

    @property
    def size_bytes(self) -> int:
        """The size of the pages with the records."""
        self._write_buffer()
        pages = self._lmdb.stat(self._environment.open_db())
        return int(pages["psize"] * (pages["leaf_pages"] + pages["overflow_pages"]))

    @override
    def get(self, key: bytes) -> bytes | None:
        value: bytes | None = self._buffer[key] if key in self._buffer else self._lmdb.get(key)
        return value

    @override
    def keys(self, prefix: bytes, start: bytes = b"", limit: int | None = None) -> list[bytes]:
        self._write_buffer()
        cursor = self._lmdb.cursor()
        following = cursor.iternext(values=False) if cursor.set_range(max(prefix, start)) else iter(())
        return list(itertools.islice(itertools.takewhile(lambda key: key.startswith(prefix), following), limit))

    @override
    def has_records(self, prefix: bytes) -> bool:
        return bool(self.keys(prefix, limit=1))

    @override
    def has_marker(self, key: bytes) -> bool:
        # A *marker* is the record that lists a directory in its parent. Further writes to that directory ask for the same
        # marker, so the buffer keeps the answer.
        if key not in self._buffer:
            self._buffer[key] = self._lmdb.get(key)
        return self._buffer[key] is not None

    @override
    def version_of(self, prefixes: Collection[bytes]) -> int:
        return 0

    @override
    def record[T, *Ts](self, function: Callable[[*Ts], T], *arguments: *Ts) -> tuple[T, None]:
        return function(*arguments), None

    @override
    def followers(self) -> None:
        """Offer none, because there is no overlay that would report changes to them."""

    @override
    def unsettled_keys(self, prefix: bytes) -> AbstractSet[bytes]:
        return frozenset()

    @override
    def put(self, key: bytes, value: bytes) -> None:
        size_bytes = len(key) + len(value)
        if size_bytes > RECORD_BYTES_MAX:
            raise LimitExceeded(f"a record has {size_bytes} bytes; the most is {RECORD_BYTES_MAX}")
        self._undo.append((key, self._buffer.get(key, _UNBUFFERED)))
        self._buffer[key] = value
        self._buffered_bytes += size_bytes + _RECORD_OVERHEAD_BYTES
        if self._buffered_bytes >= BUFFERED_BYTES_MAX:
            self._write_buffer()

    @override
    def delete(self, key: bytes) -> None:
        self._undo.append((key, self._buffer.get(key, _UNBUFFERED)))
        self._buffer[key] = None

    @override
    def require_writable(self) -> None:
        """Do nothing: it is never closed."""

    @override
    def add_event(self, event: bytes) -> None:
        """Drop the event. Instead of reporting each change, an import ends the cursors of all subscribers to events."""

    def _write_buffer(self) -> None:
        buffer = self._buffer
        if not buffer:
            return
        # LMDB's values are about to be overwritten. So the undo entries that rely on them take a copy first.
        self._undo = [(key, self._lmdb.get(key) if old == _UNBUFFERED else old) for key, old in self._undo]
        for key in [key for key, value in buffer.items() if value is None]:
            self._lmdb.delete(key)
        self._lmdb.cursor().putmulti([(key, value) for key in sorted(buffer) if (value := buffer[key]) is not None])
        buffer.clear()
        self._unwritten_bytes += self._buffered_bytes
        self._buffered_bytes = 0

    def savepoint(self) -> int:
        """Return the present position, for `roll_back`."""
        return len(self._undo)

    def roll_back(self, savepoint: int) -> None:
        """Undo the changes since a savepoint."""
        for key, value in reversed(self._undo[savepoint:]):
            if value == _UNBUFFERED:
                del self._buffer[key]
            else:
                self._buffer[key] = value
        del self._undo[savepoint:]

    def settle(self) -> None:
        """Give up all savepoints. After `UNWRITTEN_BYTES_MAX`, also commit LMDB's transaction, which frees its pages."""
        self._undo.clear()
        if self._unwritten_bytes >= UNWRITTEN_BYTES_MAX:
            self._lmdb.commit()
            self._lmdb = self._environment.begin(write=True)
            self._unwritten_bytes = 0

    def pairs(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield all records in order."""
        self._write_buffer()
        return iter(self._lmdb.cursor())

    def close(self) -> None:
        self._lmdb.abort()  # Otherwise the library waits for the thread that began the transaction.
        self._environment.close()


@contextlib.contextmanager
def no_space() -> Iterator[None]:
    """Translate the errors of a scratch state, which come from its disk."""
    try:
        yield
    except lmdb.Error as error:
        raise Full(f"the copy of the state cannot be written: {error}") from error
