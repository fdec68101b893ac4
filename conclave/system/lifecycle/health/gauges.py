"""Metrics that do not come from requests: consensus, leases, records, audit devices.

Most are read on demand: `follow` gives a metric the function that returns its value. For the others, the leader runs a loop
(`Gauges._run`). Every second, it notes the last contact of each member, and counts the leases and the failing revocations.

It counts leases in the table of expiry, which has a row for each, a few at a time. The longer a count takes, the longer the
pause after it, so counting uses only a small part of one core. Without a commit, nothing is counted again.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from conclave.cluster.health import NODE_CHECKS
from conclave.cluster.replica import Peer, SnapshotStatus, failure_tolerance
from conclave.core.background.comparison import Comparison
from conclave.core.background.job_runner import JobRunner
from conclave.core.background.scrubber import Scrubber
from conclave.core.leases.jobs import Jobs
from conclave.core.local_node import LocalNode
from conclave.core.scope import Scope
from conclave.core.state.view import TABLE_EXPIRY, area_id
from conclave.sdk.auth.provider_health import ProviderHealth
from conclave.storage.errors import StorageError
from conclave.storage.timings import Timings
from conclave.system.lifecycle.health.overload import OverloadWatch
from conclave.system.lifecycle.health.turnover import Turnover

POLL_SECONDS: Final = 1.0
BATCH_LEASES: Final = 500
"""Leases counted between two requests: well under a millisecond."""
IRREVOCABLE_MAX: Final = 10_000
"""Limit of the counted leases whose revocation fails."""
PAUSE_FACTOR: Final = 100
"""The pause, as a multiple of the time that the count took."""


class Gauges:
    """Updates the metrics of one node.

    Args:
        scrubber, comparison: check the node's records for damage, and against other members; metrics show their last runs.
        has_votes: whether its cluster needs a quorum: true with Raft, and false on an external store.

    Attributes:
        turnover: notices frequent elections, and members that an external store has forgotten.
    """

    def __init__(
        self, node: LocalNode, jobs: JobRunner, scrubber: Scrubber, comparison: Comparison, *, has_votes: bool = True
    ) -> None:
        self._node = node
        self._has_votes = has_votes
        self._metrics = node.pipeline.metrics
        self._overload = OverloadWatch(node)
        self.turnover = Turnover()
        # This counter calls its `watcher` whenever it grows.
        self._metrics.raft_leader.watcher = lambda: self.turnover.elected(
            node.replica.term, node.store.monotonic_seconds()
        )
        self._unhealthy_since: dict[str, float] = {}
        self._follow_consensus(scrubber, comparison)
        self._follow_health()
        self._follow_records()
        self._follow_providers(jobs)

    def _follow_consensus(self, scrubber: Scrubber, comparison: Comparison) -> None:
        metrics = self._metrics
        node = self._node
        peers = node.membership.peers
        metrics.active.follow(lambda: node.leads)
        metrics.unsealed.follow(lambda: not node.is_sealed)
        metrics.last_scrub.follow(lambda: int(scrubber.completed_seconds))
        metrics.last_comparison.follow(lambda: int(comparison.completed_seconds))
        metrics.raft_peers.follow(lambda: len(peers()))
        metrics.raft_applied_index.follow(lambda: node.store.overlay.applied_index)
        metrics.raft_commit_index.follow(lambda: node.membership.committed_index)
        metrics.raft_term.follow(lambda: node.replica.term)
        metrics.autopilot_healthy.follow(lambda: all(peer.is_healthy for peer in peers()))
        metrics.node_healthy.follow(lambda: {peer.node_id: peer.is_healthy for peer in peers()})
        metrics.failure_tolerance.follow(lambda: failure_tolerance(peers(), has_votes=self._has_votes))
        metrics.store_available.follow(lambda: not node.membership.store_fault)
        metrics.follower_silence.follow(self._silence_milliseconds)
        metrics.follower_delta.follow(self._entries_behind)

    def _silence_milliseconds(self) -> dict[str, float]:
        return {peer.node_id: peer.last_contact_seconds * 1e3 for peer in self._others() if peer.last_contact_seconds}

    def _entries_behind(self) -> dict[str, float]:
        membership = self._node.membership
        return {peer.node_id: max(0, membership.committed_index - peer.last_index) for peer in self._others()}

    def _follow_health(self) -> None:
        metrics = self._metrics
        health = self._node.health
        peers = self._node.membership.peers
        metrics.healthy.follow(lambda: not health.fault)
        metrics.conditions.follow(lambda: {check.label: bool(health.message(check)) for check in NODE_CHECKS})
        metrics.clock_offset.follow(lambda: self._node.replica.clocks.compare().offset_ns / 1e9)
        metrics.sealed_members.follow(lambda: sum(peer.keeps_up and peer.is_sealed is True for peer in peers()))
        metrics.snapshot_interval.follow(lambda: self._snapshots().interval_seconds)
        metrics.snapshot_age.follow(self._snapshot_age_seconds)

    def _snapshots(self) -> SnapshotStatus:
        for peer in self._node.membership.peers():
            if peer.node_id == self._node.node_id:
                return peer.snapshots
        return SnapshotStatus()

    def _snapshot_age_seconds(self) -> float:
        saved_seconds = self._snapshots().scheduled_seconds
        return max(0.0, self._node.store.wall_ns() / 1e9 - saved_seconds) if saved_seconds else 0.0

    def _others(self) -> list[Peer]:
        """Return the other members. Empty unless this node leads, because only the leader hears from all."""
        if not self._node.leads:
            return []
        return [peer for peer in self._node.membership.peers() if not peer.is_leader]

    def _follow_records(self) -> None:
        metrics = self._metrics
        metrics.barrier_get.follow(lambda: self._timings().get)
        metrics.barrier_put.follow(lambda: self._timings().put)
        metrics.barrier_delete.follow(lambda: self._timings().delete)
        metrics.barrier_list.follow(lambda: self._timings().list)

    def _follow_providers(self, jobs: JobRunner) -> None:
        def by_mount(read: Callable[[ProviderHealth], float]) -> Callable[[], dict[str, float]]:
            return lambda: {each.mount_path: read(each) for each in jobs.resources(ProviderHealth)}

        self._metrics.provider_healthy.follow(by_mount(lambda health: health.is_healthy))
        self._metrics.provider_failures.follow(by_mount(lambda health: health.failures))
        self._metrics.provider_last_call.follow(by_mount(lambda health: health.last_call_seconds * 1e3))

    def _timings(self) -> Timings:
        view = self._node.reading_if_unsealed()
        return view.barrier.timings if view else Timings()

    def start(self, scope: Scope) -> None:
        """Update the metrics of the active node."""
        scope.defer(lambda: self._metrics.num_leases.set(0))
        scope.defer(lambda: self._metrics.num_irrevocable_leases.set(0))
        scope.defer(self._unhealthy_since.clear)
        self.turnover.seen.clear()
        scope.spawn(self._run())

    def unhealthy_seconds(self, node_id: str) -> float:
        """Return for how long this active node has seen another member unhealthy."""
        now_seconds = self._node.store.monotonic_seconds()
        return now_seconds - self._unhealthy_since.get(node_id, now_seconds)

    async def _run(self) -> None:
        count_again_seconds = 0.0  # the earliest time of the next count of leases
        seen_index = -1  # the applied index in the previous round; -1 differs from every index
        counted_version = -1  # the same for `_leases_version` at the previous count
        while True:
            began_seconds = self._node.store.monotonic_seconds()
            index = self._node.store.overlay.applied_index
            self._observe_members(began_seconds)
            if index != seen_index:
                seen_index = index
                self._count_irrevocable()
                self._overload.check_commits()
            if began_seconds >= count_again_seconds and (version := self._leases_version()) != counted_version:
                counted_version = version
                try:
                    self._metrics.num_leases.set(await self.count_leases())
                except StorageError as error:
                    self._node.failure(error)
                took_seconds = self._node.store.monotonic_seconds() - began_seconds
                count_again_seconds = began_seconds + PAUSE_FACTOR * took_seconds
            await asyncio.sleep(POLL_SECONDS)

    def _observe_members(self, now_seconds: float) -> None:
        """Note the last contact of each other member, and since when it has been unhealthy without a break."""
        earlier = self._unhealthy_since.copy()
        self._unhealthy_since.clear()
        for peer in self._others():
            if peer.last_contact_seconds:
                self._metrics.raft_last_contact.observe(peer.last_contact_seconds * 1e3)
            if not peer.is_healthy:
                self._unhealthy_since[peer.node_id] = earlier.get(peer.node_id, now_seconds)
        if not self._has_votes:
            self.turnover.observe(self._node.membership.peers(), now_seconds)

    def _leases_version(self) -> int:
        """Return a number that changes whenever the table of expiry does; 0 on a sealed node."""
        view = self._node.reading_if_unsealed()
        return view.transaction.version_of([area_id(view.barrier, TABLE_EXPIRY)]) if view else 0

    def _count_irrevocable(self) -> None:
        try:
            if view := self._node.reading_if_unsealed():
                self._metrics.num_irrevocable_leases.set(Jobs(view).count_failing(IRREVOCABLE_MAX))
        except StorageError as error:
            self._node.failure(error)

    async def count_leases(self) -> int:
        """Return the number of leases; changes during the count may be missed."""
        count = 0
        cursor = b""
        while view := self._node.reading_if_unsealed():
            keys = view.transaction.keys(area_id(view.barrier, TABLE_EXPIRY), cursor, BATCH_LEASES)
            count += len(keys)
            if len(keys) < BATCH_LEASES:
                break
            cursor = keys[-1] + b"\0"  # the lowest possible key after the last one
            await asyncio.sleep(0)
        return count
