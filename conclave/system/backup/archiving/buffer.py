"""The applied entries that are not archived yet. Every node keeps them, so that a new leader can continue an archive.

An *archive* is a continuous backup. The leader writes the log's entries to it in *segments* (`storage/archive/segment.py`).
A `Position` identifies an entry, such as the last one that an archive has.

The buffer also notes the *breaks* of the log: the time without entries around each change of the term. If the old term's
last entry is from 12:00:00, and the next time in the log is 12:00:03, the break is between the two. An archive with an entry
from 12:00:01 then has a write that this log has lost (`history.py`).
"""

from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Final

from conclave.core.state.state_machine import ReplicatedState
from conclave.storage.archive.segment import ENTRIES_BYTES_MAX, Entry, Position, entry_of
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.state.writeset import KEY_BYTES_MIN
from conclave.system.backup.archive_settings import BREAKS_MAX

BUFFER_BYTES_MAX: Final = 64 << 20
"""Beyond this, the oldest entries are dropped, and an archive that lacks them gets a gap."""
_ENTRY_OVERHEAD_BYTES: Final = 200


class Buffer:
    """Consecutive entries, from `first_index` up to the last applied one.

    The first entry is never read. It is only kept for its position, at which an archive may end.

    Attributes:
        changed_index: of the last entry that changes records; 0 if none. Later entries only move the time, or are empty.
        breaks: the recent ones. The key is the time of the last entry before the change of the term, and the value is the
            next time in the log.
        inherited_ns: the end of the earlier terms: none of their entries has a later time.
    """

    def __init__(self, store: ReplicatedState, on_break: Callable[[], None]) -> None:
        self._store = store
        self._on_break = on_break
        self.breaks: dict[int, int] = {}
        self.clear()

    def clear(self) -> None:
        """Drop all entries, and start again at the present state.

        That state may have an earlier time than the dropped entries. Breaks are then cut off at its time.
        """
        overlay = self._store.overlay
        self.first_index = self.last_index = overlay.applied_index
        self.changed_index = 0
        self.inherited_ns = overlay.now_ns
        # Each break is `start: end`. Those that start at or after the present time are dropped, and the others end by then.
        self.breaks = {at: min(end, overlay.now_ns) for at, end in self.breaks.items() if at < overlay.now_ns}
        self._timed_term = overlay.applied_term  # of the last entry that has moved the time
        # Each entry is its term, the cluster's time, how far that time is ahead of the wall clock, and its data.
        self._entries = deque([(overlay.applied_term, overlay.now_ns, self._store.ahead_ns, b"")])
        self.size_bytes = _ENTRY_OVERHEAD_BYTES

    def add(self, index: int, data: bytes) -> None:
        """Keep the entry that has just been applied. This is all that a write pays for the archives."""
        # The entries must be consecutive. After a jump, the buffer starts again at the present state, which has this entry.
        if index != self.last_index + 1:
            self.clear()
            return
        overlay = self._store.overlay
        if overlay.applied_term != self._timed_term:
            # The term has changed, and its break has not ended yet. A term's first entry is empty, and has no time. So the
            # break ends only with a later entry that moves the time. Until then, `since_ns` stays the old term's last time.
            _term, since_ns, _ahead_ns, _data = self._entries[-1]
            self.inherited_ns = since_ns
            if overlay.now_ns > since_ns:
                self._timed_term = overlay.applied_term
                self.breaks = dict([*self.breaks.items(), (since_ns, overlay.now_ns)][-BREAKS_MAX:])
                self._on_break()
        self._entries.append((overlay.applied_term, overlay.now_ns, self._store.ahead_ns, data))
        self.last_index = index
        if len(data) > KEY_BYTES_MIN:  # A shorter entry has no room for the storage key of a record.
            self.changed_index = index
        self.size_bytes += len(data) + _ENTRY_OVERHEAD_BYTES
        while self.size_bytes > BUFFER_BYTES_MAX and self.first_index < index:
            self.trim(self.first_index + 1)

    def trim(self, index: int) -> None:
        """Drop the entries before this index. The one at the index stays, for its position."""
        for _ in range(min(index, self.last_index) - self.first_index):
            _term, _time_ns, _ahead_ns, data = self._entries.popleft()
            self.size_bytes -= len(data) + _ENTRY_OVERHEAD_BYTES
            self.first_index += 1

    def continues(self, position: Position) -> bool:
        """Tell whether a position is in this node's history, and all later entries are here."""
        return self.first_index <= position.index <= self.last_index and self._position(position.index) == position

    def read(self, after_index: int) -> tuple[list[Entry], Position]:
        """Return the entries for the next segment, and its last position.

        A segment ends when it is full, or with an entry that writes the keyring. The later entries then start a new
        segment, whose tag (its MAC) is made with the new keyring's key.
        """
        assert self.first_index <= after_index <= self.last_index, "the caller has asked `continues`"
        entries = []
        size_bytes = 0
        index = after_index
        for term, _, ahead_ns, data in islice(self._entries, after_index - self.first_index + 1, None):
            index += 1
            entries.append(entry_of(index, term, data, ahead_ns))
            size_bytes += len(data)
            # The entry is not decoded: if it writes the keyring, its bytes contain the keyring's storage key.
            if size_bytes >= ENTRIES_BYTES_MAX or KEYRING_KEY in data:
                break
        return entries, self._position(index)

    @property
    def first_time_ns(self) -> int:
        """The cluster's time at the first entry."""
        _, time_ns, _, _ = self._entries[0]
        return time_ns

    @property
    def last_date_ns(self) -> int:
        """The wall clock of the last entry."""
        _, time_ns, ahead_ns, _ = self._entries[-1]
        return time_ns - ahead_ns

    def _position(self, index: int) -> Position:
        term, time_ns, _, _ = self._entries[index - self.first_index]
        return position_of(index, term, time_ns)


def position_of(index: int, term: int, time_ns: int) -> Position:
    """Identify an entry. Index and term repeat if a store goes back, but not with the same nanosecond.

    Unlike a hash of the entry, its time is known after a restart, and in a snapshot.
    """
    return Position(index, term, time_ns.to_bytes(8, "big"))
