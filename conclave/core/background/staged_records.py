"""Drops the records that an interrupted restore has staged beside the state. The active node of a secondary does so, too."""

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
        """Drop them now, and after each call of `wake`; raises like `ReplicatedState.abandon`."""
        store = self._node.store
        while scope.is_open:
            self._wake.clear()
            if await result_of(store.settled) is ProposalResult.UNKNOWN:  # Staged records may still be in flight.
                continue
            if store.has_leftovers:
                await result_of(store.abandon)
            else:
                await self._wake.wait()

    def wake(self) -> None:
        """Check again, after a restore has ended."""
        self._wake.set()
