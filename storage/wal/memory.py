"""The log in memory, for `storage "inmem"` and tests: a `LogStore` without durability."""

from collections.abc import Sequence
from typing import override

from conclave.storage.wal.store import INDEX, TERM, EntryTuple, HardStateRecord, LogStore, LogView, check_append, take


class MemoryLog(LogStore):
    """A `LogStore` that ends with the process."""

    def __init__(self) -> None:
        self._entries: list[EntryTuple] = []
        # The last compacted entry, which precedes `_entries`.
        self._before_index = 0
        self._before_term = 0
        self._hard_state: HardStateRecord = (0, 0, 0)
        self._identity = b""

    @property
    @override
    def first_index(self) -> int:
        return self._before_index + 1

    @property
    @override
    def last_index(self) -> int:
        return self._before_index + len(self._entries)

    @property
    @override
    def hard_state(self) -> HardStateRecord:
        return self._hard_state

    @override
    def append(self, hard_state: HardStateRecord | None, entries: Sequence[EntryTuple]) -> None:
        if entries:
            check_append(self._bounds(), entries)
            # The new entries replace all entries from their first index on.
            self._entries[entries[0][INDEX] - self.first_index :] = entries
        if hard_state is not None:
            self._hard_state = hard_state

    @override
    def read(self, low: int, high: int, bytes_max: int) -> list[EntryTuple]:
        self._bounds().check_range(low, high)
        return take(self._entries[low - self.first_index : high - self.first_index], bytes_max)

    @override
    def term(self, index: int) -> int:
        if self.first_index <= index <= self.last_index:
            return self._entries[index - self.first_index][TERM]
        return self._bounds().term(index)

    @override
    def compact(self, index: int) -> None:
        assert index <= self.last_index, "only entries of the log can be compacted"
        if index > self._before_index:
            term = self.term(index)
            del self._entries[: index - self._before_index]
            self._before_index = index
            self._before_term = term

    @override
    def reset(self, index: int, term: int, hard_state: HardStateRecord | None = None) -> None:
        self._entries = []
        self._before_index = index
        self._before_term = term
        if hard_state is not None:
            self._hard_state = hard_state

    @override
    def get_identity(self) -> bytes:
        return self._identity

    @override
    def set_identity(self, identity: bytes) -> None:
        self._identity = identity

    @override
    def close(self) -> None:
        pass

    def _bounds(self) -> LogView:
        return LogView(self._before_index, self._before_term, self.last_index)
