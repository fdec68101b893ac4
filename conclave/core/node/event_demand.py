"""Keeps the recording of events on while a node has subscribers.

Writes record events only while somebody wants them. A *demand* is the stored time until which subscribers do
(`core/events/demand.py`). A node with subscribers moves that time ahead before it is reached. Only the leader can write, so a
standby asks it with the RPC `DEMAND`, which needs no token.
"""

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
"""A demand lasts for a quarter of the event log's retention time, within these limits. It is renewed when half is over."""
CALL_SECONDS_MAX: Final = 3.0
"""The timeout of one RPC. It is short, so that after a failover there is time left to ask the new leader."""
RETRY_SECONDS: Final = 0.05


class EventDemand:
    """Renews the demand for this node's subscribers (`renew`), and on the leader stores it for any node (`record`)."""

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
        # A finished task is not kept: a cancelled one refers to its frames, and would keep the keys in them in memory.
        if self._renewal is renewal:
            self._renewal = None

    async def _try_for_a_while(self) -> bool:
        node = self._node
        deadline = node.store.monotonic_seconds() + HOLD_SECONDS_MAX
        while not node.is_sealed and node.store.monotonic_seconds() < deadline:
            with suppress(ClusterError):
                if node.leads:
                    is_committed = await self.record()
                else:
                    is_committed = await self._forwarder.submit(
                        RpcKind.DEMAND, message=b"", timeout_seconds=CALL_SECONDS_MAX
                    )
                if is_committed:
                    await node.replica.read_barrier()  # Wait until this node has applied the demand.
                    return True
            await asyncio.sleep(RETRY_SECONDS)
        return False

    async def record(self, _message: bytes = b"") -> bool:
        """Commit a demand on the leader; return False if that has failed, or is uncertain. It can be repeated.

        This is also the handler of the RPC `DEMAND`, whose message is empty.
        """
        try:
            return await self._node.commit(self._node.scope(Level.LEADING), _demand)
        except ClusterError, RequestError:  # also during the restore of a snapshot
            return False


def _demand(view: StateView) -> None:
    want_events(view, view.now_ns + _ahead_ns(view))


def _ahead_ns(view: StateView) -> int:
    quarter_seconds = log_settings(view).retention_seconds // 4
    return min(max(quarter_seconds, AHEAD_SECONDS_MIN), AHEAD_SECONDS_MAX) * NANOSECONDS
