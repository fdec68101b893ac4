"""Finds out whether this cluster may write to an archive. It reads the archive, and `claims.py` decides.

An *archive* is a bucket or directory with backups: snapshots, called *bases*, and numbered *segments* with log entries. The
*head* is the segment with the highest number. Only one cluster, the *owner*, appends segments, and it does so even while it
is idle, as a *heartbeat*. Another cluster *takes over* by writing a *claim*, a segment that names it as the owner.

A DR primary feeds its secondaries through the archive. So taking over from a primary that still works needs `force`.
"""

import asyncio
import contextlib
from typing import Final

from conclave.core.node.vault import Vault
from conclave.sdk.errors import InvalidRequest
from conclave.storage.archive.bundle import download
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.keyrings import has_keyring
from conclave.storage.archive.segment import Header
from conclave.storage.errors import Corrupt
from conclave.system.backup.archive_settings import ArchiveSettings, Pairing
from conclave.system.backup.archiving.claims import Claim

HEARTBEAT_SECONDS: Final = 60.0
"""The time between the segments of an idle cluster."""
PRIMARY_HEARTBEAT_SECONDS: Final = 20.0
"""The same for a DR primary. A take-over waits for one, within the time limit of a request."""
LATE_SECONDS_MAX: Final = 5.0
"""How much later a heartbeat may arrive."""
CLOCK_ERROR_SECONDS_MAX: Final = 300.0
"""How far the clocks of two clusters may differ. If a segment is overdue by more than this, its writer has stopped."""
RECENT_SEGMENTS: Final = 16
"""How many recent segments are searched for keyrings. In release 0.3.0, only those show that the owner is a primary."""

WORKING_PRIMARY: Final = (
    "a DR primary seems to be writing to this archive. A take-over demotes it or ends its backups, and stops its "
    "secondaries or replaces their data. If you want that, stop the primary first, or add -force (force=true)"
)


async def owned(
    vault: Vault, archive: Archive, settings: ArchiveSettings, *, takes_over: bool, is_forced: bool
) -> ArchiveSettings | None:
    """Return changed settings with this cluster as the owner; None if it may only read the archive.

    Raises:
        InvalidRequest: it must not use this place, or must not take it over.
    """
    segment = await archive.head()
    head = segment.header if segment else None
    claim = Claim(
        settings=settings,
        cluster_id=vault.membership.cluster_id,
        head=head,
        # Whether the settings had this bucket or directory before.
        is_known=archive.store.url() == settings.url,
        is_paused=vault.jobs.is_paused,
        is_secondary=vault.role.is_secondary,
        takes_over=takes_over,
    )
    if not claim.may_write():
        return None
    # `newest` is the last segment of the newest history. It differs from `head` only if an emptied archive has begun again
    # at 1, and its old objects were then copied back. Only a take-over searches for it.
    newest = await archive.newest(head) if head and takes_over else head
    if newest:
        # `displaces`: the take-over would stop the writer of that segment.
        needs_consent = claim.displaces(newest) and not is_forced
        if needs_consent and await _has_working_primary(vault, archive, settings, newest):
            raise InvalidRequest(WORKING_PRIMARY)
    return claim.granted(newest)


async def revoked_pairings(archive: Archive, pairings: dict[str, Pairing]) -> set[str]:
    """Return the ids of the pairings with secondaries that the archive shows as revoked.

    A cluster whose state lacks some of its archived writes may have lost the revocation of a secondary. But a primary's
    segments have a keyring for each secondary that is still paired (`storage/archive/keyrings.py`). So a pairing without one
    in the newest keyrings was revoked. If no keyrings are found, or the archive is corrupt, all pairings count as revoked.
    """
    with contextlib.suppress(Corrupt):
        if head := await archive.head():
            newest = await archive.newest(head.header)
            # Backwards, down to the first segment that names the newest base. Keyrings of None mean that they are unchanged.
            numbers = range(newest.number, newest.base.segment - 1, -1)
            async with contextlib.aclosing(download(archive, numbers)) as segments:
                async for segment in segments:
                    if segment.header.keyrings is not None:
                        return {name for name, it in pairings.items() if not has_keyring(segment.header, it.secret)}
    return set(pairings)


async def _has_working_primary(vault: Vault, archive: Archive, settings: ArchiveSettings, head: Header) -> bool:
    """Tell whether a DR primary still writes to the archive.

    It waits for the primary's next segment. If that would take too long for a request, it judges by the age of the last one.
    Here, `head` is the result of `Archive.newest`, which need not have the highest number.
    """
    # Segments of release 0.3.0 have no `stored_generation`, and get the longer heartbeat.
    heartbeat_seconds = PRIMARY_HEARTBEAT_SECONDS if head.stored_generation else HEARTBEAT_SECONDS
    due_seconds = max(heartbeat_seconds, settings.sync_interval_seconds) + LATE_SECONDS_MAX
    age_seconds = (vault.store.wall_ns() - head.until_ns) / 1e9
    # The last segment is a claim without a base of its own: a promoted cluster is still uploading its first base.
    if head.is_claim and not head.is_reset:
        return True
    if age_seconds > due_seconds + CLOCK_ERROR_SECONDS_MAX or not await _is_of_a_primary(archive, head):
        return False
    # With the longer heartbeat, or a sync interval above a primary's heartbeat, the wait would be too long for a request.
    if due_seconds > PRIMARY_HEARTBEAT_SECONDS + LATE_SECONDS_MAX:
        return age_seconds < due_seconds
    # Higher numbers can exist already, such as old objects that were copied back. So only a change of them shows a writer.
    later = await archive.numbers(after=head.number)
    for _ in range(round(due_seconds)):
        await asyncio.sleep(1)
        if await archive.numbers(after=head.number) != later:
            return True
    return False


async def _is_of_a_primary(archive: Archive, head: Header) -> bool:
    if head.stored_generation:
        return head.is_primary
    # A segment of release 0.3.0 has no `is_primary`, but only a primary has keyrings for secondaries. None means that the
    # previous ones still apply. So this searches the newest segments, and then the first one that names the newest base.
    recent_numbers = range(head.number, head.base.segment, -1)[:RECENT_SEGMENTS]
    for number in (*recent_numbers, head.base.segment):
        segment = await archive.segment(number)
        if segment and segment.header.keyrings is not None:
            return bool(segment.header.keyrings)
    return False
