"""The listed segments of an archive, and what is known of the links between them. Pure.

A *segment* is a numbered object in an archive, with the log entries since the previous one (`segment.py`). A restore needs an
unbroken chain of them. `survey.py` checks that chain, and keeps its results here, so that it need not read a header twice.

A segment's *stamp* is its size and the time at which it was stored. Its *link* is good if its header has the checksum of the
segment with the previous number. A segment is *cold* if it is in a bucket's cold storage, where it may be unreadable.

A busy week has 600,000 segments. So they are kept in arrays, at 26 bytes each, and Python loops only over one page of the
store's listing at a time.
"""

import enum
from array import array
from bisect import bisect_left, bisect_right
from typing import Final

from conclave.storage.archive.objects import Stamp

NUMBER_MAX: Final = 10**12
"""Above the number of any segment."""


class Link(enum.IntEnum):
    """Whether a segment follows the one before it."""

    UNREAD = 0  # not checked yet
    CHANGED = 1  # to be checked again: one of the two was replaced, or was missing and has returned
    GOOD = 2
    BROKEN = 3


class Listing:
    """The stamps and links of segments, by number. Each range includes both its ends."""

    def __init__(self) -> None:
        # These five are parallel, with one item for each listed segment, in the order of the numbers.
        self._numbers = array("q")
        self._sizes = array("q")
        self._stored = array("q")  # `Stamp.stored_ns`
        self._links = bytearray()  # values of `Link`
        self._cold = bytearray()  # 1 for a cold segment, otherwise 0

    def __len__(self) -> int:
        return len(self._numbers)

    def replace(self, first: int, last: int, stamps: dict[int, Stamp]) -> None:
        """Note that a range has exactly these segments, given in order.

        A segment with a new stamp puts two links in doubt, which become `CHANGED`: its own, and that of the next segment.
        """
        span = self._span(first, last)
        numbers = array("q", stamps)
        sizes = array("q", [stamp.size_bytes for stamp in stamps.values()])
        stored = array("q", [stamp.stored_ns for stamp in stamps.values()])
        # A move to cold storage changes no stamp, so `_cold` is updated before the early return.
        self._cold[span] = bytes(stamp.is_cold for stamp in stamps.values())
        if (numbers, sizes, stored) == (self._numbers[span], self._sizes[span], self._stored[span]):
            return
        if span.start == len(self):  # All are new, as in a first listing.
            self._links += bytes([Link.UNREAD]) * len(stamps)
        else:
            for number, stamp in stamps.items():
                if self.stamp(number) != stamp._replace(is_cold=False):
                    self.mark(number, number + 1, Link.CHANGED)
            # A segment that was listed before keeps its link. For a new one the slice is empty, so it starts as unread.
            old_links = (self._links[self._span(number, number)] for number in stamps)
            self._links[span] = b"".join(link or bytes([Link.UNREAD]) for link in old_links)
        # These change last, because `stamp`, `mark` and `_span` above must still see the old segments.
        self._numbers[span] = numbers
        self._sizes[span] = sizes
        self._stored[span] = stored

    def stamp(self, number: int) -> Stamp | None:
        """Return a segment's stamp, or None. It lacks `is_cold`, because a move to cold storage changes no content."""
        span = self._span(number, number)
        return Stamp(self._sizes[span.start], self._stored[span.start]) if span.start < span.stop else None

    def before(self, number: int) -> int:
        """Return the next lower number that is not cold, or 0."""
        not_cold = 0
        index = self._cold.rfind(not_cold, 0, bisect_left(self._numbers, number))
        return self._numbers[index] if index >= 0 else 0

    def has_cold(self, first: int, last: int) -> bool:
        return 1 in self._cold[self._span(first, last)]

    def run_start(self, number: int) -> int:
        """Return the lowest number from which none is missing up to this listed one."""
        numbers = self._numbers
        index = bisect_left(self._numbers, number)
        # A number minus its position stays the same within a run, and rises at each gap: 3, 4, 7, 8 give 3, 3, 5, 5.
        # So the run starts at the first position with the same difference as this number.
        return numbers[bisect_left(range(index), number - index, key=lambda each: numbers[each] - each)]

    def is_in_order(self, first: int, last: int) -> bool:
        """Tell whether the segments of a range were stored in the order of their numbers, and not after the newest."""
        # The newest is the listed segment with the highest number, even if it is outside the range.
        stored = (self._stored[self._span(first, last)] + self._stored[-1:]).tolist()
        return stored == sorted(stored)

    def mark(self, first: int, last: int, link: Link) -> None:
        span = self._span(first, last)
        self._links[span] = bytes([link]) * (span.stop - span.start)

    def last_with(self, first: int, last: int, *links: Link) -> int:
        """Return the highest number of a range with one of these links, or 0."""
        span = self._span(first, last)
        index = max(self._links.rfind(link, span.start, span.stop) for link in links)
        return self._numbers[index] if index >= 0 else 0

    def _span(self, first: int, last: int) -> slice:
        # Return the positions in the arrays of the segments with the numbers from `first` to `last`.
        return slice(bisect_left(self._numbers, first), bisect_right(self._numbers, last))
