"""Keeps the status of an archive true to its objects, and deletes the old ones.

An archive is a continuous backup in a bucket or directory. Its objects are *bases*, which are snapshots, and numbered
*segments* with the log entries that follow. The *head* is the last stored segment; `writer.py` defines the other terms.
Objects can be lost without the writer's knowledge, so regular *inspections* find out which times can still be restored:

    due, or a new base ▸ list ▸ sample ▸ survey ▸ publish the periods ▸ ask for a reset if the newest is lost ▸ retention

*Sampling* tries to read the bases. The *survey* finds the *periods*: each is a base with the segments that name it. A period
is *whole* if none of its objects is missing. If the newest period is not whole, the archive needs a *reset*, which is a new
base that depends on nothing earlier. A *denial* is a read that the store has refused.

Listing a long archive takes many pages. Each inspection lists all bases, the newest segments, and the oldest segments of a
bucket, which the bucket's lifecycle rule may expire. If the other segments exceed the budget (`PAGES_MAX`), an inspection
lists only their next pages, which is a *turn*. A *round* of turns lists them all. The status tells the age of the oldest
turn.
"""

import logging
import math
from collections.abc import Awaitable, Callable
from typing import Final

from conclave.formats.backoff import backoff_seconds
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
from conclave.storage.archive.listing import NUMBER_MAX
from conclave.storage.archive.objects import PAGE_NAMES_MAX
from conclave.storage.archive.segment import Base, Header
from conclave.storage.archive.survey import UNCHECKED, Survey
from conclave.storage.archive.times import Period, Times
from conclave.storage.errors import ObjectStoreError
from conclave.system.backup.archiving.bases import Bases, Failures
from conclave.system.backup.archiving.chain import Chain
from conclave.system.backup.archiving.retention import delete_old, first_retained, inherited_retention
from conclave.system.backup.archiving.sampling import Sampler
from conclave.system.backup.archiving.status import LOST, Status
from conclave.system.backup.schedule import LOOK_SECONDS, RETRY_SECONDS, failure_of

log = logging.getLogger(__name__)

PAGES_MAX: Final = 12
"""The pages that one inspection may list while the cluster is idle; enough for a week with a heartbeat each minute."""
BUSY_PAGES_MAX: Final = 60
"""Each new segment allows one more page, up to this. A request for the status allows all of them until the round ends."""
HEARTBEATS_MAX: Final = 3
"""This many new segments do not make a cluster busy, because an idle one also writes segments, its heartbeats."""
INSPECTION_SECONDS_MIN: Final = 20.0
INSPECTION_SECONDS_MAX: Final = 50.0
SECONDS_PER_PAGE: Final = 5.0
"""A longer listing is repeated less often, so an idle cluster lists less than 0.3 pages a second."""
DAY_NS: Final = 86_400 * NANOSECONDS
OLDER_LOST: Final = "older objects of the archive are lost or damaged; the gaps show which times cannot be restored"
IN_VAIN: Final = (
    "several new base snapshots were lost or failed their verification; check the storage. "
    "The next base snapshot follows within an hour, or when you write the settings again"
)


class Upkeep:
    """The inspections and the retention of one writer.

    Args:
        flush: see `Writer.flush`.
        has_readers: tells whether retention has to wait.

    Attributes:
        is_listed: whether the status describes the whole archive.
        wants_base: whether a regular base is due early, after a loss.
    """

    def __init__(
        self,
        chain: Chain,
        bases: Bases,
        status: Status,
        monotonic_seconds: Callable[[], float],
        flush: Callable[[], Awaitable[None]],
        has_readers: Callable[[], bool],
    ) -> None:
        self._survey = Survey(chain.archive)
        self._sampler = Sampler(status)
        self.is_listed = self.wants_base = False
        self._chain = chain
        self._bases = bases
        self._status = status
        self._now_seconds = monotonic_seconds
        self._flush = flush
        self._has_readers = has_readers
        self._failed_resets = Failures(status.settings, monotonic_seconds)
        self._inspected: Header | None = None  # the head at the last inspection
        self._whole_base: Base | None = None  # the head's base at the last inspection that found its period whole
        self._damaged_base: Base | None = None  # that of the last failed verification
        self._retained_base: Base | None = None  # the newest one at the last retention
        # These three are times of the monotonic clock.
        self._inspection_due_seconds = -math.inf
        self._retention_retry_seconds = -math.inf
        self._history_fault_end_seconds = -math.inf
        self._older_after = 0  # the segment number after which the next turn starts; 0 starts a new round
        self._turns: dict[int, float] = {}  # when each turn began, by the last segment number that it has listed
        self._can_hurry = False  # whether the last turn had fewer pages than a request for the status allows
        self._failed_retentions = 0
        self._lost: list[tuple[int, int]] = []  # the times that the fault `OLDER_LOST` is about
        self._logged_gaps: set[tuple[int, int]] = set()

    async def inspect(self) -> None:
        """Update the status, if that is due; raises `ObjectStoreError`."""
        status = self._status
        if status.head and self._inspected is None and status.head.number > PAGE_NAMES_MAX:
            # An inspection that is not due lists only the newest segments. So the first status need not wait for the
            # long listing that follows.
            await self._inspect(status.head, is_due=False)
        # `is_requested`: a client has read the status during this round. The next turn then need not wait for its time.
        is_hurried = status.is_requested and self._can_hurry
        is_due = self._now_seconds() >= self._inspection_due_seconds or is_hurried
        head = status.head or self._inspected  # An emptied archive has none until its reset is stored.
        if head and (is_due or not self._has_inspected(head.base)):
            await self._inspect(head, is_due=is_due)

    async def retain(self) -> None:
        """Delete old objects, once for each new base."""
        status = self._status
        head = status.head
        if head and self._is_retention_due(head.base):
            known = status.faults.get("retention", "")
            status.faults["retention"] = await failure_of(self._apply_retention(head), "archiving failed", known)

    def note_damage(self, head: Header) -> None:
        """Read the period of a failed verification again, and end it with a reset."""
        self._survey.doubt(head)
        # Each damaged base counts once towards the limit of resets.
        if not self.is_damaged(head.base):
            self._failed_resets.add()
        self._damaged_base = head.base
        self._inspection_due_seconds = -math.inf

    def is_damaged(self, base: Base) -> bool:
        """Tell whether a base waits for a reset."""
        return base in (self._damaged_base, self._status.lost_base)

    def _has_inspected(self, base: Base) -> bool:
        return self._inspected is not None and self._inspected.base == base

    async def _inspect(self, head: Header, *, is_due: bool) -> None:
        """Find out which times the archive can restore, report that, and act on damage or on another writer's segments."""
        status = self._status
        survey = self._survey
        began_seconds = self._now_seconds()
        # The writer goes on storing segments meanwhile. With this copy, `note_survey` finds those and keeps them on offer.
        written = dict(status.written)
        await self._list(head, is_due=is_due)
        periods = await self._find_periods(head, began_seconds)

        is_whole = any(_includes(period, head) for period in periods)
        self._note_base(head.base, is_whole=is_whole)
        self._inspected = head
        self.is_listed = self.is_listed or is_due

        # `ends` has the last segment of each run of linked segments, in the order of their numbers. `demotion.py` uses
        # `highest` to notice that another cluster has taken the archive over.
        status.highest = max(survey.ends, key=lambda end: end.stored_generation, default=None)
        status.lost_base = None if is_whole else head.base
        status.warnings = survey.warnings if self.is_listed else [UNCHECKED]
        status.listed_seconds = min(self._turns.values(), default=None)
        # These are the times that the status has offered so far, so they must be taken before `note_survey`. Periods in
        # cold storage or with an unreadable base are left out, because they are not lost.
        offered = Times(status.readable(survey.restorable(status.whole_periods)))
        # `lost_since_ns` is the start of the lost periods before the first whole one, or 0. It needs a complete listing.
        status.note_survey(periods, survey.lost_since_ns if self.is_listed else 0, written)
        # If the newest period is not whole, or reads are denied, no times are passed, so no older loss is newly reported.
        can_judge_older = is_whole and not survey.denials
        self._report_older_losses(offered if can_judge_older else Times([]))
        self._log_new_gaps()

        if is_due:
            pause_seconds = INSPECTION_SECONDS_MIN + len(survey.listing) // PAGE_NAMES_MAX * SECONDS_PER_PAGE
            self._inspection_due_seconds = began_seconds + min(pause_seconds, INSPECTION_SECONDS_MAX)
        await self._act_on_survey(head)

    async def _find_periods(self, head: Header, began_seconds: float) -> list[Period]:
        """Survey the listed objects, try to read samples of the bases, and report a denial."""
        survey = self._survey
        faults = self._status.faults
        # A sample only notes its failures. If the store cannot be read at all, the survey raises.
        await self._sampler.sample(self._chain.archive.store, began_seconds)
        if head.base.name in self._sampler.denied:
            # The survey skips objects that look unchanged. `doubt` makes it read all of the head's period again.
            survey.doubt(head)
        # The survey need not download this writer's large segments if they are listed with the sizes that were stored.
        survey.recognise(dict(self._chain.written_sizes))
        periods = await survey.find_periods()
        await self._sampler.sample_new(self._chain.archive.store, periods, began_seconds)
        if survey.denials and not faults.get("survey"):
            log.error("archiving failed", extra={"reason": survey.denial})
        faults["survey"] = survey.denial
        return periods

    def _note_base(self, base: Base, *, is_whole: bool) -> None:
        """Remember the current base if its period is whole.

        Otherwise, count a failed reset if the period has never been whole, or if the store denies reads. Known damage does
        not count again. After too many failures, `_start_again` stops asking for resets.
        """
        if is_whole:
            self._whole_base = base
            return
        was_never_whole = base != self._whole_base
        if (was_never_whole or self._survey.denials) and not self.is_damaged(base):
            self._failed_resets.add()

    async def _act_on_survey(self, head: Header) -> None:
        if self.is_damaged(head.base):
            await self._start_again(head)
            return
        # The tip is the last segment that this writer has made. A later one in the archive comes from another writer.
        tip = self._chain.tip
        if tip and self._survey.ends[-1].number > tip.header.number:
            self._chain.forget_end()
            await self._flush()  # The writer then finds out whose segment that is.

    def _report_older_losses(self, offered: Times) -> None:
        """Set the fault "history" if times that the status has offered for a restore are now in a gap.

        This also asks for an early base, which verifies the newest times. The fault ends after the archive's `interval`, or
        when the lost times are no longer in a gap.
        """
        status = self._status
        gaps = self._status.gaps
        if status.settings.is_append_only:
            # The bucket's lifecycle rule expires whole days, late and in any order. So a gap in the oldest two days is no
            # loss, unless it reaches into the newest day.
            expiring_ns = min(status.oldest_ns + 2 * DAY_NS, status.newest_ns - DAY_NS)
            gaps = [(since_ns, until_ns) for since_ns, until_ns in gaps if until_ns > expiring_ns]
        lost = _overlaps(gaps, offered.ranges)
        if lost and not status.faults.get("verification"):  # A failed verification already causes a new base.
            if not status.faults.get("history"):
                self.wants_base = True
            status.faults["history"] = OLDER_LOST
            self._lost += lost
            self._history_fault_end_seconds = self._now_seconds() + status.settings.interval_seconds
        elif not _overlaps(gaps, self._lost) or self._now_seconds() >= self._history_fault_end_seconds:
            status.faults["history"] = ""
            self._lost = []

    def _log_new_gaps(self) -> None:
        gaps = set(self._status.gaps)
        url = self._status.settings.url
        for since_ns, until_ns in sorted(gaps - self._logged_gaps):
            fields = {"url": url, "since": rfc3339(since_ns), "seconds": (until_ns - since_ns) / 1e9}
            log.warning("the archive has a gap", extra=fields)
        self._logged_gaps = gaps

    async def _list(self, head: Header, *, is_due: bool) -> None:
        """List all segments if the budget of pages allows that, and at the first inspection that is due.

        Otherwise, list the newest segments. An inspection that is due spends the rest of the budget on the next turn.
        """
        previous_head = self._inspected or head
        budget_pages = self._budget_pages(head.number - previous_head.number)
        fits_budget = len(self._survey.listing) < budget_pages * PAGE_NAMES_MAX
        if is_due and (not self.is_listed or fits_budget):
            self._can_hurry = False
            await self._take_turn(after=0, pages_max=math.inf)
            return
        first = self._first_of_newest(head, previous_head, budget_pages)
        await self._survey.list_segments(first - 1)
        if is_due:
            self._can_hurry = budget_pages < BUSY_PAGES_MAX
            spent_pages = 1 + (head.number - first) // PAGE_NAMES_MAX
            await self._list_older(budget_pages - spent_pages)

    def _budget_pages(self, new_segments: int) -> int:
        if self._status.is_requested:
            return BUSY_PAGES_MAX
        return min(PAGES_MAX + max(0, new_segments - HEARTBEATS_MAX), BUSY_PAGES_MAX)

    def _first_of_newest(self, head: Header, previous_head: Header, budget_pages: int) -> int:
        """Return where the newest segments start: with the periods of both heads.

        Once the whole archive has been listed, they reach back from the earlier head by half the budget at most.
        """
        first_of_periods = min(head.base.first_segment, previous_head.base.first_segment)
        if not self.is_listed:
            return first_of_periods
        first_in_budget = min(head.number, previous_head.number) - budget_pages // 2 * PAGE_NAMES_MAX
        return max(first_of_periods, first_in_budget)

    async def _list_older(self, pages_left: int) -> None:
        """List the oldest page of a bucket, unless the next turn starts there anyway. Then take that turn."""
        # A directory ("file:") is left out, because there even one page has to read all names.
        if self._older_after and not self._chain.archive.store.url().startswith("file:"):
            await self._survey.list_segments(after=0, pages_max=1)
            pages_left -= 1
        await self._take_turn(self._older_after, pages_left)

    async def _take_turn(self, after: int, pages_max: float) -> None:
        began_seconds = self._now_seconds()
        # `list_segments` returns the number after which to continue, or 0 if it has reached the end.
        self._older_after = await self._survey.list_segments(after, pages_max)
        last = self._older_after or NUMBER_MAX
        # This turn replaces the earlier ones that ended within its numbers.
        self._turns = {end: seconds for end, seconds in self._turns.items() if not after < end <= last}
        self._turns[last] = began_seconds
        has_round_ended = not self._older_after
        if has_round_ended:
            self._status.is_requested = False

    async def _start_again(self, head: Header) -> None:
        """Ask for a reset, unless the last ones were in vain. Meanwhile, segments continue for the secondaries."""
        status = self._status
        chain = self._chain
        ends = self._survey.ends
        status.report_loss()
        if self._failed_resets.are_too_many:
            status.faults["verification"] = IN_VAIN
            return
        # First write a heartbeat, a segment without changes. It keeps the numbers of the lost segments from being used
        # again, so that their objects can return. But if another cluster has claimed the archive with the last segment,
        # no segment of this one may follow that claim.
        ends_with_other_owner = bool(ends) and ends[-1].owner != head.owner
        if not chain.is_broken and not ends_with_other_owner:
            await self._flush()
        if status.faults.get("verification") == IN_VAIN:
            status.faults["verification"] = LOST
        if chain.tip and chain.tip.header.base == head.base:
            chain.is_broken = True  # This makes the writer reset the archive.

    def _is_retention_due(self, base: Base) -> bool:
        is_current = self._has_inspected(base) and not self.is_damaged(base)
        is_wanted = base != self._retained_base and self._now_seconds() >= self._retention_retry_seconds
        return is_current and is_wanted and not self._has_readers()

    async def _apply_retention(self, head: Header) -> None:
        status = self._status
        survey = self._survey
        status.inherited_retention = inherited_retention(survey.ends, status.settings)
        # This cluster's `retain` would delete backups of a previous primary. The archiver stores the inherited value in
        # the archive's settings instead, which starts a new writer.
        if status.inherited_retention:
            _, retain = status.inherited_retention
            log.warning("keeping the previous primary's backups; check retain", extra={"retain": retain})
            return
        # `first` is the number of the first segment to keep: 0 if all periods stay, and None if nothing may be deleted.
        first = first_retained(survey.periods, status.settings, self._bases.verified_name)
        # Nothing is deleted if the archive ends with another base than the head's. Nor if a denied segment below `first`
        # was stored after the kept ones, because it may belong to a newer history.
        if first is not None and survey.ends[-1].base == head.base and not survey.has_younger_denial(first):
            kept = [it for it in survey.restorable(survey.periods) if it.base.segment >= first]
            # The status stops offering the old periods before their objects are deleted. Lost periods before `first` are
            # deleted, too, so they stop counting as a gap.
            status.note_survey(kept, lost_since_ns=0 if first else survey.lost_since_ns, written={})
            try:
                await delete_old(self._chain.archive, survey, first)
            except ObjectStoreError:
                self._failed_retentions += 1
                pause_seconds = backoff_seconds(self._failed_retentions, LOOK_SECONDS, RETRY_SECONDS, jitter=0)
                self._retention_retry_seconds = self._now_seconds() + pause_seconds
                # Some old periods may still be whole, so they are offered again.
                status.note_survey(await survey.find_periods(), lost_since_ns=0, written={})
                raise
        self._retained_base = head.base
        self._failed_retentions = 0


def _includes(period: Period, head: Header) -> bool:
    """Tell whether a period starts with the base of a segment, and ends with that segment or a later one."""
    if period.base != head.base:
        return False
    return period.last == head or period.last.number > head.number


def _overlaps(gaps: list[tuple[int, int]], ranges: list[tuple[int, int]]) -> list[tuple[int, int]]:
    common = ((max(since, first), min(until, last)) for since, until in gaps for first, last in ranges)
    return [(since, until) for since, until in common if since < until]
