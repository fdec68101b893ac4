"""Finds out from its objects which periods an archive can restore. It needs no keys.

`segment.py` explains the objects: *bases*, which are snapshots, and numbered *segments* of the log, which a *replay* applies
to a base. A *claim* is a segment by which a cluster took the archive over. A *reset* is a segment whose new base does not
follow from the earlier entries.

A *period* is a base snapshot with the segments that name it. A segment is *linked* if it has the checksum of the previous
one, and a *chain* is a run of linked segments. A period is *whole* if its base exists, and a chain leads from the base to its
end. A *pass* (`find_periods`) checks the periods from the newest down, with a budget of `READS_MAX` reads.

A listing shows missing objects, and the *stamp* of the others: their size and the time at which they were stored. It does not
show a segment of another history that has taken a number, as when an emptied archive starts again at 1, and old objects are
copied back. There are too many segments to read them all. So:

* A regular base (not a reset) proves that its writer has replayed the period before it. That period is not read, as long as
  its objects were stored in order. An object that was overwritten or copied back is newer than its successors.
* A writer recognises its own large segments by their sizes.
* Each other segment is read once, and again when its stamp changes. So is a base that is newer than its first segment.

Damage that changes no stamp is found only by a replay, which then calls `doubt`.

Objects in cold storage are not read. Their period stays whole, but is not *restorable*. A period whose segments are
all cold is unknown.

An object is *denied* if the bucket has it but refuses to return it, as after the loss of a KMS key. Its period is not whole,
and each pass tries it again. If the newest segment is denied, too, the pass fails: the bucket may have an outage, or that
segment may be another cluster's claim.
"""

import asyncio
import contextlib
import math
from bisect import bisect_left, bisect_right
from collections.abc import AsyncGenerator, Iterable, Sequence
from typing import Final, NamedTuple, Protocol

from conclave.storage.archive.listing import NUMBER_MAX, Link, Listing
from conclave.storage.archive.objects import PAGE_NAMES_MAX, Stamp
from conclave.storage.archive.segment import Base, Header, Segment
from conclave.storage.archive.times import Period
from conclave.storage.errors import ReadDenied

READS_MAX: Final = 4096
"""The links that one pass checks, newest first: a busy hour's. The others count as good until a later pass reads them."""
READ_BYTES: Final = 256 << 10
"""This much of a download counts as one more read."""
READS_AT_ONCE: Final = 16
RECOGNISED_BYTES_MIN: Final = 32 << 10
"""Smaller segments of two histories often have the same size."""
UNCHECKED: Final = "some older objects have not been checked, so the older times may be wrong"
DENIED: Final = "some times are not shown, because their objects cannot be read: {}"
COLD: Final = (
    "some times are not shown, because their objects are in cold storage, or may be after 90 days of Intelligent-Tiering; "
    "restore cold objects with the provider's tools before you fetch them"
)


class Objects(Protocol):
    """The part of `catalog.Archive` that a survey uses."""

    def segment_pages(self, after: int) -> AsyncGenerator[dict[int, Stamp]]:
        """Yield the segments with higher numbers, in order."""

    async def base_stamps(self) -> dict[str, Stamp]:
        """Return the bases by their names, oldest first; also those that no segment names."""

    async def intact(self, numbers: Sequence[int]) -> list[Segment | None]:
        """Read a few segments at once; None stands for a missing or damaged one."""

    async def is_base_intact(self, base: Base) -> bool:
        """Read a base, and compare its checksum."""


class _Read(NamedTuple):
    """What is kept of a segment. A bad one has no header."""

    stamp: Stamp | None
    header: Header | None = None
    checksum: bytes | None = None


class _Chain(NamedTuple):
    """A run of linked segments, as a pass has found it."""

    start: int
    end: Header
    reaches_base: bool = False  # it starts at the first segment of its base, and none of its objects was denied
    is_whole: bool = False  # it reaches its base, and that base exists


class _BaseCheck(NamedTuple):
    """Whether a base counts as intact, while it has this stamp. Without a stamp, it has yet to be read."""

    stamp: Stamp | None
    is_intact: bool = True


class Survey:
    """Remembers what it has listed and read, so that a later pass costs little. Its coroutines raise `ObjectStoreError`.

    Attributes:
        periods: the whole ones at the last pass, in the order of their segments.
        ends: the last segment of each chain, whole or not, in the same order.
        lost_since_ns: the start of lost periods before the first whole one, if segments of them are left; otherwise 0.
        denials: the errors of the denied reads in the last pass, each by the last segment of the period that it has spoilt.
    """

    def __init__(self, objects: Objects) -> None:
        self.listing = Listing()
        self.periods: list[Period] = []
        self.ends: list[Header] = []
        self.lost_since_ns = 0
        self.denials: dict[int, str] = {}
        self._objects = objects
        self._bases: dict[str, Stamp] = {}
        self._base_numbers: list[int] = []  # the numbers in their names, sorted
        self._read_bases: dict[str, _BaseCheck] = {}  # by name
        self._known: dict[int, _Read] = {}  # the ends of chains, and the bad segments after them
        self._doubted: list[Header] = []
        self._reads_left = 0  # the budget of the current pass

    async def list_segments(self, after: int = 0, pages_max: float = math.inf) -> int:
        """List the segments after a number; return the number after which to continue, or 0 at the end."""
        async with contextlib.aclosing(self._objects.segment_pages(after)) as pages:
            async for page in pages:
                last = max(page, default=after)
                self.listing.replace(after + 1, last, page)
                after = last
                pages_max = pages_max - len(page) / PAGE_NAMES_MAX
                if pages_max <= 0:
                    return after
        self.listing.replace(after + 1, NUMBER_MAX, {})
        return 0

    def recognise(self, sizes: dict[int, int]) -> None:
        """Spare a writer the download of its own large segments, if they are listed with the sizes that it has stored."""
        listing = self.listing
        large = ((number, size) for number, size in sizes.items() if size >= RECOGNISED_BYTES_MIN)
        recognised = {number for number, size in large if (stamp := listing.stamp(number)) and stamp.size_bytes == size}
        for number in recognised:
            # A link joins a segment to the previous one, so it is known to be good only if both are recognised.
            if number - 1 in recognised and listing.last_with(number, number, Link.UNREAD):
                listing.mark(number, number, Link.GOOD)

    def doubt(self, last: Header) -> None:
        """Let the next pass read all objects of a replay that has failed."""
        self._doubted.append(last)

    async def find_periods(self) -> list[Period]:
        """Make a pass through the listed segments, from the newest down; return the restorable periods."""
        await self._begin_pass()
        chains = await self._find_chains()
        # The denials may come from an outage that began after the newest segment was read. Reading it again then raises.
        if self.denials:
            await self._objects.intact([chains[0].end.number])
        self.periods = [Period(chain.end.base, chain.end) for chain in reversed(chains) if chain.is_whole]
        self.ends = [chain.end for chain in reversed(chains)]
        first_needed = self.periods[0].base.first_segment if self.periods else NUMBER_MAX
        self.lost_since_ns = _lost_since_ns(chains, first_needed)
        return self.restorable(self.periods)

    async def _find_chains(self) -> list[_Chain]:
        """Return the chains, newest first. Each step tries one segment as the end of a chain, and then moves down."""
        chains: list[_Chain] = []
        # `before` returns the next lower segment that is listed and not cold; 0 if there is none.
        number = self.listing.before(NUMBER_MAX)
        while number:
            # Most periods need no request to the store, so nothing else would yield the event loop.
            await asyncio.sleep(0)
            # Each header lists all claims so far, so the newest one identifies them without a read.
            is_claim = bool(chains) and number in chains[0].end.claims
            if is_claim and precedes_bases(number, self._bases):
                number = self.listing.before(number)
                continue
            try:
                end = await self._header(number)
            except ReadDenied as error:
                if not chains:
                    raise
                self.denials[number] = str(error)
                # Without the header, only the bases' names tell where this period starts. The rest of it is skipped.
                period_start = max((it for it in self._base_numbers if it <= number), default=0)
                number = self.listing.before(period_start)
                continue
            if end is None:  # The segment is missing or damaged.
                if self._reads_left <= 0:  # Without a budget, skip all segments down to the next gap in the numbers.
                    number = self.listing.run_start(number)
                number = self.listing.before(number)
                continue
            later = chains[-1].end.base if chains and chains[-1].reaches_base else None
            chain = await self._check_chain(end, later)
            chains.append(chain)
            # Segments continue while a base is uploaded, so periods overlap. If a replay starts at 10 (`first_segment`)
            # and 13 first names the base (`segment`), then 10 to 12 name the previous base, whose period ends at 12.
            number = self.listing.before(max(chain.start, end.base.segment))
        return chains

    async def _check_chain(self, end: Header, later: Base | None) -> _Chain:
        """Return the chain that ends at `end`, and note a denial; `later` is as for `_chain_start`."""
        try:
            start = await self._chain_start(end, later)
            if start != end.base.first_segment:
                return _Chain(start, end)
            return _Chain(start, end, reaches_base=True, is_whole=await self._has_base(end.base))
        except ReadDenied as error:
            self.denials[end.number] = str(error)
            return _Chain(max(end.base.first_segment, self.listing.run_start(end.number)), end)

    def restorable(self, periods: list[Period]) -> list[Period]:
        """Leave out the periods that need a cold object."""
        names = self.cold_bases
        has_cold = self.listing.has_cold
        return [it for it in periods if not (it.base.name in names or has_cold(it.base.first_segment, it.last.number))]

    @property
    def cold_bases(self) -> dict[str, Stamp]:
        return {name: stamp for name, stamp in self._bases.items() if stamp.is_cold}

    @property
    def warnings(self) -> list[str]:
        """The warnings about the last pass. A cold claim before the first base causes none, because no replay needs it."""
        first = min(self._base_numbers, default=NUMBER_MAX)
        warnings = []
        if self.cold_bases or self.listing.has_cold(first, NUMBER_MAX):
            warnings.append(COLD)
        if not self.is_finished:
            warnings.append(UNCHECKED)
        if self.denials:
            warnings.append(self.denial)
        return warnings

    @property
    def denial(self) -> str:
        """The message about `denials`; empty without any."""
        return next(map(DENIED.format, self.denials.values()), "")

    def has_younger_denial(self, first: int) -> bool:
        """Tell whether a denied segment has a lower number than `first`, but was stored later.

        Retention asks this before it deletes the segments below `first`. If the archive was emptied and its old objects were
        copied back, such a segment may belong to the newer history, which must stay.
        """
        # *Retention* is the deletion of old objects.
        kept = self.listing.stamp(first)
        if kept is None:
            return False
        denied = (self.listing.stamp(it) for it in self.denials if it < first)
        # An object that was copied back has a new stamp, so the dates of the kept periods count, too.
        dates = [it.base.since_ns for it in self.periods if it.base.segment >= first]
        kept_since_ns = min([kept.stored_ns, *dates])
        return any(stamp and stamp.stored_ns > kept_since_ns for stamp in denied)

    async def _begin_pass(self) -> None:
        self._bases = await self._objects.base_stamps()
        self._reads_left = READS_MAX
        self.denials = {}
        self._base_numbers = sorted(map(base_number, self._bases))
        self._read_bases = {name: known for name, known in self._read_bases.items() if name in self._bases}
        ends = {end.number for end in self.ends}
        if self._doubted:
            self._known = {}
        else:  # The ends of chains and the bad segments stay known, unless their objects were replaced.
            self._known = {
                number: read
                for number, read in self._known.items()
                if (number in ends or read.header is None) and read.stamp == self.listing.stamp(number)
            }
        while self._doubted:
            last = self._doubted.pop()
            self.listing.mark(last.base.first_segment, last.number, Link.CHANGED)
            self._read_bases[last.base.name] = _BaseCheck(stamp=None)

    @property
    def is_finished(self) -> bool:
        """Whether the last pass has read all that it had to."""
        return self._reads_left > 0

    async def _chain_start(self, end: Header, later: Base | None) -> int:
        """Return the first number of the chain that ends at `end`; `end.base.first_segment` if the chain is complete.

        `later` is the base of the chain with the next higher numbers, if that chain is complete.
        """
        listing = self.listing
        start = max(end.base.first_segment, listing.run_start(end.number))
        # The links of a trusted chain are not read. One that is already known to be broken still ends it.
        is_trusted = self._was_replayed(end, later) or listing.has_cold(start, end.number)
        # Walk down from the end. Each round moves `start` up to the highest broken link, finds the highest link that is not
        # checked yet, and reads a few segments below it. `last_with` returns 0 if no segment of a range has such a link.
        unchecked = end.number  # All links above this number are good; 0 once all links of the chain are.
        while True:
            start = listing.last_with(start + 1, unchecked, Link.BROKEN) or start
            unchecked = listing.last_with(start + 1, unchecked, Link.UNREAD, Link.CHANGED)
            if is_trusted or not unchecked or self._reads_left <= 0:
                return start
            # To check a link, the previous segment is read, too. So the range begins at a segment whose own link is not
            # checked here. If 40 is good, and 41 to 43 are unread, it is 40 to 43.
            checked = listing.last_with(start, unchecked, Link.GOOD)
            lowest = max(start, checked, unchecked + 1 - READS_AT_ONCE)
            await self._read_links(range(lowest, unchecked + 1))

    def _was_replayed(self, end: Header, later: Base | None) -> bool:
        """Tell whether the writer of the base `later` has replayed the period that ends at `end`.

        The period then need not be read. That base must directly follow the period and be no reset, and the period's objects
        must not have changed since.
        """
        if later is None or later.is_reset or (later.segment, later.since_ns) != (end.number + 1, end.until_ns):
            return False
        first = end.base.first_segment
        numbers = self._base_numbers
        # A base between the two, or beside the first, may be that of another history with the same numbers.
        bases_between = bisect_right(numbers, later.first_segment - 1) - bisect_right(numbers, first)
        bases_at_first = bisect_right(numbers, first) - bisect_left(numbers, first)
        has_rival = bases_between > 0 or bases_at_first > 1
        is_changed = self.listing.last_with(first + 1, end.number, Link.CHANGED)
        return not (has_rival or is_changed) and self.listing.is_in_order(first, later.segment)

    async def _read_links(self, numbers: range) -> None:
        found = await self._read(numbers)
        for number in numbers[1:]:
            header = found[number].header
            is_linked = header and header.previous == found[number - 1].checksum
            self.listing.mark(number, number, Link.GOOD if is_linked else Link.BROKEN)
            self._reads_left -= 1

    async def _header(self, number: int) -> Header | None:
        if number not in self._known:
            # A bad segment costs one read of the budget. An intact one costs only what `_read` charges for its size.
            self._known |= await self._read([number])
            if self._known[number].header is None:
                self._reads_left -= 1
        return self._known[number].header

    async def _read(self, numbers: Sequence[int]) -> dict[int, _Read]:
        found = {number: self._known[number] for number in numbers if number in self._known}
        unknown = [number for number in numbers if number not in found]
        for number, segment in zip(unknown, await self._objects.intact(unknown), strict=True):
            stamp = self.listing.stamp(number)
            found[number] = _Read(stamp, segment.header, segment.checksum) if segment else _Read(stamp)
            if segment:
                self._reads_left -= len(segment.encoded) // READ_BYTES
        return found

    async def _has_base(self, base: Base) -> bool:
        stamp = self._bases.get(base.name)
        segment_stamp = self.listing.stamp(base.segment)  # of the first segment that names the base
        if stamp is None or segment_stamp is None or stamp.size_bytes != base.size_bytes:
            return False
        if stamp.is_cold:
            return True
        # A base that was stored before the first segment that names it is presumed intact, and is not read.
        presumed = stamp if stamp.stored_ns <= segment_stamp.stored_ns else None
        check = self._read_bases.setdefault(base.name, _BaseCheck(presumed))
        # The stamps differ if the base is not presumed intact, was replaced, or was doubted. Without a budget, the last
        # result stays, and a base that was never read counts as intact.
        if check.stamp != stamp and self._reads_left > 0:
            self._read_bases[base.name] = _BaseCheck(stamp, await self._objects.is_base_intact(base))
            self._reads_left -= 1 + base.size_bytes // READ_BYTES
        return self._read_bases[base.name].is_intact


def base_number(name: str) -> int:
    """Return the number in the name of a base."""
    return int(name.split("-")[-2])


def precedes_bases(claim: int, base_names: Iterable[str]) -> bool:
    """Tell whether a claim lies before all bases, so that no replay needs it.

    Callers do not read such a claim. Retention never deletes a claim, so it can outlive the KMS key that encrypts it.
    """
    return claim < min(map(base_number, base_names), default=0)


def _lost_since_ns(chains: list[_Chain], first_needed: int) -> int:
    """Return the date at which the oldest lost period began, or 0.

    Retention leaves only claims before the first segment that a whole period needs. So any other segment there belongs to a
    period that was lost, not deleted on purpose.
    """
    lost_dates = []
    for chain in chains:
        unneeded = range(chain.start, min(chain.end.number + 1, first_needed))
        if any(number not in chain.end.claims for number in unneeded):
            lost_dates.append(chain.end.base.since_ns)
    return min(lost_dates, default=0)
