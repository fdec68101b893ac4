"""One node's part in replication for disaster recovery (DR), as the routes use it.

A *primary* cluster writes its log to an *archive* in a bucket, in numbered *segments*. On a *secondary* cluster, the active
node runs a `Follower`, which replays them. *Pairing* connects a secondary to its primary, and *promotion* makes it a primary
itself. A secondary's *position* is the last segment that it has applied; the API has Vault's word "WAL" for a segment.

The follower's module is imported only on a secondary.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

from conclave.cluster.health import Check
from conclave.core.local_node import Event
from conclave.core.node.forwarding import NO_LEADER
from conclave.core.node.vault import Vault
from conclave.core.scope import ENDED, Scope
from conclave.core.state.clock import undecided_ns
from conclave.core.state.state_machine import result_of
from conclave.core.state.view import StateView
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
from conclave.sdk.errors import InvalidRequest
from conclave.system.backup.archive_settings import read_pairings
from conclave.system.backup.archiving.service import Archives
from conclave.system.backup.snapshots import Snapshots
from conclave.system.replication.primary_time import early_expiry_seconds, expiry_warnings, pause_warnings
from conclave.system.replication.records import Progress, idle_reason, read_progress, read_upstream
lazy from conclave.system.backup.archiving.status import Status
lazy from conclave.system.replication.follower import Follower
lazy from conclave.system.replication.promotion import promote
lazy from conclave.system.replication.settings import differences

NOT_A_SECONDARY: Final = "this cluster is not a DR secondary"
END_UNKNOWN: Final = "the active node has not found the end of the archive yet"
PROMOTED: Final = "this cluster is the DR primary already"


class Replication:
    """Runs a follower while this node is the active node of a secondary, and describes the cluster's replication."""

    def __init__(self, vault: Vault, snapshots: Snapshots, archives: Archives) -> None:
        self.vault = vault
        self.snapshots = snapshots
        self.archives = archives
        self._follower: Follower | None = None
        self._task: asyncio.Task[None] | None = None
        self._changing = asyncio.Lock()
        self._scope = ENDED  # a closed scope; `start` sets one that is open while this node is the active one
        metrics = vault.pipeline.metrics
        metrics.replication_lag.follow(self._gauge(lambda status: status["lag_seconds"]))
        metrics.replication_failing.follow(self._gauge(lambda status: status["connection_state"] != "ready"))
        metrics.replication_applied.follow(self._gauge(lambda status: status["last_remote_wal"]))

    def start(self, scope: Scope) -> None:
        """Follow the primary whenever the cluster is a secondary, on the active node."""
        self._scope = scope
        scope.defer(self._adapt)  # When the scope ends, this drops the follower.
        self.vault.subscribe(scope, Event.ROLE_CHANGED, self._adapt)
        self._adapt()

    @property
    def _leads_secondary(self) -> bool:
        return self.vault.role.is_secondary and self._scope.is_open

    @property
    def is_changing(self) -> bool:
        """Whether a pairing or a promotion is in progress."""
        return self._changing.locked()

    def _adapt(self) -> None:
        """Start or cancel the follower, so that it runs exactly while it should."""
        is_wanted = self._leads_secondary and not self.is_changing
        if is_wanted and self._task is None:
            self._follower = self._new_follower()
            self._task = self._scope.spawn(self._follower.run())
        elif not is_wanted and self._task is not None:
            self._task.cancel()
            self._task = self._follower = None

    def _new_follower(self) -> Follower:
        return Follower(self.vault, self._scope, self.snapshots.spool_directory, self.archives.allowed_paths)

    @contextlib.asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Stop the follower during a block that changes the role or the primary. Only one such block runs at a time.

        The role may change while this waits, so the block must check the role itself.
        """
        try:
            async with self._changing:
                if task := self._task:
                    self._adapt()  # This cancels the task, because `is_changing` is now true.
                    await asyncio.wait([task])
                await result_of(self.vault.store.settled)  # The follower's last proposals may still be in flight.
                yield
        finally:
            self._adapt()

    async def promote(self, *, is_forced: bool, ignores_claim: bool) -> tuple[Progress, list[str]]:
        """Promote this cluster; return its last position, and warnings, of which some can be empty strings."""
        async with self.paused():
            if not self._scope.is_open:
                raise self.vault.unavailable(NO_LEADER)
            if not self.vault.role.is_secondary:
                raise InvalidRequest(PROMOTED if self.vault.role.is_primary else NOT_A_SECONDARY)
            follower = self._new_follower()
            # A promotion first *claims* the archive as its new owner. `is_forced` proceeds if the archive cannot be used.
            # `ignores_claim` proceeds if another cluster has claimed it, or if a claim cannot be verified.
            warning = await promote(follower, is_forced=is_forced, ignores_claim=ignores_claim)
            assert follower.promoted_at is not None, "any other outcome is an error"
            return follower.promoted_at, [warning, *follower.warnings]

    async def status(self) -> dict[str, Any]:
        """Describe the replication, on the active node. Clients without a token can read this."""
        archiver = self.archives.archiver
        role = self.vault.role
        archive_status = await archiver.status(role.archive) if archiver and role.is_primary else None
        role = self.vault.role  # It may have changed meanwhile.
        if not (role.is_primary or role.is_secondary):
            return {"mode": role.mode.value}
        common = {"mode": role.mode.value, "cluster_id": role.cluster_id, "archive": role.archive}
        return common | (self._primary_status(archive_status) if role.is_primary else self._secondary_status())

    def _primary_status(self, status: Status | None) -> dict[str, Any]:
        view = self.vault.reading()
        head = status.head if status else None  # the last stored segment
        if head:
            generation = head.generation
        elif status:
            generation = status.settings.generation
        else:
            generation = 0
        return {
            "state": "running",
            "known_secondaries": sorted(read_pairings(view)),
            "last_dr_wal": head.number if head else 0,
            "lag_seconds": _age_seconds(view, head.until_ns if head else 0),
            "external_calls_wait": bool(self.vault.role_gate.waiting_reason),
            "generation": generation,
            "reason": self._primary_reason(status),
        }

    def _primary_reason(self, status: Status | None) -> str:
        """Return the most important reason why a primary does not work normally; "" if it does."""
        if waiting_reason := self.vault.role_gate.waiting_reason:
            return waiting_reason
        if status is None:
            return END_UNKNOWN
        if status.state != "running":
            fault = self.vault.health.message(Check.ARCHIVE)
            if fault:
                return fault
        return "" if status.head else END_UNKNOWN

    def _secondary_status(self) -> dict[str, Any]:
        view = self.vault.reading()
        progress = read_progress(view)
        upstream = read_upstream(view)
        why_idle = idle_reason(view)
        fault = self._follower.fault if self._follower else ""
        pairing_may_end_fault = self._follower is not None and self._follower.pairing_may_help
        if why_idle:
            connection_state = "idle"
        elif fault:
            connection_state = "transient_failure"
        else:
            connection_state = "ready"
        return position_of(progress) | {
            "state": "idle" if why_idle else "stream-wals",
            "connection_state": connection_state,
            "secondary_id": upstream.secondary_id if upstream else "",
            "known_secondaries": [],
            # On a former primary, the segment that completed its demotion; otherwise 0.
            "last_dr_wal": self.vault.role.last_segment,
            "lag_seconds": _age_seconds(view, progress.until_ns),
            "pairing_may_help": bool(why_idle) or pairing_may_end_fault,
            "superseded": progress.is_superseded,
            "generation": progress.generation,
            # How this cluster's archives differ from the primary's, and a warning for each of the two summands below.
            "differences": differences(view) + expiry_warnings(view) + pause_warnings(view),
            # How much too early tokens would expire after a promotion. The first summand is how far the primary's cluster
            # time is behind this cluster's (`primary_time.py`). The second is a jump of the primary's wall clock that may
            # have been a pause, until the operator decides that.
            "early_expiry_seconds": early_expiry_seconds(view) + undecided_ns(view) // NANOSECONDS,
            "reason": why_idle or fault,
        }

    def _gauge(self, read: Callable[[dict[str, Any]], float]) -> Callable[[], dict[str, float]]:
        """Return the source of a metric: one value of a secondary's status, by its archive; nothing on other nodes."""

        def values() -> dict[str, float]:
            if not self._leads_secondary:
                return {}
            return {self.vault.role.archive: read(self._secondary_status())}

        return values


def position_of(progress: Progress) -> dict[str, Any]:
    """Return a secondary's position as the API shows it."""
    time = rfc3339(progress.until_ns) if progress.until_ns else None
    return {"last_remote_wal": progress.number, "last_remote_time": time}


def _age_seconds(view: StateView, date_ns: int) -> float:
    if not date_ns:
        return 0
    return round(max(0, view.wall_ns - date_ns) / 1e9, 3)
