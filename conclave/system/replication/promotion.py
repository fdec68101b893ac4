"""Promotes a secondary: replay to the end ▸ create the next segment, the claim ▸ change the role.

A secondary follows its primary through the *archive*, an object store in which the primary appends its log as numbered
*segments* (`storage/archive/segment.py`). Only one writer can create the segment with a given number. The *claim* is a
segment that names the promoted cluster as the archive's new owner.

* The claim decides. If several clusters try, one creates it, and the others read it. If the old primary takes that number
  first, its segment is replayed, and the claim is made again with the next number.
* Once the claim is stored, any leader of this cluster completes the promotion (`follower.py`).
* `force` takes the same steps, but promotes the cluster even if they fail. It never overrides another cluster's claim.
* `ignore_claim` is for the case that another cluster has claimed the archive, and was then lost. The promoted cluster does
  not write to the archive, which may have the lost cluster's writes.
"""

import asyncio
from typing import Final

from conclave.core.state.clock import SLEWED_NS_MAX
from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.storage.archive.segment import claim_after
from conclave.storage.errors import ObjectStoreError, StorageError
from conclave.system.backup.archiving.claims import MAY_BE_A_COPY
from conclave.system.replication.follower import Follower, Unpaired, UnverifiedClaim
from conclave.system.replication.primary_time import expiry_warnings
from conclave.system.replication.records import DEMOTING, REVOKED, SUPERSEDED

RETRY_SECONDS_MAX: Final = 3.0
"""How long errors of the object store are retried. S3 fails one of two simultaneous claims before the other can be read."""
RETRY_PAUSE_SECONDS: Final = 0.2
CLAIMS_MAX: Final = 200
"""Limit of the attempts. A primary that is still running may take the next segment's number first each time."""
CONTENDED: Final = "the primary has taken each segment first; demote or stop it, and try again"
CLAIM_IGNORED: Final = (
    "promoted despite another cluster's claim, and without its writes; the archive is paused: "
    "make sure that the other cluster has stopped, then run `conclave operator take-over`"
)
UNCLAIMED: Final = (
    "promoted without the archive ({}); later writes are lost, and the old primary may still be serving. "
    "If another cluster was promoted, too, its claim can demote this one, even if that cluster is lost"
)


class _Superseded(Exception):
    """Another cluster has claimed the archive."""


async def promote(follower: Follower, *, is_forced: bool, ignores_claim: bool) -> str:
    """Make the follower's cluster the primary; return a warning if it has not claimed the archive.

    Raises:
        InvalidRequest: it cannot be promoted.
        Unavailable: another attempt may succeed. A claim whose upload has failed can still land, and promote it.
    """
    try:
        await _keep_claiming(follower, is_forced=is_forced)
    # `UnverifiedClaim` is a claim whose tag this cluster cannot check. It is a `StorageError`, too, so it must be caught
    # first: `force` alone must not override it.
    except (_Superseded, UnverifiedClaim) as error:
        if not ignores_claim:
            raise InvalidRequest(str(error)) from error
        await follower.become_primary(owns_archive=False)
        return CLAIM_IGNORED
    except StorageError as error:
        if not is_forced:
            kind = Unavailable if isinstance(error, ObjectStoreError) else InvalidRequest
            raise kind(f"cannot promote: {error}; force=true proceeds without the archive") from error
        # A forced promotion has no claim, but normally still makes this cluster the archive's owner. There are two
        # exceptions. `Unpaired`, a kind of `StorageError`, means that this cluster has no part in the archive any more. And a
        # cluster whose jobs are paused may be a copy of the real secondary.
        is_unpaired = isinstance(error, Unpaired) or follower.vault.jobs.is_paused
        await follower.become_primary(owns_archive=not is_unpaired)
        return UNCLAIMED.format(error)
    return ""


async def _keep_claiming(follower: Follower, *, is_forced: bool) -> None:
    loop = asyncio.get_running_loop()
    end_seconds = loop.time() + RETRY_SECONDS_MAX
    for _ in range(CLAIMS_MAX):
        try:
            await _claim(follower, is_forced=is_forced)
        except ObjectStoreError:
            if loop.time() >= end_seconds:
                raise
            await asyncio.sleep(RETRY_PAUSE_SECONDS)
        if follower.promoted_at is not None:
            return
    raise Unavailable(CONTENDED)


async def _claim(follower: Follower, *, is_forced: bool) -> None:
    """Make one attempt. On success, `follower.promoted_at` is set; if another writer was first, it stays None."""
    await follower.catch_up()
    if follower.promoted_at is not None:  # The replay has found an earlier claim of this cluster, and completed it.
        return
    await follower.follow_settings(is_urgent=True)
    await follower.follow_time()
    progress = follower.replayer.progress
    if progress.is_superseded:
        raise _Superseded(SUPERSEDED)
    if progress.is_revoked:
        raise Unpaired(REVOKED)
    if follower.vault.jobs.is_paused:
        raise Unpaired(MAY_BE_A_COPY)
    if not progress.number:  # There is no segment to continue from yet. `_keep_claiming` retries this kind of error.
        raise ObjectStoreError(DEMOTING)
    # If this cluster's time is ahead of the primary's, a promotion makes tokens and leases expire early, so it needs `force`.
    # That check is skipped if the last segment's date lies in the future: a wall clock is wrong then.
    view = follower.replayer.view()
    is_date_plausible = progress.until_ns <= view.wall_ns + SLEWED_NS_MAX
    if is_date_plausible and not is_forced:
        warnings = expiry_warnings(view)
        if warnings:
            raise InvalidRequest(f"cannot promote without force=true (-force): {warnings[0]}")
    claim = claim_after(
        await follower.last_segment(),
        follower.keyring,
        owner=follower.vault.membership.cluster_id,
        generation=follower.generation + 1,
    )
    if await follower.archive.append(claim):
        await follower.become_primary(owns_archive=True, claim=claim.header)
