"""The status of an archive on the active node. Source of the `snapshot` fields: Vault's API page "snapshot-auto"."""

from typing import Any

from msgspec import Struct

from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
from conclave.storage.archive.segment import Base, Header
from conclave.system.backup.archive_settings import ArchiveSettings


class Status(Struct):
    """What a writer knows of its archive. Times are of the wall clock; 0: never.

    Attributes:
        pause: why nothing is written; empty while the writer runs.
        faults: the present failure of each kind of work; empty if it succeeds.
        head: the last stored segment.
        bases: the retained ones, oldest first.
        last_save_ns: the start and the end of this writer's last upload of a base.
    """

    settings: ArchiveSettings
    pause: str = ""
    faults: dict[str, str] = {}
    consecutive_errors: int = 0
    head: Header | None = None
    bases: list[Base] = []
    saving_since_ns: int = 0
    last_save_ns: tuple[int, int] | None = None
    verified_ns: int = 0

    @property
    def fault(self) -> str:
        return next(filter(None, self.faults.values()), "")

    @property
    def state(self) -> str:
        return "paused" if self.pause else "failing" if self.fault else "running"

    @property
    def oldest_ns(self) -> int:
        return min((base.since_ns for base in self._all_bases()), default=0)

    @property
    def newest_ns(self) -> int:
        return self.head.until_ns if self.head else 0

    @property
    def last_verified_ns(self) -> int:
        return self.verified_ns or max((base.since_ns for base in self.bases if not base.is_reset), default=0)

    @property
    def gaps(self) -> list[tuple[int, int]]:
        """The times between the oldest and the newest that cannot be restored. Without segments, none is promised."""
        later = self._all_bases()[1:] if self.settings.sync_interval_seconds else []
        return [(base.gap_since_ns, base.since_ns) for base in later if base.gap_since_ns]

    def _all_bases(self) -> list[Base]:
        return [*self.bases, self.head.base] if self.head and self.head.base not in self.bases else self.bases

    def document(self) -> dict[str, Any]:
        """Return it as the API shows it."""
        head, settings = self.head, self.settings
        base_ns = head.base.since_ns if head else 0
        start_ns, end_ns = self.last_save_ns or (base_ns, base_ns)
        url = f"{settings.url}/{head.base.name}" if head else ""
        next_ns = base_ns + settings.interval_seconds * NANOSECONDS if head and not self.pause else 0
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
        }


def _time(date_ns: int) -> str | None:
    return rfc3339(date_ns) if date_ns else None
