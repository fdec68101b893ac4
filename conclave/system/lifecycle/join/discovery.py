"""Finds peers that have moved when this node has moved, too, through the APIs of other nodes.

If one node gets a new address, it can still connect to its peers. But if a peer gets a new address at the same time,
neither can reach the other. The API addresses in `retry_join` can still lead to a member.

While there is a voter that this node cannot reach, it contacts the nodes of `retry_join` about once a second, a few at a
time. Two nodes that have exchanged their addresses connect to each other, and pass on the addresses of others. A node that
can reach all voters contacts nobody, even on request.

`cluster/node/discovery.py` defines the messages and their verification; `system/lifecycle/join/requests.py` transports them.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final

from conclave.cluster.replica import Membership
from conclave.sdk.errors import InternalError
from conclave.system.lifecycle.join import requests
from conclave.system.lifecycle.join.requests import REASON_CHARACTERS_MAX, JoinFailed, JoinTarget
from conclave.tasks import together

log = logging.getLogger(__name__)

LOOK_SECONDS: Final = 0.3
"""How often to check for missing voters; a node that has not moved is connected before the first check."""
RETRY_SECONDS: Final = 1.0
"""Pause before the same nodes are contacted again, with jitter downwards."""
RETRY_LATER_SECONDS: Final = 5.0
"""The longer pause after a successful exchange: a voter that is still missing is down, and will contact others itself."""
CONTACTED_AT_ONCE: Final = 3
NOT_CONTACTED: Final = (
    "failed to join raft cluster: this node is already a member of a cluster, and found no node of that cluster there; "
    "its log says why"
)


class PeerDiscovery:
    """Finds the other members for one node.

    Args:
        membership: knows the missing members.
        spawn: runs a task that the caller owns.
    """

    def __init__(
        self,
        membership: Membership,
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
    ) -> None:
        self._membership = membership
        self._spawn = spawn
        self._targets: tuple[JoinTarget, ...] = ()  # the nodes of `retry_join`
        self._named: JoinTarget | None = None  # the last failed target of `begin`; retried while a voter is missing
        # `begin` holds this, so that many requests for an unresponsive node occupy only one thread.
        self._lock = asyncio.Lock()
        self._looking: asyncio.Task[None] | None = None
        self._logged: dict[JoinTarget, str] = {}  # the last logged failure for each node; empty: success

    @property
    def is_needed(self) -> bool:
        """Whether this node is a member that cannot reach other voters."""
        discovery = self._membership.discovery
        return discovery is not None and discovery.is_needed

    async def begin(self, target: JoinTarget, *, keep_trying: bool) -> None:
        """Exchange addresses with the node that a client's request to join names, if this member cannot reach a voter.

        With `keep_trying`, a failed exchange is repeated in the background.

        Raises:
            InternalError: that failed, and no further attempts were requested.
        """
        if not self.is_needed:
            return
        async with self._lock:
            failure = await self._contact(target)
        _log_outcome(target, failure)
        if not failure:
            return
        if not keep_trying:
            raise InternalError(NOT_CONTACTED)
        self._named = target
        self._ensure_looking()

    def look(self, targets: Sequence[JoinTarget]) -> None:
        """From now on, contact these nodes in the background whenever this one cannot reach a voter."""
        self._targets = tuple(targets)
        self._ensure_looking()

    def _ensure_looking(self) -> None:
        self._logged.clear()
        if self._looking is None or self._looking.done():
            self._looking = self._spawn(self._keep_looking())

    async def _keep_looking(self) -> None:
        while True:
            await asyncio.sleep(LOOK_SECONDS)
            if not self.is_needed:
                self._logged.clear()
                self._named = None
                continue
            has_exchanged = await self._contact_all()
            if has_exchanged:
                await asyncio.sleep(RETRY_LATER_SECONDS * random.uniform(0.5, 1.0))
            else:
                await asyncio.sleep(RETRY_SECONDS * random.uniform(0.3, 0.7))

    async def _contact_all(self) -> bool:
        """Contact every target once; return whether any exchange has succeeded."""
        slots = asyncio.Semaphore(CONTACTED_AT_ONCE)

        async def contact_one(target: JoinTarget) -> bool:
            async with slots:
                failure = await self._contact(target)
            if self._logged.get(target) != failure:
                self._logged[target] = failure
                _log_outcome(target, failure)
            return not failure

        named = () if self._named is None else (self._named,)
        return any(await together(contact_one(target) for target in (*self._targets, *named)))

    async def _contact(self, target: JoinTarget) -> str:
        """Exchange addresses with a node; return the reason of a failure, or an empty string."""
        discovery = self._membership.discovery
        if discovery is None:
            return "this node is no longer part of a cluster"
        try:
            await requests.exchange_addresses(target, discovery)
        except JoinFailed as error:
            return str(error)[:REASON_CHARACTERS_MAX]
        return ""


def _log_outcome(target: JoinTarget, failure: str) -> None:
    fields = {"leader_api_address": target.leader_api_address}
    if failure:
        log.info("cannot exchange addresses with a node", extra=fields | {"reason": failure})
    else:
        log.info("exchanged addresses with a member", extra=fields)
