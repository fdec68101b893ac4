"""Replaces a corrupt state by that of another member.

    hold applying ▸ ask a member for a snapshot ▸ wait until the log has its entry ▸ fetch ▸ swap the state ▸ apply again

That member is the *source*. Each node has both sides: `Repair.run` repairs its own state, and `Repair.respond` serves as a
source. A state is *in doubt* if its node reports that it is corrupt, or that it disagrees with the states of other members.

Rules enforced here:

* Log, term and vote are not touched, and the node votes and acknowledges entries throughout. The snapshot is at a durable,
  committed entry of its own log, so either state fits that log after a crash.
* The snapshot is not older than the applied state. So the keys of an unsealed node still open it.
* Neither side copies a state that is in doubt. The source need not be the leader. Suppose that this node has the newest
  log of three members, and one of the others is down. The remaining member cannot be elected, but is the only source.
* A node that has lost its state applies nothing and does not campaign until it has one.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from msgspec import msgpack

from conclave.cluster.errors import ClusterError
from conclave.cluster.health import Check, Condition, Health
from conclave.cluster.membership.roster import Roster
from conclave.cluster.raft import Snapshot, SnapshotTemporarilyUnavailable
from conclave.cluster.replica import LogPosition, Peer
from conclave.cluster.replication.driver import Driver
from conclave.cluster.replication.repair_schedule import RepairSchedule
from conclave.cluster.replication.snapshot_transfer import SnapshotSender, TransferFailed
from conclave.cluster.transport.frames import Service
from conclave.cluster.transport.rpc import Rpcs

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 0.1
STEP_SECONDS_MAX: Final = 2.0
"""How long a source waits for its next flush, and this node for the snapshot's entry."""
CONTACT_SECONDS_MAX: Final = 2.0
"""A member not heard from for longer is no source. Each member reports to its peers once a second."""
REFUSED_SECONDS: Final = 1.0
"""Pause after asking the sources, because none may have had a usable snapshot. This node does not campaign during an
attempt. In the pause it may, and as the leader it can then bring the sources up to date."""

_DOUBTS: Final = frozenset({Check.STATE.label, Check.STATE_AGREEMENT.label})


def is_in_doubt(conditions: Iterable[Condition]) -> bool:
    """Tell whether the state of a node with these conditions must not be copied."""
    return any(condition.name in _DOUBTS for condition in conditions)


class Repair:
    """Both sides of a repair on one node.

    Args:
        replace: fetches a snapshot from the peer with this Raft id, and makes it the state.
        replacing: held while any snapshot replaces the state.
    """

    def __init__(
        self,
        *,
        health: Health,
        driver: Driver,
        roster: Roster,
        rpcs: Rpcs,
        sender: SnapshotSender,
        replace: Callable[[int, Snapshot], Awaitable[None]],
        replacing: asyncio.Lock,
        clock: Callable[[], float],
    ) -> None:
        self._driver = driver
        self._roster = roster
        self._rpcs = rpcs
        self._sender = sender
        self._replace = replace
        self._replacing = replacing
        self._clock = clock
        self._schedule = RepairSchedule(health, clock)
        self._health_changed = asyncio.Event()
        health.subscribe(self._health_changed.set)

    async def run(self) -> None:
        """Repair the state whenever it is corrupt, for as long as this node takes part."""
        while not self._driver.is_halted:
            if not self._schedule.is_needed:
                self._health_changed.clear()
                await self._health_changed.wait()
                continue
            sources = self._sources() if self._schedule.is_due else []
            for source in sources:
                async with self._replacing:
                    # The repair may no longer be due after the wait for the lock, or after the previous source.
                    if self._schedule.is_due and not self._driver.is_halted:
                        await self._attempt(source)
            await asyncio.sleep(REFUSED_SECONDS if sources else POLL_SECONDS)

    def _sources(self) -> list[Peer]:
        """Return the members to ask: the leader first, but another one after each copy that has not helped."""
        peers = self._roster.peers(self._driver.leader, self._clock())
        sources = [peer for peer in peers if self._may_be_source(peer)]
        if not sources:
            return []
        sources.sort(key=lambda peer: not peer.is_leader)
        first = self._schedule.copy_count % len(sources)
        return sources[first:] + sources[:first]

    def _may_be_source(self, peer: Peer) -> bool:
        if peer.raft_id == self._roster.raft_id:
            return False
        is_compatible = (peer.protocol or 0) >= self._roster.cluster_version()
        is_in_contact = peer.last_contact_seconds is not None and peer.last_contact_seconds <= CONTACT_SECONDS_MAX
        return is_compatible and is_in_contact and not is_in_doubt(peer.conditions)

    async def _attempt(self, source: Peer) -> None:
        driver = self._driver
        driver.applied.hold()  # Until `release`, this node applies no entries, and starts no campaign.
        try:
            snapshot = await self._request(source)
            if snapshot is not None:
                await self._copy(source, snapshot)
        except TransferFailed as error:
            log.warning("cannot repair the state yet", extra={"source": source.node_id, "reason": str(error)})
        except ClusterError as error:
            log.debug("a member offers no state", extra={"source": source.node_id, "reason": str(error)})
        except Exception as error:  # the edge of this task: the state may be missing
            log.exception("the state could not be replaced")
            driver.halt(f"the state could not be replaced: {error}; restart this node")
        finally:
            driver.applied.release()
            driver.schedule()  # Its next iteration applies the entries that have waited.

    async def _request(self, source: Peer) -> Snapshot | None:
        """Return a member's snapshot from which this node's log can continue; None if it has none."""
        driver = self._driver
        index_min = driver.applied.log_index  # This node's log cannot continue from an older snapshot.
        body = msgpack.encode(index_min)
        offer = await self._rpcs.call(
            source.raft_id, driver.term, Service.STATE, body, timeout_seconds=2 * STEP_SECONDS_MAX
        )
        if not offer:
            return None
        snapshot = msgpack.decode(offer, type=Snapshot)
        position = LogPosition(snapshot.meta.term, snapshot.meta.index)
        # The source may be ahead, so wait until the snapshot's entry is durable in this node's log.
        is_usable = await driver.watch.until(
            lambda: driver.applied.can_skip_to(position), timeout_seconds=STEP_SECONDS_MAX
        )
        return snapshot if is_usable else None

    async def _copy(self, source: Peer, snapshot: Snapshot) -> None:
        fields = {"source": source.node_id, "index": snapshot.meta.index}
        log.info("repairing the state", extra=fields)
        self._driver.resign()  # This node may be the leader.
        try:
            await self._replace(source.raft_id, snapshot)
        finally:
            self._schedule.copy_ended()
        log.info("repaired the state", extra=fields)

    async def respond(self, body: bytes, _caller: str) -> bytes:
        """Offer a member a snapshot at or after an index; empty if there is none."""
        index_min = msgpack.decode(body, type=int)
        deadline = self._clock() + STEP_SECONDS_MAX
        while self._driver.last_entry.index >= index_min and self._clock() < deadline:
            # `take_for_repair` raises if this node's state is in doubt, or is not yet flushed up to `index_min`. It also
            # raises while another member is receiving an older snapshot.
            try:
                return msgpack.encode(self._sender.take_for_repair(index_min))
            except SnapshotTemporarilyUnavailable:
                await asyncio.sleep(POLL_SECONDS)
        return b""
