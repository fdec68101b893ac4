"""Deletes the old objects of an archive, unless it is append-only.

An archive has *bases*, which are snapshots, and numbered *segments* with the log entries that follow. It gets a base once per
`interval`, and keeps the newest `retain`. `first_retained` decides where the kept part begins, and `delete_old` deletes the
rest. The terms are those of `writer.py` and `storage/archive/survey.py`.

A *period* is a base with the segments that name it. It is *whole* if none of its objects is missing. Only whole periods
count, up to the newest verified base.

Bases can be closer together than `interval`, as after `interval` was raised. Then more than `retain` bases stay, so that they
span the time that the settings promise.

The *owner* is the cluster that writes the archive. Another one takes over with a segment called a *claim*. A promotion can
lose the write in which the previous owner raised its retention. So each segment's header announces its owner's retention, and
a new owner *inherits* it: it keeps at least as much.
"""

from typing import Final

from conclave.formats.durations import NANOSECONDS
from conclave.formats.retention import RETAIN_MAX, kept_seconds, retains_by_time
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.segment import Base, Header
from conclave.storage.archive.survey import Survey, base_number
from conclave.storage.archive.times import Period
from conclave.storage.errors import ObjectStoreError
from conclave.system.backup.archive_settings import ArchiveSettings

ADVICE: Final = (
    "old backups are not deleted; if a policy or Object Lock forbids that, "
    "write append_only=true, and let the bucket's lifecycle expire them"
)


def inherited_retention(ends: list[Header], settings: ArchiveSettings) -> tuple[int, int] | None:
    """Return an `interval` and a `retain` that keep as much as the previous owner did; None if the settings need no change.

    `ends` has the last segment of each period, whole or not.
    """
    earlier = [end for end in ends if _has_earlier_retention(end, settings)]
    if not earlier:
        return None
    newest = max(earlier, key=lambda it: (it.generation, it.until_ns, it.number))
    raised = _with_inherited(settings, newest)
    if raised == settings:
        return None
    return raised.interval_seconds, raised.retain


def _has_earlier_retention(header: Header, settings: ArchiveSettings) -> bool:
    """Tell whether a segment is of an earlier owner, or is a claim that still continues that owner's period."""
    # The generation rises with each change of the owner. A claim without a base of its own has the new generation, but
    # repeats the retention of the earlier owner.
    return header.generation < settings.generation or (header.is_claim and not header.is_reset)


def announced_retention(settings: ArchiveSettings, last: Header | None) -> tuple[int, int]:
    """Return `Header.retention` for the next segment. An inherited one counts before it is stored."""
    if last:
        settings = _with_inherited(settings, last)
    retain = RETAIN_MAX if settings.is_append_only else settings.retain
    return settings.interval_seconds, retain


def _with_inherited(settings: ArchiveSettings, last: Header) -> ArchiveSettings:
    """Return the settings, raised to the retention that a segment announces if they inherit it."""
    # A segment of release 0.3.0 names no retention, so everything is kept.
    retention = last.retention or (settings.interval_seconds, RETAIN_MAX)
    return settings.keeping(*retention) if settings.inherits_retention else settings


def first_retained(periods: list[Period], settings: ArchiveSettings, verified_name: str) -> int | None:
    """Return the first segment that names a retained base; 0 if all are retained, and None if nothing may be deleted.

    Args:
        periods: the whole ones, in the order of their segments.
        verified_name: of the last base that the writer has read back.
    """

    # A base *starts retention* if older bases may be deleted because of it. A *reset* is a base that does not follow from the
    # earlier segments, as after a restore. The old history is then needed most, so a reset deletes nothing. But an archive
    # with a `sync_interval` of 0 stores no log entries. Each of its bases is a reset, so it needs another rule:
    #
    #   base        sync_interval    starts retention                                counts towards `retain`
    #   no reset    any              yes                                             yes
    #   reset       above 0          no                                              no
    #   reset       0                once it is read back, unless it is a claim's    yes
    #
    # The bases after the newest one that starts retention never count.
    def starts_retention(base: Base) -> bool:
        if base.is_reset and not settings.sync_interval_seconds:
            return base.name == verified_name and base.segment not in periods[-1].last.claims
        return not base.is_reset

    bases = [period.base for period in periods]
    while bases and not starts_retention(bases[-1]):  # Count back from the newest base that may start retention.
        bases.pop()
    if settings.is_append_only or not bases or periods[-1].last.owner != settings.owner:
        return None
    counted = bases
    if settings.sync_interval_seconds:
        counted = [base for base in bases if not base.is_reset]
    if len(counted) < settings.retain:
        return 0
    first = _oldest_kept(counted, settings)
    if not first:
        return 0
    # After the archive has lost objects, segment numbers are used again, and the old objects may return. So a period with
    # lower numbers can be younger, and must stay, too.
    # A period that is dated after the last one does not count as younger, because it would stop the retention.
    kept_since_ns = min(it.base.since_ns for it in periods if it.base.segment >= first)
    present_ns = periods[-1].last.until_ns
    younger = [it.base.segment for it in periods if kept_since_ns < it.last.until_ns <= present_ns]
    return min([first, *younger])


def _oldest_kept(counted: list[Base], settings: ArchiveSettings) -> int:
    """Return the first segment that names the oldest base to keep; 0 to keep all."""
    # For example, a daily interval with retain=8 promises seven days. If the bases were hourly until today, the newest eight
    # span only seven hours. The result is then the newest base that is at least seven days older than the last one.
    oldest = counted[-settings.retain]
    since_ns = counted[-1].since_ns - kept_seconds(settings.interval_seconds, settings.retain) * NANOSECONDS
    # Uploads vary in length, so a shortfall of up to half an interval is tolerated.
    is_too_young = oldest.since_ns - since_ns > settings.interval_seconds * NANOSECONDS / 2
    if is_too_young and retains_by_time(settings.sync_interval_seconds, settings.local_max_space):
        return max((base.segment for base in counted[: -settings.retain] if base.since_ns <= since_ns), default=0)
    return oldest.segment


async def delete_old(archive: Archive, survey: Survey, first: int) -> None:
    """Delete what lies before a result of `first_retained`; raises `ObjectStoreError`.

    A later period that is not whole stays: its objects may return, and its base is still a snapshot.
    """
    # `survey.ends` has the last segment of each period, whole or not. So `kept[-1]` is the archive's newest segment.
    kept = [end for end in survey.ends if end.base.segment >= first]
    bases = await archive.bases()
    # If the newest base has vanished since the survey, the surveyed numbers may belong to a new history by now.
    if kept[-1].base.name not in bases:
        return
    # Segments continue while a base is uploaded. So its replay can begin (`first_segment`) before a segment names it.
    # For example, a base with `first_segment` 40 and `segment` 43 needs the segments from 40 on, although `first` is 43.
    # If `first` is 0, no segment is deleted, and the only bases to delete are those of interrupted uploads.
    first_needed = min(end.base.first_segment for end in kept) if first else 0
    first_needed = min([first_needed, *_young_cold_numbers(survey, kept)])
    # For the same reason, the number in a base's name can lie in the period before its own. So a base within a period is
    # known to be unused only if that period is *closed*: the survey has found its successor, or it is the newest.
    starts = {end.base.segment for end in survey.ends}
    closed = [it for it in survey.periods if it.last.number + 1 in starts or it.last == kept[-1]]

    def is_unneeded(number: int) -> bool:
        if number < first_needed:
            return True
        if number > kept[-1].base.first_segment:  # The upload of a newer base may be in progress.
            return False
        # Interrupted uploads leave bases within a period that does not name them.
        return any(it.base.first_segment <= number <= it.last.number for it in closed)

    unnamed = bases.keys() - {end.base.name for end in kept}
    try:
        await archive.store.delete(sorted(name for name in unnamed if is_unneeded(base_number(name))))
        # The segments that are claims stay, however old they are.
        await archive.delete_segments(before=first_needed, keep=kept[-1].claims)
    except ObjectStoreError as error:
        if "append_only" in str(error):  # The store has recognised a denial.
            raise
        raise ObjectStoreError(f"{error}; {ADVICE}") from error
    survey.listing.replace(0, first_needed - 1, {})  # The survey forgets the deleted segments.


def _young_cold_numbers(survey: Survey, kept: list[Header]) -> list[int]:
    """Return the numbers of the cold bases that have no known period, and were stored after the oldest kept period began.

    After a loss, such a base can be younger than bases with higher numbers.
    """
    # A *cold* object is in a storage class that cannot be read at once.
    kept_since_ns = min(end.base.since_ns for end in kept)
    younger = {name for name, stamp in survey.cold_bases.items() if stamp.stored_ns > kept_since_ns}
    known = {period.base.name for period in survey.periods}
    return [base_number(name) for name in younger - known]
