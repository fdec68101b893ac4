"""The status of an archive on the active node. Source of the `snapshot` fields: Vault's API page "snapshot-auto".

An *archive* is a continuous backup. Its *writer* (`writer.py`) stores *bases*, which are full snapshots, and *segments*,
which are batches of the writes in between. A *reset* is a base that does not follow from the earlier segments, as after a
loss. The other bases are *regular*.

A *period* is a base with the segments that name it, and restores one range of times. A *survey* finds the periods
from a listing of the archive (`upkeep.py`). Between two surveys, the writer adds the segments that it stores. The status
*offers* the times of these periods as restorable, unless their base is unreadable or the writer is paused. Times that were
promised, but cannot be restored, are a *gap*.

Several parts of a writer report into one `Status`. Each has its own key in `faults`, so that none ends another's fault:

    segments, bases, upkeep   the last step of that task has failed (`writer.py`)
    verification              the newest period is lost or damaged, so a new base is needed
    history                   older times that were offered have become a gap (`upkeep.py`)
    survey, sampling          the store denies reading some objects (`upkeep.py`, `sampling.py`)
    reading                   a base could not be read back (`bases.py`)
    retention                 old objects could not be deleted (`upkeep.py`)
"""

import logging
from typing import Any, Final

from msgspec import Struct

from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
from conclave.storage.archive.segment import Base, Header
from conclave.storage.archive.times import Period, Times
from conclave.system.backup.archive_settings import ArchiveSettings, Mark

log = logging.getLogger(__name__)

LOST: Final = (
    "objects of the archive are lost, so it starts again with a new base snapshot; earlier times may be gone. "
    "Check the storage, and that every node has mounted it. Then run `conclave backup enable` again to end this fault"
)
KNOWN_SECONDS_MAX: Final = 60.0
"""A status with an older listing says so."""
OUTDATED: Final = (
    "some objects were last listed {:.0f} seconds ago, so a gap may be missing; read the status again later"
)


class Status(Struct):
    """What a writer knows of its archive. Times are of the wall clock; 0: never.

    Attributes:
        pause: why nothing is written; empty while the writer runs.
        faults: the present failure of each kind of work; empty if it succeeds.
        consecutive_errors: the failed steps since the writer last had no fault.
        head: the last stored segment.
        mark: names a stored segment in the settings, so that an emptied archive is noticed; None while it may be empty.
        highest: a segment of the highest generation at the last survey. After a loss, it can lie before `head`.
        periods: the restorable ones at the last survey; None before the first.
        written: the periods that have grown since then, by the names of their bases.
        unreadable: the errors of the bases that cannot be read, by their names.
        lost_base: the newest base at that survey, if its period was not whole.
        lost_since_ns: the start of the lost periods that precede the oldest restorable one; 0 if there are none.
        saving_since_ns: the start of the running upload of a base; 0 if there is none.
        last_save_ns: the start and the end of this writer's last upload of a base.
        verified_ns: when this writer last verified a base.
        warnings: of the last survey.
        listed_seconds: each object was listed at this monotonic time, or later; None before the first full listing.
        is_requested: whether a client has read the status during this round of listings, which speeds that up.
        inherited_retention: an interval in seconds and a number of bases that keep as much as the archive's previous owner
            did; None if the settings do that already (`retention.py`).
    """

    settings: ArchiveSettings
    pause: str = ""
    faults: dict[str, str] = {}
    consecutive_errors: int = 0
    head: Header | None = None
    mark: Mark | None = None
    highest: Header | None = None
    periods: list[Period] | None = None
    written: dict[str, Period] = {}
    unreadable: dict[str, str] = {}
    lost_base: Base | None = None
    lost_since_ns: int = 0
    saving_since_ns: int = 0
    last_save_ns: tuple[int, int] | None = None
    verified_ns: int = 0
    warnings: list[str] = []
    listed_seconds: float | None = None
    is_requested: bool = False
    inherited_retention: tuple[int, int] | None = None

    @property
    def fault(self) -> str:
        return next(filter(None, self.faults.values()), "")

    @property
    def state(self) -> str:
        if self.pause:
            return "paused"
        return "failing" if self.fault else "running"

    def note_written(self, header: Header) -> None:
        """Offer the times up to a stored segment, until the next survey."""
        # The writer can still add segments to a period that has lost objects, but they do not make it restorable.
        if header.base != self.lost_base:
            self.written[header.base.name] = Period(header.base, header)

    def note_survey(self, periods: list[Period], lost_since_ns: int, written: dict[str, Period]) -> None:
        """Offer the results of a survey.

        Args:
            written: a copy of `self.written` from the survey's start. The survey replaces these periods, but segments that
                were stored while it ran stay on offer.
        """
        # `lost_since_ns` is settled first, because `first_promised_ns` must still see the periods from before this survey.
        if not periods:
            # All is lost. Remember the first promised time, which the next reset stores as the start of its gap.
            lost_since_ns = self.first_promised_ns or lost_since_ns
        elif self.settings.is_append_only:
            # The bucket's lifecycle rule deletes old objects, and a base before its segments. Those are no sign of a loss.
            lost_since_ns = 0
        self.periods = periods
        self.lost_since_ns = lost_since_ns
        grown_meanwhile = {name: it for name, it in self.written.items() if it != written.get(name)}
        self.written = {name: it for name, it in grown_meanwhile.items() if it.base != self.lost_base}

    def report_loss(self) -> None:
        """Fail until the settings are written again. The next regular base can end the fault, too."""
        # The archiver stores this fault in the settings, as `reports_loss`, so that the next leader reports it, too.
        if not self.faults.get("verification"):
            log.error("archiving failed", extra={"reason": LOST})
            self.faults["verification"] = LOST

    @property
    def oldest_ns(self) -> int:
        return min((it.base.since_ns for it in self._offered()), default=0)

    @property
    def newest_ns(self) -> int:
        """The end of the last period. An earlier one can have later dates, if the clock was set back."""
        offered = self._offered()
        return offered[-1].last.until_ns if offered else 0

    @property
    def first_promised_ns(self) -> int:
        """The oldest restorable time, or the start of a gap before it; 0 if there is neither."""
        offered = self._offered()
        # A time is *promised* if it is offered, or should be but was lost. Two values can show a loss before the oldest
        # period: `lost_since_ns` from the survey, and the start of the gap that a reset has stored with its base.
        gap_since_ns = offered[0].base.gap_since_ns if offered else 0
        times_ns = (self.oldest_ns, self.lost_since_ns, gap_since_ns)
        return min((each for each in times_ns if each), default=0)

    @property
    def last_verified_ns(self) -> int:
        # A regular base is verified before a segment names it. So its date counts until this writer has verified a base.
        regular = (it.base.since_ns for it in self._offered() if not it.base.is_reset)
        return self.verified_ns or max(regular, default=0)

    @property
    def gaps(self) -> list[tuple[int, int]]:
        """The ranges before the newest time that cannot be restored, each as its start and its end.

        An archive without a sync interval promises only the times of its bases, so it has no gaps.
        """
        if not self.settings.sync_interval_seconds:
            return []
        times = Times(self._offered())
        first_ns = self.first_promised_ns
        leading = [(first_ns, times.oldest_ns)] if first_ns < times.oldest_ns else []
        return leading + times.gaps

    @property
    def whole_periods(self) -> list[Period]:
        """The periods whose objects exist, readable or not."""
        return [] if self.periods is None else [*self.periods, *self.written.values()]

    def readable(self, periods: list[Period]) -> list[Period]:
        return [it for it in periods if it.base.name not in self.unreadable]

    def _offered(self) -> list[Period]:
        """A paused writer no longer looks at the objects, so it promises nothing."""
        return [] if self.pause else self.readable(self.whole_periods)

    def _warnings(self, now_seconds: float) -> list[str]:
        age_seconds = 0 if self.listed_seconds is None else now_seconds - self.listed_seconds
        outdated = [OUTDATED.format(age_seconds)] if age_seconds > KNOWN_SECONDS_MAX else []
        return [] if self.pause else self.warnings + outdated

    def document(self, now_seconds: float) -> dict[str, Any]:
        """Return it as the API shows it at a monotonic time."""
        head = self.head
        settings = self.settings
        base_ns = head.base.since_ns if head else 0
        start_ns, end_ns = self.last_save_ns or (base_ns, base_ns)
        url = f"{settings.url}/{head.base.name}" if head else ""
        next_ns = 0
        if head and not self.pause:
            next_ns = base_ns + settings.interval_seconds * NANOSECONDS
        return {
            "archived_index": head.last.index if head else 0,
            "consecutive_errors": self.consecutive_errors,
            "gaps": [{"from": _time(since_ns), "until": _time(until_ns)} for since_ns, until_ns in self.gaps],
            "last_snapshot_end": _time(end_ns),
            "last_snapshot_error": self.fault,
            "last_snapshot_start": _time(start_ns),
            "last_snapshot_url": url,
            "last_verified_time": _time(self.last_verified_ns),
            "newest_time": _time(self.newest_ns),
            "next_snapshot_start": _time(next_ns),
            "oldest_time": _time(self.oldest_ns),
            "reason": self.pause or self.fault,
            "snapshot_start": _time(self.saving_since_ns or start_ns),
            "snapshot_url": url,
            "state": self.state,
            "url": settings.url,
            "warnings": self._warnings(now_seconds),
        }


def _time(date_ns: int) -> str | None:
    return rfc3339(date_ns) if date_ns else None
