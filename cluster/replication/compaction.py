"""How far the log may be compacted. Pure; `cluster/node/housekeeping.py` applies it once a second.

Compacting deletes the oldest entries. A peer that still needs them must then get a whole snapshot. So the log keeps:

* every entry that the state does not hold durably,
* the newest entries, for peers that were away briefly. These *trailing* entries are limited by count and by bytes,
* the entries that active peers still need,
* the entries after a snapshot in transfer, which its receiver needs next.

A *hard cap*, also by count and by bytes, limits what peers and snapshots can keep, so that none of them can fill the disk.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable
from operator import itemgetter
from typing import Final

from msgspec import Struct

TRAILING_ENTRIES: Final = 10_000
TRAILING_BYTES: Final = 64 << 20
HARD_CAP_ENTRIES: Final = 500_000
HARD_CAP_BYTES: Final = 4 << 30
CUT_ENTRIES_MIN: Final = 512
"""A smaller compaction is not worth a transaction, unless the log exceeds `TRAILING_BYTES`."""
MARK_BYTES: Final = 1 << 20
"""`RetainedBytes` notes one *mark*, an index with the total size so far, each time the log has grown by this much."""
MARKS_MAX: Final = 8192


class LogFacts(Struct, frozen=True):
    """The input of the decision.

    Attributes:
        first: the first readable index.
        last: the newest index.
        durable: the index up to which the state survives without the log.
        retained: the index at which the newest `TRAILING_BYTES` begin, from `RetainedBytes`; 0 if it knows of fewer.
        cap: the same for `HARD_CAP_BYTES`.
        matches: the last known index of each recently active peer.
        pinned: the index of a snapshot in transfer.
    """

    first: int
    last: int
    durable: int
    retained: int = 0
    cap: int = 0
    matches: tuple[int, ...] = ()
    pinned: int | None = None


def compaction_index(facts: LogFacts, *, trailing_entries: int = TRAILING_ENTRIES) -> int | None:
    """Return the index up to which to compact the log, inclusive; None to leave it unchanged."""
    before_trailing = max(facts.last - trailing_entries, facts.retained - 1)
    before_cap = max(facts.last - HARD_CAP_ENTRIES, facts.cap - 1)
    # Each of these indexes limits the compaction. The hard cap overrides all of them, except for the durable index.
    wanted = min(facts.durable, before_trailing, *facts.matches)
    if facts.pinned is not None:
        wanted = min(wanted, facts.pinned)
    forced = min(facts.durable, before_cap)
    index = max(wanted, forced)
    exceeds_trailing_bytes = facts.retained > facts.first
    entries_min = 1 if exceeds_trailing_bytes else min(CUT_ENTRIES_MIN, max(1, trailing_entries))
    deleted_entries = index - facts.first + 1
    return index if deleted_entries >= entries_min else None


class RetainedBytes:
    """Finds where the newest entries of a given total size begin, from the sizes reported to it in order.

    Args:
        trailing_bytes: size of the entries kept for peers that were away briefly.
        cap_bytes: size of the entries kept at most.
    """

    def __init__(self, trailing_bytes: int = TRAILING_BYTES, cap_bytes: int = HARD_CAP_BYTES) -> None:
        self._trailing_bytes = trailing_bytes
        self._cap_bytes = cap_bytes
        self._total = 0
        self._marks: deque[tuple[int, int]] = deque(maxlen=MARKS_MAX)  # last index, bytes up to and including it

    def appended(self, last_index: int, sizes: Iterable[int]) -> None:
        """Record the sizes of appended entries.

        Entries that are replaced later still count. So `first` and `cap` may keep fewer entries, but never more.
        """
        self._total += sum(sizes)
        if not self._marks or self._total - self._marks[-1][1] >= MARK_BYTES:
            self._marks.append((last_index, self._total))

    @property
    def first(self) -> int:
        """The first index of the trailing entries; 0 if they are everything that was appended."""
        return self._first_of(self._trailing_bytes)

    @property
    def cap(self) -> int:
        """The first index within the hard cap; 0 if that is everything."""
        return self._first_of(self._cap_bytes)

    def _first_of(self, newest_bytes: int) -> int:
        """Return the index after the last mark that is followed by at least `newest_bytes`; 0 if there is no such mark."""
        older_count = bisect_right(self._marks, self._total - newest_bytes, key=itemgetter(1))
        if not older_count:
            return 0
        index, _ = self._marks[older_count - 1]
        return index + 1
