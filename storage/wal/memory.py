"""The log in memory, for `storage "inmem"` and tests: a `LogStore` without durability."""

from collections.abc import Sequence

from conclave.storage.wal.store import EntryTuple, HardStateRecord, LogView, check_append, take


class MemoryLog:
    """A `LogStore` that ends with the process."""

    def __init__(self) -> None:
        self._entries: list[EntryTuple] = []
        self._before = (0, 0)  # index and term of the last compacted entry
        self._hard_state: HardStateRecord = (0, 0, 0)
        self._identity = b""

    @property
    def first_index(self) -> int:
        """See `LogStore`."""
        return self._before[0] + 1

    @property
    def last_index(self) -> int:
        """See `LogStore`."""
        return self._before[0] + len(self._entries)

    @property
    def hard_state(self) -> HardStateRecord:
        """See `LogStore`."""
        return self._hard_state

    def append(self, hard_state: HardStateRecord | None, entries: Sequence[EntryTuple]) -> None:
        """See `LogStore`."""
        if entries:
            check_append(self._bounds(), entries)
            self._entries[entries[0][1] - self.first_index :] = entries
        if hard_state is not None:
            self._hard_state = hard_state

    def read(self, low: int, high: int, bytes_max: int) -> list[EntryTuple]:
        """See `LogStore`."""
        self._bounds().check_range(low, high)
        return take(self._entries[low - self.first_index : high - self.first_index], bytes_max)

    def term(self, index: int) -> int:
        """See `LogStore`."""
        if self.first_index <= index <= self.last_index:
            return self._entries[index - self.first_index][0]
        return self._bounds().term(index)

    def compact(self, index: int) -> None:
        """See `LogStore`."""
        assert index <= self.last_index, "only entries of the log can be compacted"
        if index > self._before[0]:
            before = (index, self.term(index))
            del self._entries[: index - self._before[0]]
            self._before = before

    def reset(self, index: int, term: int, hard_state: HardStateRecord | None = None) -> None:
        """See `LogStore`."""
        self._entries, self._before = [], (index, term)
        if hard_state is not None:
            self._hard_state = hard_state

    def get_identity(self) -> bytes:
        """See `LogStore`."""
        return self._identity

    def set_identity(self, identity: bytes) -> None:
        """See `LogStore`."""
        self._identity = identity

    def close(self) -> None:
        """See `LogStore`."""

    def _bounds(self) -> LogView:
        return LogView(self._before[0], self._before[1], self.last_index)
