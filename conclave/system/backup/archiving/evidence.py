"""Tells a cluster that has gone back in time from one whose archive somebody else has written to. Only the first stops.

An *archive* is the cluster's continuous backup, and its numbered *segments* hold the log's entries.

A cluster that starts from old disks finds segments in its archive that are *ahead*: they have its id, but entries that its
log lacks (`history.py`). It must stop, because those writes may have revoked access. But anybody who can write to the bucket
could forge such a segment. So the loss counts only if one of those segments passes `is_proof` (`Writer._proves_loss`).
"""

import contextlib
from collections.abc import Callable

from conclave.core.state.loss import Lack
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.segment import Header, Segment
from conclave.storage.errors import Corrupt, InColdStorage, ReadDenied
from conclave.storage.state.writeset import WriteSet
from conclave.system.backup.archive_settings import Mark, Pairing
from conclave.system.backup.archiving.ownership import revoked_pairings


async def proven_lack(
    archive: Archive,
    pairings: dict[str, Pairing],
    is_ahead: Callable[[Header], bool],
    is_proof: Callable[[Segment], bool],
    inherited_ns: int,
) -> Lack | None:
    """Return the writes of an archive that this cluster lacks; None if there are none, or if no segment proves the loss.

    The newest segment may be no proof, because the lost writes may have brought keys that this cluster does not have. So each
    segment that is met in the search for the first lost one is judged, too.

    Args:
        pairings: this cluster's secondaries, by id. The lost writes may have revoked some.
        inherited_ns: the time of the last entry on the old disks.
    """
    newest = await newest_header(archive)
    if newest is None or not is_ahead(newest):
        return None
    segment = await archive.require(newest.number)
    low = 1
    previous = None
    # A proof is an authentic segment that this very cluster wrote, and not a second one that runs on a copy of its disk.
    is_proven = is_proof(segment)
    newest_checksum = segment.checksum
    # A binary search: `segment` is the earliest one known to be ahead, and `previous` is the one before `low`.
    # A segment that is missing or unreadable counts as not ahead.
    while low < segment.header.number:
        middle = (low + segment.header.number) // 2
        found = None
        with contextlib.suppress(Corrupt, InColdStorage, ReadDenied):
            found = await archive.segment(middle)
        if found and is_ahead(found.header):
            segment = found
            is_proven = is_proven or is_proof(found)
        else:
            low = middle + 1
            previous = found
    if not is_proven:
        return None
    revoked = await revoked_pairings(archive, pairings) if pairings else ()
    # The history is *shared* if the archive has the last entry of the old disks. Only then can a restore count as continuing
    # this cluster's state. That entry would be in the first segment that is ahead, or in the one before.
    is_shared = any(it and is_proof(it) and _has_entry(it, inherited_ns) for it in (previous, segment))
    return Lack(
        time_ns=newest.last.time_ns,
        date_ns=newest.until_ns,
        revoked=tuple(sorted(revoked)),
        first_segment=segment.header.number,
        last_segment=newest.number,
        checksum=newest_checksum,
        shared_ns=inherited_ns if is_shared else 0,
    )


def _has_entry(segment: Segment, time_ns: int) -> bool:
    with contextlib.suppress(Corrupt):
        times = (WriteSet.decode(it.data).time_ns for it in segment.entries)
        return segment.header.last.time_ns == time_ns or time_ns in times
    return False


async def reaches(archive: Archive, mark: Mark) -> bool:
    """Tell whether an archive has the *marked* segment, which the cluster remembers writing, or one that is as late.

    Another archive has segments with the same numbers, so the checksum must match, too.
    """
    if mark.number:  # Otherwise only its date is known.
        marked = await archive.store.read(archive.segment_name(mark.number)) or b""
        if marked.endswith(mark.checksum):
            return True
    try:
        newest = await newest_header(archive)
    except Corrupt:  # The writer reports a damaged last segment.
        return True
    return newest is not None and newest.until_ns >= mark.until_ns


async def newest_header(archive: Archive) -> Header | None:
    """Return the header of an archive's last segment; None if it has none."""
    head = await archive.head()
    if head is None:
        return None
    # That is the head, the segment with the highest number, unless an emptied archive has begun again at 1, and its old
    # objects were then copied back.
    return await archive.newest(head.header)
