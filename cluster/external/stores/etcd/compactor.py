"""Compacts etcd's history, which by default keeps every overwritten and deleted value until the quota is reached.

Like kube-apiserver, it notes the current revision at intervals, and compacts to the one that it noted before. An interval
also ends after a number of written bytes. So the history holds between one and two intervals, under any load.

Nodes need no agreement: a compaction to a revision that is already compacted is rejected, and does no harm.

A compaction applies to all keys. So an etcd that may hold another program's is compacted only if the operator has set the
interval. A node that does not compact watches whether anybody else does, and reports it if not.

An *obstacle* is the reason why this node does not compact: `DENIED` or `SHARED`. It becomes a reported *problem* when the
history has *stalled*: its oldest revision has stayed the same for too long, so nobody else compacts either.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable
from typing import Final

from aetcd import rpc

from conclave.cluster.external.stores.etcd.connection import COMPACT, RANGE
from conclave.cluster.external.stores.etcd.faults import Denied, NoSuchRevision
from conclave.cluster.external.stores.etcd.members import Members
from conclave.cluster.external.stores.etcd.settings import COMPACTION_SECONDS, PREFIX_END, EtcdSettings
from conclave.cluster.external.stores.store import StoreError

log = logging.getLogger(__name__)

CALL_SECONDS_MAX: Final = 30.0
RECHECK_SECONDS: Final = 15.0
"""The longest interval while a problem is reported, so that the report ends soon after its cause."""
STALLED_SECONDS: Final = 25 * 3600.0
STALLED_BYTES: Final = 256 << 20
"""A history has stalled after this long, or after this node has written this much, without anybody's compaction."""
STALLED_REVISIONS: Final = 100_000
"""`Compactor.problem` checks only once, and cannot watch the history. For it, a history of this length has stalled."""
FUTURE_REVISION: Final = 1 << 62
"""etcd never reaches this revision. So a compaction to it changes nothing, and only tests the permission."""

DENIED: Final = (
    "etcd denies compaction to this user, so its history grows until it is full; "
    "run etcd with --auto-compaction-retention=1h"
)
SHARED: Final = (
    "compaction is off because etcd may hold other programs' keys, so its history grows until it is full; "
    "run etcd with --auto-compaction-retention=1h, or set compaction_interval to compact all keys"
)


class Compactor:
    """The compaction for one node's writes. Every node writes or renews regularly, so it needs no timer.

    Args:
        report: gets `DENIED` or `SHARED` when nobody compacts, and an empty text when that is over.
    """

    def __init__(self, members: Members, settings: EtcdSettings, report: Callable[[str], None]) -> None:
        self._members = members
        self._settings = settings
        self._report = report
        self._reported = ""
        self._task: asyncio.Task[None] | None = None

        # The current interval.
        self._noted_revision = 0  # at its start
        self._due_at = 0.0
        self._written_bytes = 0

        # The watch for another client's compaction, while there is an obstacle.
        self._oldest_revision = 0  # in the history; 0: unknown
        self._stalls_at = 0.0
        self._uncompacted_bytes = 0

    def written(self, revision: int, size_bytes: int) -> None:
        """Count a write, and start a compaction if one is due."""
        self._written_bytes += size_bytes
        self._uncompacted_bytes += size_bytes
        now = time.monotonic()
        seconds = self._settings.compaction_seconds
        is_due = now >= self._due_at or self._written_bytes >= self._settings.compaction_bytes
        is_disabled = seconds == 0  # None stands for the default interval.
        is_running = self._task is not None and not self._task.done()
        if is_disabled or is_running or not is_due:
            return
        self._task = asyncio.create_task(self._end_interval(self._noted_revision, revision), name="compactor")
        self._noted_revision = revision
        self._due_at = now + (seconds or COMPACTION_SECONDS)
        self._written_bytes = 0

    async def problem(self) -> str:
        """See `Store.compaction_problem`. This changes nothing in etcd."""
        if self._settings.compaction_seconds == 0:
            return ""
        obstacle = await self._obstacle()
        if not obstacle:
            return ""
        response = await self._members.call(RANGE, rpc.RangeRequest(key=self._settings.prefix))
        old_revision = max(1, response.header.revision - STALLED_REVISIONS)
        return obstacle if await self._is_kept(old_revision) else ""

    async def stop(self) -> None:
        """Cancel a compaction that is in progress."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _end_interval(self, noted_revision: int, revision: int) -> None:
        try:
            async with asyncio.timeout(CALL_SECONDS_MAX):
                if obstacle := await self._obstacle():
                    await self._watch_history(revision)
                    self._set_problem(obstacle if self._is_problem(obstacle) else "")
                    return
                self._set_problem("")
                if 0 < noted_revision < revision:  # After a restore, the noted revision may be in the future.
                    await self._compact(noted_revision)
        except (StoreError, TimeoutError) as error:
            log.info("cannot compact etcd's history this time", extra={"reason": str(error) or "no response"})

    def _set_problem(self, problem: str) -> None:
        if problem:
            self._due_at = min(self._due_at, time.monotonic() + RECHECK_SECONDS)
            if problem != self._reported:
                log.warning(problem)
        self._reported = problem
        self._report(problem)

    async def _obstacle(self) -> str:
        """Return why this node does not compact; empty if it does."""
        try:
            await self._compact(FUTURE_REVISION)  # etcd checks the permission before the revision.
        except Denied:
            return DENIED
        has_default_interval = self._settings.compaction_seconds is None
        return SHARED if has_default_interval and await self._may_be_shared() else ""

    async def _compact(self, revision: int) -> None:
        with contextlib.suppress(NoSuchRevision):  # Another client may have been first.
            await self._members.call(COMPACT, rpc.CompactionRequest(revision=revision))

    async def _may_be_shared(self) -> bool:
        """Tell whether etcd has a key of another program, or keys that this user cannot read.

        The keys of every Conclave cluster contain `PREFIX_END`, and such a cluster needs no history. So the search reads one
        key of each cluster, and skips the rest of its prefix.
        """
        # For etcd, the range from "\0" to "\0" means all keys.
        request = rpc.RangeRequest(key=b"\0", range_end=b"\0", limit=1, keys_only=True)
        try:
            while found := (await self._members.call(RANGE, request)).kvs:
                path, end, _ = found[0].key.partition(PREFIX_END)
                if not end:
                    return True
                # "0" follows "/" in ASCII, so this is the first key after the cluster's prefix.
                request.key = path + end.removesuffix(b"/") + b"0"
        except Denied:
            return True
        return False

    async def _watch_history(self, revision: int) -> None:
        """Start the count towards a stall: at the first call, and whenever another client has compacted."""
        if not self._oldest_revision or not await self._is_kept(self._oldest_revision):
            self._oldest_revision = await self._find_oldest(revision)
            self._stalls_at = time.monotonic() + STALLED_SECONDS
            self._uncompacted_bytes = 0

    def _is_problem(self, obstacle: str) -> bool:
        """Tell whether to report an obstacle. `DENIED` needs no wait for a stall if nobody has ever compacted."""
        has_stalled = time.monotonic() >= self._stalls_at or self._uncompacted_bytes >= STALLED_BYTES
        was_never_compacted = self._oldest_revision == 1
        return has_stalled or (obstacle == DENIED and was_never_compacted)

    async def _find_oldest(self, revision: int) -> int:
        """Return the oldest revision in the history, by a binary search up to the current `revision`."""
        low = 1
        high = revision
        while low < high:
            middle = (low + high) // 2
            if await self._is_kept(middle):
                high = middle
            else:
                low = middle + 1
        return low

    async def _is_kept(self, revision: int) -> bool:
        try:
            await self._members.call(RANGE, rpc.RangeRequest(key=self._settings.prefix, revision=revision))
        except NoSuchRevision:
            return False
        return True
