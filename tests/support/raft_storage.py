"""A `LogStorage` in memory, for tests of the Raft core and for the simulator."""

from collections.abc import Sequence
from itertools import pairwise

from conclave.cluster.raft import (
    Compacted,
    ConfState,
    Entry,
    HardState,
    NotInLog,
    Snapshot,
    SnapshotMeta,
    SnapshotTemporarilyUnavailable,
)
from conclave.cluster.raft.storage import limit_size


class MemoryStorage:
    """A log in memory that follows the rules of `LogStorage`.

    The first cell is a placeholder for the snapshot: entry `i` is in cell `i - offset`.
    """

    __slots__ = ("_entries", "_hard_state", "_snapshot")

    def __init__(self, snapshot: Snapshot | None = None) -> None:
        self._snapshot = snapshot or Snapshot(SnapshotMeta())
        self._entries = [Entry(self._snapshot.meta.term, self._snapshot.meta.index)]
        self._hard_state = HardState(0, 0, self._snapshot.meta.index)

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the hard state and the configuration of the snapshot."""
        return self._hard_state, self._snapshot.meta.conf_state

    def entries(self, lo: int, hi: int, max_bytes: int) -> Sequence[Entry]:
        """Return the entries of [lo, hi), up to `max_bytes`, but at least one."""
        offset = self._entries[0].index
        if lo <= offset:
            raise Compacted(f"entry {lo} is before the snapshot at {offset}")
        if hi > offset + len(self._entries):
            raise NotInLog(f"entry {hi - 1} is beyond the last, {self.last_index()}")
        return limit_size(self._entries[lo - offset : hi - offset], max_bytes)

    def term(self, index: int) -> int:
        """Return the term of an entry, or of the snapshot."""
        position = index - self._entries[0].index
        if position < 0:
            raise Compacted(f"entry {index} is before the snapshot at {self._entries[0].index}")
        if position >= len(self._entries):
            raise NotInLog(f"entry {index} is beyond the last, {self.last_index()}")
        return self._entries[position].term

    def first_index(self) -> int:
        """Return the index after the snapshot's."""
        return self._entries[0].index + 1

    def last_index(self) -> int:
        """Return the index of the last entry, or of the snapshot."""
        return self._entries[0].index + len(self._entries) - 1

    def snapshot(self) -> Snapshot:
        """Return the last installed or created snapshot."""
        if self._snapshot.meta.index < self._entries[0].index:
            raise SnapshotTemporarilyUnavailable("the log is compacted beyond the newest snapshot")
        return self._snapshot

    def set_hard_state(self, hard_state: HardState) -> None:
        """Store a hard state."""
        self._hard_state = hard_state

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, replacing those stored from their first index on; skip compacted ones."""
        for before, after in pairwise(entries):
            assert after.index == before.index + 1, "entries to be stored are not contiguous"
        offset = self._entries[0].index
        fresh = [entry for entry in entries if entry.index > offset]
        if not fresh:
            return
        assert fresh[0].index <= self.last_index() + 1, f"a gap between {self.last_index()} and {fresh[0].index}"
        del self._entries[fresh[0].index - offset :]
        self._entries.extend(fresh)

    def apply_snapshot(self, snapshot: Snapshot) -> None:
        """Replace everything by a received snapshot; an older one is ignored."""
        if snapshot.meta.index <= self._snapshot.meta.index:
            return
        self._snapshot = snapshot
        self._entries = [Entry(snapshot.meta.term, snapshot.meta.index)]

    def create_snapshot(self, index: int, conf_state: ConfState, data: bytes = b"") -> None:
        """Create the snapshot of the log up to `index`; ignored if a newer one exists."""
        if index > self._snapshot.meta.index:
            self._snapshot = Snapshot(SnapshotMeta(index, self.term(index), conf_state), data)

    def compact(self, index: int) -> None:
        """Drop the entries up to and including `index`.

        Raises:
            Compacted: they are already compacted.
        """
        offset = self._entries[0].index
        if index <= offset:
            raise Compacted(f"entry {index} is before the snapshot at {offset}")
        assert index <= self.last_index(), f"entry {index} is beyond the last, {self.last_index()}"
        self._entries = [Entry(self.term(index), index), *self._entries[index - offset + 1 :]]
