"""Tables of encrypted rows ordered by time, for work that is due (lease expiry).

A row has a time, a value and an *ident*: bytes that tell it from other rows of that time, such as the id of a lease.

A row's storage key is the table's id (16 bytes), the time (8, big endian, nanoseconds since 1970) and a keyed hash of the
ident (16). Only the time is in clear, so the keys sort by it. So the cost of finding due rows depends on their number, not on
the size of the table.
"""

from typing import Final

from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.tree import View, record_at

ID_BYTES: Final = 16
_TIME_END: Final = ID_BYTES + 8


class OrderedTable:
    """One table in a `View`: the encrypted records as one operation sees them."""

    __slots__ = ("_barrier", "_view", "id")

    def __init__(self, view: View, barrier: Barrier, table_id: bytes) -> None:
        """Open the table with this id (16 bytes)."""
        assert len(table_id) == ID_BYTES, "a table's id has 16 bytes"
        self._view = view
        self._barrier = barrier
        self.id = table_id

    def put(self, time_ns: int, ident: bytes, value: bytes) -> None:
        """Set the row of `ident` at a time (0 to 2**64 - 1). Rows of `ident` at other times stay."""
        key = self._barrier.row_key(self.id, time_ns, ident)
        self._view.put(key, self._barrier.encrypt_record(key, value))

    def has(self, time_ns: int, ident: bytes) -> bool:
        """Whether `ident` has a row at a time."""
        return self._view.get(self.key_of(time_ns, ident)) is not None

    def delete(self, time_ns: int, ident: bytes) -> None:
        """Remove the row of `ident` at a time, if it is there."""
        self._view.delete(self._barrier.row_key(self.id, time_ns, ident))

    def delete_key(self, key: bytes) -> None:
        """Remove the row that `due` returned with this key."""
        assert key.startswith(self.id), "the row belongs to another table"
        self._view.delete(key)

    def due(self, until_ns: int, limit: int, skip: int = 0, cursor: bytes = b"") -> list[tuple[int, bytes, bytes]]:
        """Return rows whose time is `until_ns` or earlier, earliest first, as (time, storage key, value).

        Args:
            until_ns: the latest time that counts as due.
            limit: how many at most.
            skip: how many rows to skip without decrypting them, so that a corrupt row does not hold up the others.
            cursor: the storage key to start at; empty for the first row.

        Raises:
            Corrupt: a row does not decrypt.
        """
        rows: list[tuple[int, bytes, bytes]] = []
        for key in self._view.keys(self.id, cursor, skip + limit)[skip:]:
            time_ns = _time_of(key)
            if time_ns > until_ns:
                break
            rows.append((time_ns, key, self._barrier.decrypt_record(key, record_at(self._view, key))))
        return rows

    def key_of(self, time_ns: int, ident: bytes) -> bytes:
        """Return the storage key of a row; the table is in the order of these keys."""
        return self._barrier.row_key(self.id, time_ns, ident)

    def piece(self, cursor: bytes, limit: int) -> tuple[list[tuple[int, bytes]], bytes | None]:
        """Return up to `limit` rows as (time, value), whether they are due or not, and the cursor for the next call.

        A cursor is the storage key to start at; empty for the first row. The returned cursor is the lowest key after the last
        row, which is that row's key with a zero byte appended. It is None if fewer than `limit` rows were left.

        Raises:
            Corrupt: a row does not decrypt.
        """
        keys = self._view.keys(self.id, cursor, limit)
        rows = [(_time_of(key), self._barrier.decrypt_record(key, record_at(self._view, key))) for key in keys]
        return rows, keys[-1] + b"\0" if len(keys) == limit else None

    def next_time(self) -> int | None:
        """Return the earliest time in the table, or None if it is empty."""
        first = self._view.keys(self.id, limit=1)
        return _time_of(first[0]) if first else None


def _time_of(key: bytes) -> int:
    return int.from_bytes(key[ID_BYTES:_TIME_END], "big")
