"""The objects of one archive: their names, and which of them a date needs.

An archive is a backup in a directory or a bucket. It has *bases*, which are snapshot files, and numbered *segments*, each
with the log entries since the previous one. A *replay* restores the state of a *date*, a time of the wall clock, by applying
segments to a base. `segment.py` explains these, and the fields of a segment's `Header`.

    PREFIX-NUMBER-RANDOM.snap    a base; its replay begins at about segment NUMBER
    PREFIX.segments/NUMBER.seg   a segment

A *period* is a base with the segments that name it. Each segment names the newest base, and the first segment of that period.
So a search jumps from the end of one period to the end of the previous one. If segment 900 says that its period began at 601,
the search reads 600 next. Once a period covers the wanted date, the search bisects that period.

The search passes over damaged segments, which matter only if a replay needs them. A base that no segment names is ignored. If
the search meets a fault or a jump of the wall clock, a *survey* decides (`survey.py`). A survey lists all objects, and so can
name the nearest dates that work.

The *head* is the segment with the highest number. The *owner* is the cluster that writes the archive. Another cluster takes
it over with a segment called a *claim*, which raises the *generation*. A segment is *linked* if it has the checksum of the
previous one, and a *chain* is a run of linked segments.
"""

import asyncio
import contextlib
import hashlib
import os
import re
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable, Collection, Sequence
from itertools import pairwise
from typing import Final, NamedTuple, override

from conclave.formats.timestamps import rfc3339
from conclave.storage.archive.objects import ObjectStore, Stamp, one_piece
from conclave.storage.archive.segment import BASE_NAME, FILE_PREFIX, Base, Header, Segment
from conclave.storage.archive.survey import READS_AT_ONCE, Objects, Survey, base_number, precedes_bases
from conclave.storage.archive.times import JUMP_NS_MIN, Period, Times, goes_back, is_ahead
from conclave.storage.errors import Corrupt, InColdStorage, NotArchived, ObjectStoreError, ReadDenied

_SEGMENT_NAME: Final = re.compile(r"[^/]+/([0-9]{12})\.seg")
OWNER_UNKNOWN: Final = (
    "without this object, the archive's owner is unknown. Restore the access to it; "
    "if its KMS key is gone for good, choose another path_prefix"
)
PASSES_MAX: Final = 4
"""The passes of one survey, each with a budget of reads. A survey reads the segments that were not stored in order, so
without this limit, it would download all of an archive that was copied in any order."""


class Plan(NamedTuple):
    """What a replay needs: the base, and the segments up to `last`.

    The replay stops before the first entry that is later than `date_ns`, or has a higher index than `last_index`.
    """

    last: Header
    date_ns: int
    last_index: int

    @property
    def base(self) -> Base:
        return self.last.base

    @property
    def numbers(self) -> range:
        return range(self.base.first_segment, self.last.number + 1)


class _Setback(NamedTuple):
    """A correction of the wall clock to an earlier date, between two chains."""

    end: Header  # the last segment before it
    to_ns: int


class Archive(Objects):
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
    async def discover(store: ObjectStore) -> Archive:
        """Return the only archive of a store, or raise `NotArchived`."""
        prefixes = sorted({found[1] for name in await store.list() if (found := re.match(BASE_NAME, name))})
        if not prefixes:
            raise NotArchived(f"{store.url()} has no archive, or all its base snapshots are missing")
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
            is_conditional: whether the store refuses to create an object that exists (`probe.py`). If it does not, two
                simultaneous writers can both succeed.
        """
        name = self.segment_name(segment.header.number)
        if is_conditional and await self.store.create(name, segment.encoded, segment.sha256):
            return True
        # An existing object with the same bytes is this segment, from an attempt whose response was lost.
        if (stored := await self.store.read(name)) is not None:
            return stored == segment.encoded
        if is_conditional:
            raise ObjectStoreError(f"cannot create {self.store.url(name)}: another upload of it is in progress")
        await self.store.upload(name, one_piece(segment.encoded))
        return True

    async def upload_base(self, pieces: AsyncIterable[bytes], *, index: int, key_term: int, first_segment: int) -> Base:
        """Store a snapshot file, which counts once a segment names it. `Base` explains the arguments."""
        name = f"{self.file_prefix}-{first_segment:012d}-{os.urandom(8).hex()}.snap"
        digest = hashlib.sha256()
        size_bytes = 0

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
        async with contextlib.aclosing(self.segment_pages(0)) as pages:
            async for page in pages:
                await self.store.delete([self.segment_name(it) for it in page if it < before and it not in keep])
                if max(page, default=0) >= before:
                    return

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

    async def head(self, on_reached: Callable[[], None] = lambda: None) -> Segment | None:
        """Return the last segment, or None if there is none; raises `Corrupt`.

        Args:
            on_reached: is called as soon as the store has responded for the first time.
        """
        number = await self.last_number(on_reached)
        try:
            return await self.require(number) if number else None
        except ReadDenied as error:
            raise ReadDenied(f"{error}; {OWNER_UNKNOWN}") from error

    async def newest(self, head: Header) -> Header:
        """Return the end of the archive's newest history. That is `head`, unless a lower segment is of a later history.

        An emptied archive starts again at 1. If its old objects are then copied back, the newer history has the lowest
        numbers, and the head belongs to the older one. A few samples tell whether that has happened; only then are all
        objects surveyed.
        """
        if not head.stored_generation:  # a segment of release 0.3.0
            return head
        samples = await self._samples_of_rivals(head)
        if _newest(head, samples) is head:
            return head
        survey = Survey(self)
        await survey.list_segments()
        await survey.find_periods()
        if survey.denials:  # An unreadable segment may be a claim that ends the newer history.
            raise ReadDenied(f"{survey.denials[min(survey.denials)]}; {OWNER_UNKNOWN}")
        return _newest(head, samples + survey.ends)

    async def _samples_of_rivals(self, head: Header) -> list[Header]:
        """Read the few segments in which another history would show: segment 1, and those before a gap in the numbers."""
        async with contextlib.aclosing(self.segment_pages(0)) as pages:
            listed = await anext(pages, None) or {}
        # Retention deletes old segments, but never a claim. So a gap after one of the head's claims is normal.
        before_gaps = (it for it in listed if it + 1 not in listed and it < head.number and it not in head.claims)
        numbers = [1, *before_gaps][:READS_AT_ONCE]
        try:
            found = await self.intact(numbers)
        except ObjectStoreError:
            # An old object can be in cold storage, or need a retired KMS key; such a sample is left out. To tell that from
            # an outage of the store, the head is read, too, and its error is raised. So is the error of a sample that was
            # stored after the head's date, because that sample may belong to a newer history.
            outcomes = await asyncio.gather(*map(self.segment, numbers), return_exceptions=True)
            found = [*(it for it in outcomes if isinstance(it, Segment)), await self.segment(head.number)]
            for number, outcome in zip(numbers, outcomes, strict=True):
                is_younger = number in listed and listed[number].stored_ns > head.until_ns
                if is_younger and isinstance(outcome, ObjectStoreError):
                    raise type(outcome)(f"{outcome}; {OWNER_UNKNOWN}") from outcome
        return [it.header for it in found if it]

    async def last_number(self, on_reached: Callable[[], None] = lambda: None) -> int:
        """Return the number of the last segment, or 0. Usually, this lists only the segments since the newest base."""
        newest = max(map(base_number, await self.bases()), default=0)
        on_reached()
        # A base can be stored before the segment with its number, so the listing starts at the segment `newest - 1`.
        recent = await self.numbers(after=max(0, newest - 2))
        return max(recent or await self.numbers(), default=0)

    async def bases(self) -> dict[str, int]:
        """Return the sizes of the bases by their names, oldest first; also of those that no segment names."""
        return {name: size_bytes for name, size_bytes in (await self.store.list()).items() if self._is_base(name)}

    def _is_base(self, name: str) -> bool:
        return (found := re.match(BASE_NAME, name)) is not None and found[1] == self.file_prefix

    @override
    async def base_stamps(self) -> dict[str, Stamp]:
        return {name: it async for page in self.store.pages() for name, it in page.items() if self._is_base(name)}

    @override
    async def segment_pages(self, after: int) -> AsyncGenerator[dict[int, Stamp]]:
        async with contextlib.aclosing(
            self.store.pages(self.segment_directory, after=self.segment_name(after))
        ) as pages:
            async for page in pages:
                yield {int(found[1]): it for name, it in page.items() if (found := _SEGMENT_NAME.fullmatch(name))}

    @override
    async def intact(self, numbers: Sequence[int]) -> list[Segment | None]:
        outcomes = await asyncio.gather(*map(self.segment, numbers), return_exceptions=True)
        for outcome in outcomes:
            if isinstance(outcome, BaseException) and not isinstance(outcome, Corrupt):
                raise outcome
        return [outcome if isinstance(outcome, Segment) else None for outcome in outcomes]

    @override
    async def is_base_intact(self, base: Base) -> bool:
        digest = hashlib.sha256()
        async for piece in self.store.stream(base.name):
            digest.update(piece)
        return digest.digest() == base.checksum

    # -- searching --

    async def periods(self, failed: Header | None = None) -> list[Period]:
        """Return the restorable periods of a `survey`."""
        survey = await self.survey(failed)
        return survey.restorable(survey.periods)

    async def survey(self, failed: Header | None = None, *, tries_bases: bool = False) -> Survey:
        """Survey all objects.

        Args:
            failed: the last segment of a replay that has failed. The objects of that replay are read again.
            tries_bases: whether to check that each base is readable, even if the store has denied no other read.
        """
        survey = Survey(self)
        if failed:
            survey.doubt(failed)
        await survey.list_segments()
        for _ in range(PASSES_MAX):
            await survey.find_periods()
            if survey.is_finished:
                break
        if tries_bases or survey.denials:
            await self._drop_denied_bases(survey)
        return survey

    async def _drop_denied_bases(self, survey: Survey) -> None:
        """Remove the periods whose base cannot be read.

        A survey might read nothing but the last segment of a period. If the bucket's KMS key was replaced during that period,
        that segment can be readable although the base is not.
        """
        for period in survey.restorable(survey.periods):
            try:
                await self.store.check_readable(period.base.name)
            except ObjectStoreError as error:  # also a file without read permission, or a base that has become cold
                # This segment was readable. If it fails now, the store has an outage, and the base is not to blame.
                await self.segment(survey.ends[-1].number)
                survey.periods.remove(period)
                survey.denials[period.last.number] = str(error)

    async def find(self, date_ns: int | None = None) -> Plan:
        """Plan the replay to a date, or to the end. If the wall clock has passed a date twice, the later state counts.

        Raises:
            NotArchived: the date is outside the archive, in a gap, or from a clock that was corrected.
            Corrupt: an object that it needs is missing or damaged.
        """
        number = await self.last_number()
        if not number:
            raise NotArchived(f"the archive in {self.store.url()} has no segments")
        last = None
        fault: Exception | None = None
        try:
            if date_ns is None:
                last = await self.newest((await self.require(number)).header)
            else:
                last = await self._search(date_ns, number)
            if last:
                await self._check_end(last)
                return Plan(last, last.until_ns if date_ns is None else date_ns, last.last.index)
        except (Corrupt, InColdStorage, ReadDenied) as error:
            fault = error
        return await self._find_by_survey(date_ns, last, fault)

    async def _find_by_survey(self, date_ns: int | None, last: Header | None, fault: Exception | None) -> Plan:
        """Plan a replay that the search could not, or raise an error that names the nearest dates.

        Args:
            last: the segment that the search has found, if that replay has turned out to be bad.
            fault: the search's error, if it had one.
        """
        survey = await self.survey(last, tries_bases=isinstance(fault, ReadDenied))
        periods = survey.restorable(survey.periods)
        if date_ns is not None:
            chosen = await self._choose(date_ns, periods, survey.ends)
            if chosen:
                return Plan(chosen, date_ns, chosen.last.index)
        times = Times(periods)
        advice = "; ".join([times.explain(date_ns), *survey.warnings])
        if fault is None:
            raise NotArchived(advice)
        is_before_archive = date_ns is not None and date_ns < times.oldest_ns and last is None
        if is_before_archive:
            raise NotArchived(advice)
        raise type(fault)(f"{fault}; {advice}") from fault

    async def find_index(self, period: Period, index: int) -> Plan:
        """Plan the replay of a period up to an entry; raises like `find`."""
        if not period.base.index <= index <= period.last.last.index:
            raise NotArchived(f"entry {index} cannot be reached from the base snapshot {period.base.name}")
        last = await self._bisect(period.last, lambda header: header.last.index >= index)
        return Plan(last, last.until_ns, index)

    async def _choose(self, date_ns: int, periods: list[Period], ends: list[Header]) -> Header | None:
        """Return the segment with a date, also if the clock has jumped. The last segment's clock counts as right.

        A jump from 10:00 to 12:00 makes a period cover 11:00 with the state of 10:00. That is right after a pause. It is
        wrong if the clock was set back afterwards, or if an earlier period has seen 11:00. So the periods are tried from the
        newest down, and a segment that has only jumped over the date is the last resort.

        Args:
            ends: the last segment of each chain, oldest first.

        Raises:
            NotArchived: the date is only covered by a clock that was corrected later.
        """
        setbacks = [
            _Setback(earlier, later.base.since_ns) for earlier, later in pairwise(ends) if goes_back(earlier, later)
        ]
        skipping = None  # the newest segment in which the clock has jumped over the date
        correction = None  # a setback that puts the date in doubt
        for period in (it for it in reversed(periods) if it.covers(date_ns)):
            found = await self._bisect(period.last, lambda header: header.until_ns >= date_ns)
            if await self._skips(found, date_ns):
                skipping = skipping or found
                from_after_date = [it for it in setbacks if date_ns <= it.end.until_ns]
                if from_after_date:
                    correction = from_after_date[0]
                continue
            # The period has seen the date. But its clock was wrong if it ran ahead, and was later set back before the date.
            to_before_date = [it for it in setbacks if it.end.number >= found.number and it.to_ns <= date_ns]
            was_clock_wrong = bool(to_before_date) and is_ahead(found, ends[-1])
            if not was_clock_wrong:
                return found
            correction = to_before_date[0]
        if correction:
            raise NotArchived(
                f"the state at {rfc3339(date_ns)} is unknown, because the clock was set back to "
                f"{rfc3339(correction.to_ns)}; {Times(periods).explain(None)}"
            )
        return skipping

    async def _skips(self, header: Header, date_ns: int) -> bool:
        """Tell whether the wall clock has jumped over a date within a segment.

        The date must lie in a long interval without entries. An idle cluster has those, too, so the wall clock must also have
        gained on the cluster's time since the previous segment.
        """
        if header.until_ns - header.since_ns <= JUMP_NS_MIN:
            return False
        previous = await self._header(header.number - 1)
        if not previous:
            return False
        dates = [header.since_ns, *(it.date_ns for it in (await self.require(header.number)).entries), header.until_ns]
        if not is_ahead(header, previous):
            return False
        return any(start < date_ns < end and end - start > JUMP_NS_MIN for start, end in pairwise(dates))

    async def _search(self, date_ns: int, last_number: int) -> Header | None:
        """Return the segment with a date, or None to leave it to a survey; raise `Corrupt` at a bad segment."""
        earlier: Header | None = None  # the end of the newest period that is over before the date
        newest: Header | None = None  # the end of the newest period, once the search has passed it
        async with contextlib.aclosing(self._period_ends(last_number)) as ends:
            async for end in ends:
                # A base's first date is also the last date of the previous period, and the objects of either period may be
                # lost. So a survey chooses. The exception is a *reset*: a base that replaces the state, as after a restore.
                if date_ns == end.base.since_ns and not end.base.is_reset:
                    return None
                if Period(end.base, end).covers(date_ns):
                    found = await self._bisect(end, lambda header: header.until_ns >= date_ns)
                    # `is_ahead`: measured by the cluster's time, the wall clock of `found` was ahead of that of `newest`.
                    has_clock_jumped = (newest and is_ahead(found, newest)) or await self._skips(found, date_ns)
                    return None if has_clock_jumped else found
                newest = newest or end
                if earlier is None and end.until_ns < date_ns:
                    earlier = end
        # No period has the date. A broken link after `earlier` tells a fault from an ordinary gap.
        if earlier and earlier.number < last_number:
            (await self.require(earlier.number + 1)).check_link(await self.require(earlier.number))
        return None

    async def _check_end(self, last: Header) -> None:
        """Raise `Corrupt` if the base of a replay is missing or has the wrong size, or if its last segments are not linked.

        Near such a fault, another chain can have the same date, and the survey that follows the error finds it.
        """
        base = last.base
        numbers = range(base.first_segment, last.number + 1)[-READS_AT_ONCE:]
        found = zip(numbers, await self.intact(numbers), strict=True)
        # `intact` gives None for a bad segment. `require` reads that one again, to raise an error that says what is wrong.
        segments = [each or await self.require(number) for number, each in found]
        for previous, segment in pairwise(segments):
            segment.check_link(previous)
        if (size_bytes := (await self.bases()).get(base.name)) is None:
            raise Corrupt(
                f"the base snapshot for that time is missing, or no longer retained: {self.store.url(base.name)}"
            )
        if size_bytes != base.size_bytes:
            raise Corrupt(f"the base snapshot {base.name} is damaged or was replaced: its size is wrong")

    async def _period_ends(self, number: int) -> AsyncGenerator[Header]:
        """Yield the last intact segment of each base, from this number down."""
        listed: list[int] | None = None
        claims: tuple[int, ...] = ()
        while number:
            # A claim before all bases is not read. No replay needs it, and its KMS key may be gone: claims are never deleted.
            is_unneeded = number in claims and precedes_bases(number, await self.bases())
            if not is_unneeded and (header := await self._header(number)):
                yield header
                number = header.base.segment - 1
                claims = header.claims
                continue
            # No header says where the period begins, so go on with the next lower segment that exists.
            if listed is None:
                listed = await self.numbers(before=number)
            while listed and listed[-1] >= number:
                listed.pop()
            number = listed[-1] if listed else 0

    async def _bisect(self, end: Header, is_far_enough: Callable[[Header], bool]) -> Header:
        """Return the first segment of a period that fulfils a condition, as its end does."""
        # `base.segment` is the period's first segment. `base.first_segment`, where its replay begins, can be earlier.
        low = end.base.segment
        high = end.number
        while low < high:
            middle = (low + high) // 2
            header = await self._header(middle)
            if header and header.base == end.base and not is_far_enough(header):
                low = middle + 1
            else:  # It is far enough, or it is bad. No replay gets beyond a bad segment, so only lower ones can serve.
                high = middle
        found = await self.require(low)
        if found.header.base != end.base:
            raise Corrupt(
                f"segments {low} and {end.number} name different base snapshots: one belongs to another archive"
            )
        return found.header

    async def _header(self, number: int) -> Header | None:
        try:
            return (await self.require(number)).header
        except Corrupt:
            return None

    async def numbers(self, *, after: int = 0, before: int | None = None) -> list[int]:
        """Return the numbers of the stored segments, in order."""
        end = "" if before is None else self.segment_name(before)
        names = await self.store.list(self.segment_directory, after=self.segment_name(after), before=end)
        return [int(found[1]) for name in names if (found := _SEGMENT_NAME.fullmatch(name))]


def _newest(head: Header, others: list[Header]) -> Header:
    """Return the latest of these segments by generation, and then by the cluster's time. `head` has the highest number."""

    # The cluster's time can go back, as when a secondary adopts its primary's (`Stage.REWIND`). So a later time alone does
    # not make a segment of the same owner a rival: its index or its date must have reached the head's, too.
    def may_be_later(it: Header) -> bool:
        return it.owner == head.owner and (it.last.index >= head.last.index or it.until_ns >= head.until_ns)

    rivals = (it for it in others if it.stored_generation > head.generation or may_be_later(it))
    return max([head, *rivals], key=lambda it: (it.stored_generation, it.last.time_ns, it.last.index, it.until_ns))
