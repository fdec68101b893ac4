"""Reads an external store without being one of its nodes, for `operator migrate`. Nothing here writes to the store.

The copy would miss later writes, so all nodes must be stopped. Two records show a running node (`records.py`): the leader
keeps replacing the *head*, which names the leader and the end of the log, and each node keeps rewriting its *registration*.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from conclave.cluster.errors import ClusterError
from conclave.cluster.external import history
from conclave.cluster.external.cache import Cache, Outdated
from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.records import Head
from conclave.cluster.external.stores.store import Store
from conclave.cluster.external.timing import StoreTiming
from conclave.cluster.replica import StateMachine
from conclave.storage.state.store import StateStore

RUNNING: Final = "its nodes are still running; stop all of them first"
RENEWED_SECONDS_MAX: Final = 13.0
"""The longest time for which a running leader leaves the head unchanged, whatever its timers.

An idle leader with a *renewable* head renews its read lease without changing the head (`election.py`). But it still writes
the cluster's time.
"""


class Unusable(ClusterError):
    """The store is in use, or no node could follow it; the message says which."""


class OfflineStore:
    """A store that should have no running node. Every method raises `StoreError` and `StorageError`, as in `StoredLog`."""

    def __init__(self, store: Store, timing: StoreTiming) -> None:
        self._stored = StoredLog(store, timing.call_seconds)
        self._timing = timing

    async def founded_head(self) -> Head | None:
        """Return the head of its cluster; None if it holds none."""
        head = await self._stored.head()
        return head if head is not None and head.is_founded else None

    async def require_stopped(self, head: Head) -> None:
        """Check that no node runs.

        A killed node leaves its registration behind, and the head may still name it as the leader. In that case, this
        watches both records for as long as a running node would need to change one.

        Raises:
            Unusable: a node is running.
        """
        timing = self._timing
        clock = asyncio.get_running_loop().time
        registrations = await self._stored.registrations()
        if not registrations and not head.leader:
            return
        seconds = timing.registration_seconds + timing.round_seconds + timing.silence_seconds
        end = clock() + max(seconds, RENEWED_SECONDS_MAX if head.is_renewable else 0.0)
        while clock() < end:
            await asyncio.sleep(timing.poll_seconds)
            await self.require_unchanged(head)
            if await self._stored.registrations() != registrations:
                raise Unusable(RUNNING)

    async def require_unchanged(self, head: Head) -> None:
        """Check that no node has led since a head was read; raises like `require_stopped`."""
        if await self._stored.head() != head:
            raise Unusable(RUNNING)

    async def load(self, head: Head, machine: StateMachine, state: StateStore, applied: Callable[[], None]) -> None:
        """Apply all entries to an empty state. That includes the last batch, which a killed leader may have acknowledged.

        Args:
            applied: called after entries were applied, for a display of the progress.

        Raises:
            Unusable: a node is running, a newer version wrote the store, or it has gone back in time.
        """
        nothing_applied = history.Position(cluster_id="", index=0, term=None)
        if objection := history.objection(head, nothing_applied):
            raise Unusable(objection)
        try:
            await Cache(self._stored, machine, state, applied).catch_up(head, head.index)
        except Outdated:
            raise Unusable(RUNNING) from None
