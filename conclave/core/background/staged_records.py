"""Drops the records that an interrupted restore has left behind.

A restore first *stages* the new records: each node collects them beside its live state, until a last entry swaps the two
(`system/backup/staging.py`). If the restore fails or its leader is lost before that entry, the staged records remain. The
active node then proposes an entry that drops them. It does so on a DR secondary, too.
"""

import asyncio

from conclave.core.local_node import LocalNode
from conclave.core.scope import Scope
from conclave.core.state.state_machine import ProposalResult, result_of


class StagedRecords:
    """The cleanup of one node."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        self._wake = asyncio.Event()

    async def drop(self, scope: Scope) -> None:
        """Drop leftover records now, and after each call of `wake`, until the scope ends.

        Raises:
            NotLeader, Overloaded: as `ReplicatedState.abandon` does.
        """
        store = self._node.store
        while scope.is_open:
            self._wake.clear()
            # Entries in flight may stage further records, so wait for their outcome first.
            outcome = await result_of(store.settled)
            if outcome is ProposalResult.UNKNOWN:
                continue
            if store.has_leftovers:
                await result_of(store.abandon)
            else:
                await self._wake.wait()

    def wake(self) -> None:
        """Check again, after a restore has ended."""
        self._wake.set()
