"""Paces a job that rewrites many records, so that clients keep their rate and no buffer overflows.

Each step is followed by a pause in proportion to its duration. After a step of 2 ms, the job pauses for 2 ms on an idle
leader, and for 96 ms on a busy one. It also waits while too many bytes are not yet archived, or not yet flushed.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from conclave.core.local_node import LocalNode
from conclave.core.scope import Scope
from conclave.core.state.view import StateView
from conclave.storage.state.overlay import FLUSH_BYTES
from conclave.system.backup.archiving.service import Archives

IDLE_FACTOR: Final = 1
BUSY_FACTOR: Final = 48
"""A pause is this many times as long as its step, on an idle and on a busy leader. A step costs more than its measured time:
logging, applying and flushing cost each member about as much again, and each process then has to renew the cached results of
the rewritten records."""
PAUSE_SECONDS_MIN: Final = 0.001
PAUSE_SECONDS_MAX: Final = 0.2
"""On a busy machine, most of a step's time is spent waiting for a core. Without this limit, the factor would multiply it."""
BUSY_PER_SECOND: Final = 50
"""A leader is busy with this rate of reads and of other entries."""
LOOK_SECONDS: Final = 0.25
"""How often to measure that rate, and how often a waiting job checks whether it may go on."""
UNARCHIVED_BYTES_MAX: Final = 16 << 20
"""A quarter of the archives' buffer."""
ARCHIVE_SECONDS_MAX: Final = 300.0
"""After waiting this long for the archives, the job goes on, and risks a gap in an archive. The job may be replacing a leaked
key, and a bucket that has failed must not keep that key valid."""
NOT_COMMITTED: Final = "a step of the rotation was not committed"


class Pace:
    """Commits the steps of one job, one at a time. A step should take a few milliseconds."""

    def __init__(self, node: LocalNode, scope: Scope, archives: Archives) -> None:
        self._node = node
        self._scope = scope
        self._archives = archives
        self._pause_seconds = 0.0  # before the next step
        self._waited_seconds = 0.0  # for the archives, since they last kept up
        self._factor = BUSY_FACTOR
        # The result of `_count` at the last measurement of the load, and the time of that measurement.
        self._counted = self._count()
        self._counted_seconds = node.store.monotonic_seconds()

    async def commit[T](self, step: Callable[[StateView], T]) -> T:
        """Pause for the last step, run this one, and return its result once all that it has seen and changed is committed.

        Raises:
            Unavailable, ClusterError: it may not be committed.
        """
        store = self._node.store
        results = list[T]()

        def timed(view: StateView) -> None:
            began_seconds = store.monotonic_seconds()
            results.append(step(view))
            self._pause_seconds = min(self._factor * (store.monotonic_seconds() - began_seconds), PAUSE_SECONDS_MAX)
            if view.transaction.has_changes:  # The step's own entry will raise `_count`, but must not count as load.
                self._counted += 1

        await asyncio.sleep(max(self._pause_seconds, PAUSE_SECONDS_MIN))
        await self._await_archives()
        # The store is frozen while a snapshot is being restored.
        while store.is_frozen or store.overlay.pending_bytes > FLUSH_BYTES:  # noqa: ASYNC110  (neither has an event)
            await asyncio.sleep(LOOK_SECONDS)
        self._measure_load()
        if not await self._node.commit(self._scope, timed):
            raise self._node.unavailable(NOT_COMMITTED)
        return results[0]

    async def _await_archives(self) -> None:
        while (archiver := self._archives.archiver) and archiver.buffer.size_bytes > UNARCHIVED_BYTES_MAX:
            if self._waited_seconds >= ARCHIVE_SECONDS_MAX:
                return
            await archiver.flush()
            await asyncio.sleep(LOOK_SECONDS)
            self._waited_seconds += LOOK_SECONDS
        self._waited_seconds = 0.0

    def _measure_load(self) -> None:
        now_seconds = self._node.store.monotonic_seconds()
        if (seconds := now_seconds - self._counted_seconds) >= LOOK_SECONDS:
            is_busy = self._count() - self._counted >= BUSY_PER_SECOND * seconds
            self._factor = BUSY_FACTOR if is_busy else IDLE_FACTOR
            self._counted = self._count()
            self._counted_seconds = now_seconds

    def _count(self) -> int:
        """Return a counter that grows with each read and each applied entry. Its rate is the load."""
        return self._node.pacer.read_count + self._node.store.overlay.applied_index
