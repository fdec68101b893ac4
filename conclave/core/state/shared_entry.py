"""One log entry for several small writes. Pure.

An entry costs every node some work, whatever its size. So a proposed entry stays *open*, and takes further writes, until the
replica needs its data and closes it. The entry then has the net effect of these writes, and one *row* with their events: a
record of the event log. The writes are committed or lost together. `state_machine.py` adds them, and encodes the entry.
See docs/internals/adr/0032-shared-entries.md.
"""

from collections.abc import Callable, Sequence
from typing import Final, override

from conclave.cluster.replica import OpenEntry
from conclave.storage.state.writeset import WriteSet

WRITE_BYTES_MAX: Final = 32 << 10
"""A larger write gets an entry of its own."""
ENTRY_BYTES_FULL: Final = 256 << 10
"""An entry of this size takes no further write."""
_FRAMING_BYTES: Final = 8


def size_of(puts: Sequence[tuple[bytes, bytes]], deletes: Sequence[bytes], events: Sequence[bytes]) -> int:
    """Return about how many bytes a write adds to an entry."""
    size = sum(map(len, deletes)) + sum(map(len, events))
    for key, value in puts:
        size += len(key) + len(value) + _FRAMING_BYTES
    return size


class SharedEntry(OpenEntry):
    """The writes of one entry.

    Args:
        encode: returns the entry's data; called once, when it is closed.

    Attributes:
        events: of all writes, in order.
        encrypt_row: encrypts the row of these events; None while there are no events. The state machine sets it with the
            first write that has events, because reserving an encryption can fail, and `close` must not.
    """

    __slots__ = ("_changes", "_data", "_encode", "_size_bytes", "encrypt_row", "events")

    def __init__(self, encode: Callable[[SharedEntry], bytes]) -> None:
        self.count = 0
        self.events: list[bytes] = []
        self.encrypt_row: Callable[[bytes, bytes], bytes] | None = None
        self._changes: dict[bytes, bytes | None] = {}  # None: deleted
        self._size_bytes = 0
        self._encode = encode
        self._data = b""  # the result of `encode`; empty while the entry is open

    @property
    def is_full(self) -> bool:
        return self._size_bytes >= ENTRY_BYTES_FULL

    def add(self, write_set: WriteSet, events: Sequence[bytes], size_bytes: int) -> None:
        """Add a write. `size_bytes` is its result of `size_of`."""
        assert not self._data, "a closed entry cannot change"
        self._changes.update(write_set.puts)
        if write_set.deletes:
            self._changes.update(dict.fromkeys(write_set.deletes))
        self.events += events
        self._size_bytes += size_bytes
        self.count += 1

    def write_set(self, time_ns: int) -> WriteSet:
        """Return the net effect of all writes."""
        changes = self._changes.items()
        puts = [(key, value) for key, value in changes if value is not None]
        return WriteSet(time_ns, puts, [key for key, value in changes if value is None])

    @override
    def close(self) -> bytes:
        self._data = self._data or self._encode(self)
        return self._data
