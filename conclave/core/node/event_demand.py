"""Keeps the recording of events on while a node has subscribers. A standby asks the leader; that needs no token."""

import asyncio
from contextlib import suppress
from typing import Final

from conclave.cluster.errors import ClusterError
from conclave.core.events.demand import log_settings, want_events, wanted_until_ns
from conclave.core.levels import Level
from conclave.core.local_node import LocalNode
from conclave.core.node.forwarding import HOLD_SECONDS_MAX, NO_LEADER, Forwarder, RpcKind
from conclave.core.state.view import StateView
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.errors import RequestError

AHEAD_SECONDS_MIN: Final = 4
AHEAD_SECONDS_MAX: Final = 300
"""A demand lasts for a quarter of the retention time, within these limits. It is renewed after half of that."""
CALL_SECONDS_MAX: Final = 3.0
"""Short, so that a new leader is asked in time."""
RETRY_SECONDS: Final = 0.05


class EventDemand:
    """Both sides of a demand on one node."""

    def __init__(self, node: LocalNode, forwarder: Forwarder) -> None:
        self._node = node
        self._forwarder = forwarder
        self._renewal: asyncio.Task[bool] | None = None

    def is_due(self) -> bool:
        """Whether a node with subscribers should call `renew`."""
        view = self._node.reading()
        return wanted_until_ns(view) < view.now_ns + _ahead_ns(view) // 2

    async def renew(self) -> None:
        """Return once this node has applied a new demand. Concurrent callers share one.

        Raises:
            Unavailable: no leader has recorded it in time.
        """
        if self._renewal is None or self._renewal.done():
            self._renewal = self._node.spawn(self._try_for_a_while())
            self._renewal.add_done_callback(self._forget)
        if not await asyncio.shield(self._renewal):
            raise self._node.unavailable(NO_LEADER)

    def _forget(self, renewal: asyncio.Task[bool]) -> None:
        if self._renewal is renewal:  # A cancelled task refers to its frames, and so to keys.
            self._renewal = None

    async def _try_for_a_while(self) -> bool:
        node = self._node
        deadline = node.store.monotonic_seconds() + HOLD_SECONDS_MAX
        while not node.is_sealed and node.store.monotonic_seconds() < deadline:
            with suppress(ClusterError):
                if await (
                    self.record() if node.leads else self._forwarder.submit(RpcKind.DEMAND, b"", CALL_SECONDS_MAX)
                ):
                    await node.replica.read_barrier()
                    return True
            await asyncio.sleep(RETRY_SECONDS)
        return False

    async def record(self, _message: bytes = b"") -> bool:
        """Commit a demand on the leader; return False if that has failed, or is uncertain. It can be repeated."""
        try:
            return await self._node.commit(self._node.scope(Level.LEADING), _demand)
        except ClusterError, RequestError:  # also during the restore of a snapshot
            return False


def _demand(view: StateView) -> None:
    want_events(view, view.now_ns + _ahead_ns(view))


def _ahead_ns(view: StateView) -> int:
    return min(max(log_settings(view).retention_seconds // 4, AHEAD_SECONDS_MIN), AHEAD_SECONDS_MAX) * NANOSECONDS
