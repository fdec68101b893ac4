"""Finds the writes that a cluster has and its new primary lacks, and saves them before a reload discards them.

For example, primary A fails before it has archived its last writes, and secondary B is promoted. When A becomes B's
secondary, it reloads its state from the archive, and so loses those writes. `activation.py` first asks `has_replayed`
whether B has had A's whole state. If that is not certain, `save_diverged` counts the differences, and saves A's state as a
snapshot.

An archive consists of *bases*, which are snapshots, and numbered *segments* with the writes after them
(`storage/archive/segment.py`). Its *owner* is the one cluster that writes to it. A *claim* is the segment with which a
cluster becomes the owner, and the *generation* rises with each claim.

The cluster's state is compared with the archive's state at the new primary's claim. After a forced or a second promotion, or
once retention has deleted that state, the differences also include later writes of the other clusters.
"""

import contextlib
import logging
import os
from typing import Final

from msgspec import Struct

from conclave.core.node.vault import Vault
from conclave.core.state.local_records import read_fixed, replication_key
from conclave.core.state.view import StateView
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Response
from conclave.sdk.errors import Unavailable
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.segment import Header, Segment
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.errors import Corrupt, StorageError
from conclave.system.backup.archiving.history import lacks
from conclave.system.backup.opening import StateCopy, copy_of
from conclave.system.backup.setbacks.survey import find_setbacks
from conclave.system.backup.snapshots import Snapshots
from conclave.system.replication.loading import fetched
from conclave.system.replication.records import Progress

log = logging.getLogger(__name__)

DISCARDED_KEY: Final = replication_key("discarded")
NOT_COUNTED: Final = "the active node cannot compare its state with the archive; nothing has changed"
DISCARDED: Final = (
    "This cluster had writes that the new primary lacks. They are discarded (changed records: {count}). "
    "The snapshot {url} has them, and stays until you delete it."
)
INEXACT: Final = "The archive lacks the state at the promotion, so this report can include writes of the new primary."


class Discarded(Struct, frozen=True, array_like=True):
    """The record `DISCARDED_KEY`, kept because a response can be lost. New fields go last, with defaults."""

    count: int = 0  # of changed records
    url: str = ""
    time: str | None = None
    warnings: list[str] = []

    def response(self) -> Response:
        return Response(
            {"discarded_writes": self.count, "snapshot": self.url, "time": self.time}, warnings=self.warnings
        )


def last_discarded(view: StateView) -> Discarded:
    return read_fixed(view, DISCARDED_KEY, Discarded) or Discarded()


async def has_replayed(archive: Archive, head: Segment, progress: Progress, followed: str) -> bool:
    """Tell whether the archive proves that its owner has had this cluster's state. If in doubt, return False.

    Args:
        head: the archive's last segment.
        progress: this cluster's position in the archive. The archive may no longer have the segment at that position.
        followed: the cluster that owned the archive at that position.
    """
    try:
        later_numbers = [number for number in head.header.claims if number > progress.claim]
        later_claims = [(await archive.require(number)).header for number in later_numbers]
        # Without a checksum, as just after a demotion, the position cannot be compared with the archive.
        if not progress.checksum or not all(map(_follows_a_replay, later_claims)):
            return False
        # The generation must have risen by one for each later claim. Otherwise the archive has lost claims. A position's
        # generation is 0 if it is unknown.
        if progress.generation and head.header.generation != progress.generation + len(later_claims):
            return False
        base_segment = await archive.require(head.header.base.segment)  # the first one that names the newest base
        # Any of three proofs is enough:
        #
        # 1. The first later claim directly follows the position: its `previous` is the checksum of that segment.
        # 2. There is no later claim. The same primary still owns the archive, and its newest base lacks no write up to the
        #    position.
        # 3. The archive has the very segment that this cluster has applied last. This comes last, because retention may have
        #    deleted that segment.
        if later_claims:
            is_proven = later_claims[0].previous == progress.checksum
        else:
            is_proven = head.header.owner == followed and not lacks(base_segment.header, progress.time_ns)
        if is_proven:
            return True
        return (await archive.require(progress.number)).checksum == progress.checksum
    except Corrupt:  # A segment is missing or damaged.
        return False


def _follows_a_replay(claim: Header) -> bool:
    """Tell whether a claim's owner had replayed all segments before it: it neither brought its own base, nor was forced."""
    return not (claim.is_reset or claim.is_forced)


async def save_diverged(
    vault: Vault, snapshots: Snapshots, archive: Archive, head: Segment, keyring: Keyring, *, is_same_primary: bool
) -> Discarded:
    """If this cluster's state differs from the one that the primary has taken over, store it beside the archive's bases.

    With `is_same_primary`, the archive's owner has not changed since this cluster followed it. The state is then compared
    with the archive's newest one, at `head`.
    """

    async def copy_at(segment: Segment) -> StateCopy:
        async with fetched(vault, snapshots.spool_directory, archive, segment, keyring) as replay:
            return await copy_of(vault, replay, keyring.for_backups(), snapshots.spool_directory)

    try:
        claim = await archive.require(head.header.claims[-1])
        # A forced claim does not have its owner's state. The owner's next segment has it, in a new base.
        taken_over = await archive.require(claim.header.number + 1) if claim.header.is_forced else claim
        copy = await copy_at(head if is_same_primary else taken_over)
        # The comparison is exact only if the copy certainly has no writes of the new primary.
        is_exact = _follows_a_replay(claim.header) and not is_same_primary
    except StorageError:  # The state at the claim cannot be read, for example because retention has deleted it.
        copy = await copy_at(head)
        is_exact = False
    try:
        # The *setbacks* are the records that would change if the copy replaced this cluster's state.
        setbacks = await find_setbacks(vault, copy, is_failback=True)
    finally:
        vault.store.in_thread_later(copy.scratch.close)
        copy.barrier.forget_plaintext()
    if (count := setbacks.record_count) is None:
        raise Unavailable(NOT_COUNTED)
    if not count:
        return Discarded()
    # This is not the name of a base, so retention never deletes it.
    name = f"{archive.file_prefix}-discarded-{os.urandom(8).hex()}.snap"
    with contextlib.closing(await snapshots.save()) as saved:
        await archive.store.upload(name, (piece async for piece in saved if piece))
    url = archive.store.url(name)
    log.warning("saved the writes that the new primary lacks", extra={"url": url, "records": count})
    warnings = [DISCARDED.format(count=count, url=url)]
    if not is_exact:
        warnings.append(INEXACT)
    warnings += setbacks.warnings()
    return Discarded(count, url, rfc3339(vault.store.wall_ns()), warnings)
