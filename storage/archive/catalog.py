"""The objects of one archive: their names, and which of them a date needs.

    PREFIX-NUMBER-RANDOM.snap    a base; its replay begins at about segment NUMBER
    PREFIX.segments/NUMBER.seg   a segment

Each segment names the newest base, and the first segment that did so. So a search reads one segment for each base, and then
bisects. It passes over damaged segments, which matter only if a replay needs them. A base that no segment names is ignored.
"""

import contextlib
import hashlib
import os
import re
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable, Collection
from typing import Final, NamedTuple

from conclave.formats.timestamps import rfc3339
from conclave.storage.archive.objects import ObjectStore, one_piece
from conclave.storage.archive.segment import BASE_NAME, FILE_PREFIX, Base, Header, Segment
from conclave.storage.errors import Corrupt, NotArchived, ObjectStoreError

_SEGMENT_NAME: Final = re.compile(r"[^/]+/([0-9]{12})\.seg")


class Period(NamedTuple):
    """A base with the last segment that names it. It restores the dates from `base.since_ns` to `last.until_ns`."""

    base: Base
    last: Header


class Plan(NamedTuple):
    """What a replay needs: the base, and the segments up to `last`. It stops before the first later date or index."""

    last: Header
    date_ns: int
    last_index: int

    @property
    def base(self) -> Base:
        return self.last.base

    @property
    def numbers(self) -> range:
        return range(self.base.first_segment, self.last.number + 1)


class Archive:
    """The objects of a store with one prefix. Each method, also the constructor, can raise `ObjectStoreError`."""

    def __init__(self, store: ObjectStore, file_prefix: str) -> None:
        if not re.fullmatch(FILE_PREFIX, file_prefix):
            raise ObjectStoreError(
                'file_prefix takes 1 to 128 letters, digits and "_", and after the first also "-" and "."'
            )
        self.store = store
        self.file_prefix = file_prefix
        self.segment_directory = f"{file_prefix}.segments"

    @staticmethod
    async def discover(store: ObjectStore) -> "Archive":
        """Return the only archive of a store, or raise `NotArchived`."""
        prefixes = sorted({found[1] for name in await store.list() if (found := re.match(BASE_NAME, name))})
        if not prefixes:
            raise NotArchived(f"{store.url()} has no archive, or all its bases are missing")
        if len(prefixes) > 1:
            raise NotArchived(
                f"{store.url()} has several archives; choose one with -file-prefix: {', '.join(prefixes)}"
            )
        return Archive(store, prefixes[0])

    def segment_name(self, number: int) -> str:
        return f"{self.segment_directory}/{number:012d}.seg"

    # -- writing --

    async def append(self, segment: Segment, *, is_conditional: bool = True) -> bool:
        """Store a segment; return False if another one has its number. It is safe to repeat after an error.

        Args:
            is_conditional: the result of `probe`. Without the condition, two simultaneous writers can both succeed.
        """
        name = self.segment_name(segment.header.number)
        if is_conditional and await self.store.create(name, segment.encoded):
            return True
        if (stored := await self.store.read(name)) is not None:
            return stored == segment.encoded
        if is_conditional:
            raise ObjectStoreError(f"cannot create {self.store.url(name)}: another upload of it is in progress")
        await self.store.upload(name, one_piece(segment.encoded))
        return True

    async def upload_base(self, pieces: AsyncIterable[bytes], *, index: int, key_term: int, first_segment: int) -> Base:
        """Store a snapshot file, which counts once a segment names it. `Base` explains the arguments."""
        name = f"{self.file_prefix}-{first_segment:012d}-{os.urandom(8).hex()}.snap"
        digest, size_bytes = hashlib.sha256(), 0

        async def measured() -> AsyncIterator[bytes]:
            nonlocal size_bytes
            async for piece in pieces:
                if piece:
                    digest.update(piece)
                    size_bytes += len(piece)
                    yield piece

        await self.store.upload(name, measured())
        return Base(name, size_bytes, digest.digest(), index, key_term, first_segment)

    async def delete_segments(self, *, before: int, keep: Collection[int]) -> None:
        """Delete the segments with lower numbers, oldest first."""
        numbers = await self.numbers(before=before)
        await self.store.delete([self.segment_name(number) for number in numbers if number not in keep])

    # -- reading --

    async def segment(self, number: int) -> Segment | None:
        """Return a segment, or None if it does not exist; raises `Corrupt`."""
        encoded = await self.store.read(self.segment_name(number))
        return None if encoded is None else Segment(encoded, number)

    async def require(self, number: int) -> Segment:
        """Return a segment, or raise `Corrupt`."""
        segment = await self.segment(number)
        if segment is None:
            raise Corrupt(f"segment {number} is missing: {self.store.url(self.segment_name(number))}")
        return segment

    async def head(self) -> Segment | None:
        """Return the last segment, or None if there is none; raises `Corrupt`."""
        number = await self.last_number()
        return await self.require(number) if number else None

    async def last_number(self) -> int:
        """Return the number of the last segment, or 0. Usually, this lists only the segments since the newest base."""
        newest = max((int(name.split("-")[-2]) for name in await self.bases()), default=0)
        return max(await self.numbers(after=max(0, newest - 2)) or await self.numbers(), default=0)

    async def bases(self) -> dict[str, int]:
        """Return the sizes of the bases by their names, oldest first; also of those that no segment names."""
        return {
            name: size_bytes
            for name, size_bytes in (await self.store.list()).items()
            if (found := re.match(BASE_NAME, name)) and found[1] == self.file_prefix
        }

    async def periods(self) -> list[Period]:
        """Return the periods whose bases exist, oldest first."""
        ends = [header async for header in self._period_ends(await self.last_number())]
        bases = await self.bases()
        return [Period(header.base, header) for header in reversed(ends) if header.base.name in bases]

    async def find(self, date_ns: int | None = None) -> Plan:
        """Plan the replay to a date, or to the end. If the wall clock has passed a date twice, the later state counts.

        Raises:
            NotArchived: the date is outside the archive, or in a gap.
            Corrupt: an object that it needs is missing or damaged.
        """
        number = await self.last_number()
        if not number:
            raise NotArchived(f"the archive in {self.store.url()} has no segments")
        last = (await self.require(number)).header if date_ns is None else await self._find_date(date_ns, number)
        if last.base.name not in await self.bases():
            if previous := await self.segment(last.number - 1):  # A foreign segment names a foreign base.
                (await self.require(last.number)).check_link(previous)
            raise Corrupt(f"the base for that time is missing, or no longer retained: {self.store.url(last.base.name)}")
        return Plan(last, last.until_ns if date_ns is None else date_ns, last.last.index)

    async def find_index(self, period: Period, index: int) -> Plan:
        """Plan the replay of a period up to an entry; raises like `find`."""
        if not period.base.index <= index <= period.last.last.index:
            raise NotArchived(f"entry {index} cannot be reached from the base {period.base.name}")
        last = await self._bisect(period.last, lambda header: header.last.index >= index)
        return Plan(last, last.until_ns, index)

    async def _find_date(self, date_ns: int, last_number: int) -> Header:
        later: Base | None = None  # the earliest base after the date
        earlier: Header | None = None
        async with contextlib.aclosing(self._period_ends(last_number)) as ends:
            async for end in ends:
                if end.base.since_ns <= date_ns <= end.until_ns:
                    return await self._bisect(end, lambda header: header.until_ns >= date_ns)
                if earlier is None and date_ns < end.base.since_ns:
                    later = end.base
                else:
                    earlier = earlier or end
        raise await self._explain(date_ns, earlier, later, last_number)

    async def _explain(self, date_ns: int, earlier: Header | None, later: Base | None, last_number: int) -> NotArchived:
        """Return the error for a date that is in no period; raise `Corrupt` if a bad segment is the cause."""
        date, periods = rfc3339(date_ns), await self.periods()
        if periods and date_ns < (oldest_ns := min(period.base.since_ns for period in periods)):
            return NotArchived(f"{date} is before the archive's oldest time, {rfc3339(oldest_ns)}")
        if later and 0 < later.gap_since_ns < date_ns:
            ends = f"{rfc3339(later.gap_since_ns)} and {rfc3339(later.since_ns)}"
            return NotArchived(f"{date} is in a gap of the archive; the nearest times are {ends}")
        number = earlier.number if earlier else last_number
        last = await self.require(number)
        if number < last_number:
            (await self.require(number + 1)).check_link(last)
        if not periods or later:
            return NotArchived(f"the archive has no base for {date}")
        return NotArchived(f"{date} is after the archive's newest time, {rfc3339(last.header.until_ns)}")

    async def _period_ends(self, number: int) -> AsyncGenerator[Header, None]:
        """Yield the last intact segment of each base, from this number down."""
        listed: list[int] | None = None
        while number:
            if header := await self._intact(number):
                yield header
                number = header.base.segment - 1
                continue
            listed = await self.numbers(before=number) if listed is None else listed
            while listed and listed[-1] >= number:
                listed.pop()
            number = listed[-1] if listed else 0

    async def _bisect(self, end: Header, is_far_enough: Callable[[Header], bool]) -> Header:
        """Return the first segment of a period that fulfils a condition, as its end does."""
        low, high = end.base.segment, end.number
        while low < high:
            middle = (low + high) // 2
            header = await self._intact(middle)
            if header and header.base == end.base and not is_far_enough(header):
                low = middle + 1
            else:  # No replay gets beyond a bad segment.
                high = middle
        found = await self.require(low)
        if found.header.base != end.base:
            raise Corrupt(f"segments {low} and {end.number} name different bases: one belongs to another archive")
        return found.header

    async def _intact(self, number: int) -> Header | None:
        try:
            return (await self.require(number)).header
        except Corrupt:
            return None

    async def numbers(self, *, after: int = 0, before: int | None = None) -> list[int]:
        """Return the numbers of the stored segments, in order."""
        end = "" if before is None else self.segment_name(before)
        names = await self.store.list(self.segment_directory, after=self.segment_name(after), before=end)
        return [int(found[1]) for name in names if (found := _SEGMENT_NAME.fullmatch(name))]
