"""Deletes the old objects of an archive, unless it is append-only.

Only whole periods count, up to the newest verified base. The base of a reset neither starts retention nor counts for it:
after a restore, the old history is needed most. In an archive without segments it is enough to read a base back, unless it
is a claim's.
"""

from typing import Final

from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.segment import Base, Header
from conclave.storage.archive.survey import base_number
from conclave.storage.archive.times import Period
from conclave.storage.errors import ObjectStoreError
from conclave.system.backup.archive_settings import ArchiveSettings

ADVICE: Final = (
    "old backups are not deleted; if a policy or Object Lock forbids that, "
    "write append_only=true, and let the bucket's lifecycle expire them"
)


def first_retained(periods: list[Period], settings: ArchiveSettings, verified_name: str) -> int | None:
    """Return the first segment that names a retained base; 0 if all are retained, and None if nothing may be deleted."""

    def starts_retention(base: Base) -> bool:
        if base.is_reset and not settings.sync_interval_seconds:
            return base.name == verified_name and base.segment not in periods[-1].last.claims
        return not base.is_reset

    bases = [period.base for period in periods]
    while bases and not starts_retention(bases[-1]):
        bases.pop()
    if settings.is_append_only or not bases or periods[-1].last.owner != settings.owner:
        return None
    counted = [base for base in bases if not (base.is_reset and settings.sync_interval_seconds)]
    return counted[-settings.retain].segment if len(counted) >= settings.retain else 0


async def delete_others(archive: Archive, kept: list[Header]) -> None:
    """Delete what the chains with these ends do not need, up to the last one's base; raises `ObjectStoreError`."""
    named, first = {end.base.name for end in kept}, min(end.base.first_segment for end in kept)
    bases = await archive.bases()
    if kept[-1].base.name not in bases:  # The same numbers may belong to a new history by now.
        return
    # Interrupted uploads leave bases that no segment names. A newer one may be in progress.
    older = {name for name in bases if base_number(name) <= kept[-1].base.first_segment}
    try:
        await archive.store.delete(sorted(older - named))
        await archive.delete_segments(before=first, keep=kept[-1].claims)
    except ObjectStoreError as error:
        if "append_only" in str(error):  # The store has recognised a denial.
            raise
        raise ObjectStoreError(f"{error}; {ADVICE}") from error
