"""Compacts etcd's history, which by default keeps every overwritten and deleted value until the quota is reached.

Like kube-apiserver, it notes the current revision at intervals, and compacts to the one that it noted before. An interval
also ends after a number of written bytes. So the history holds between one and two intervals, under any load.

Nodes need no agreement: a compaction to a revision that is already compacted is rejected, and does no harm.
"""

import asyncio
import logging
import time
from typing import Final

from aetcd import rpc

from conclave.cluster.external.stores.etcd.connection import COMPACT
from conclave.cluster.external.stores.etcd.faults import Denied, NoSuchRevision
from conclave.cluster.external.stores.etcd.members import Members
from conclave.cluster.external.stores.store import StoreError

log = logging.getLogger(__name__)

CALL_SECONDS_MAX: Final = 30.0


class Compactor:
    """The compaction for one node's writes. Every node writes regularly, so it needs no timer.

    Args:
        interval_seconds: 0 turns it off.
    """

    def __init__(self, members: Members, interval_seconds: float, interval_bytes: int) -> None:
        self._members = members
        self._interval_seconds = interval_seconds
        self._interval_bytes = interval_bytes
        self._noted_revision = 0
        self._due_at = 0.0
        self._written_bytes = 0
        self._has_warned = False
        self._task: asyncio.Task[None] | None = None

    def written(self, revision: int, size_bytes: int) -> None:
        """Count a write, and start a compaction if one is due."""
        self._written_bytes += size_bytes
        now = time.monotonic()
        is_due = now >= self._due_at or self._written_bytes >= self._interval_bytes
        if not self._interval_seconds or not is_due or (self._task is not None and not self._task.done()):
            return
        if 0 < self._noted_revision < revision:  # After a restore, the noted revision may be in the future.
            self._task = asyncio.get_running_loop().create_task(self._compact(self._noted_revision), name="compactor")
        self._noted_revision, self._due_at, self._written_bytes = revision, now + self._interval_seconds, 0

    async def stop(self) -> None:
        """Cancel a compaction that is in progress."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _compact(self, revision: int) -> None:
        try:
            async with asyncio.timeout(CALL_SECONDS_MAX):
                await self._members.call(COMPACT, rpc.CompactionRequest(revision=revision))
        except NoSuchRevision:
            pass  # Another client was first.
        except Denied:
            if not self._has_warned:
                log.warning(
                    "this user may not compact etcd's history; run etcd with --auto-compaction-retention, "
                    "and set compaction_interval = 0"
                )
            self._has_warned = True
        except (StoreError, TimeoutError) as error:
            log.info("cannot compact etcd's history this time", extra={"reason": str(error) or "no response"})
