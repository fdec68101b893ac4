"""The trial period of an upgrade: the active node decides when the cluster version rises.

The *cluster version* is the lowest protocol that a member may run (`cluster/features.py`). Until it rises to this program's
`PROTOCOL`, the nodes can return to the old release. Raising it *finishes* the upgrade, which happens by itself after a
*trial* of three days. The trial begins when all members run the new release; before that, the cluster is *mixed*. An
operator's *hold* keeps the version until they finish the upgrade themselves. A DR secondary has no trial, because it follows
its primary.

The active node counts its own running time, so neither a stop nor a wrong clock shortens the trial. Once a minute, it
*renews* the record `Trial`: it adds the time that has passed, and notes the cluster's time. That record is *local*: all
members have it, but it is not copied to DR secondaries.

The old release keeps that record, but does not renew it. So a new leader compares the time of the last log entry with that of
the last renewal. If they are far apart, the old release has led meanwhile, and the trial starts again. See
docs/internals/adr/0052-upgrade-trial.md.
"""

import asyncio
import contextlib
import logging
from collections.abc import Coroutine
from typing import Any, Final

from msgspec import Struct, structs

from conclave.cluster.errors import ClusterError
from conclave.cluster.features import PROTOCOL
from conclave.cluster.replica import Peer
from conclave.core.local_node import LocalNode
from conclave.core.scope import Scope
from conclave.core.state.local_records import read_fixed, replication_key, store_fixed
from conclave.core.state.view import AREA_CLUSTER, StateView
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
from conclave.sdk.errors import Unavailable
from conclave.storage.errors import StorageError

log = logging.getLogger(__name__)

TRIAL_KEY: Final = replication_key("upgrade")
SHARED_HOLD: Final = "upgrade-hold"
"""A replicated copy of the primary's hold, which binds a secondary once it is promoted."""
TRIAL_SECONDS: Final = 3 * 86_400
CHECK_SECONDS: Final = 0.5
RENEWAL_SECONDS: Final = 60
UNRENEWED_SECONDS_MAX: Final = 90
"""After a longer time without a renewal, the active node was suspended, or ran the old release."""


class Trial(Struct, array_like=True, frozen=True):
    """The records `TRIAL_KEY` and `SHARED_HOLD`. New fields go last, with defaults."""

    cluster_version: int  # the version before the upgrade; the record is ignored once the cluster has another
    is_held: bool = False
    protocol: int = 0  # the protocol that is on trial; 0: the trial has not begun
    elapsed_seconds: float = 0.0  # of the trial, up to the last renewal
    renewed_ns: int = 0  # the cluster's time at the last renewal


def upgrade_status(node: LocalNode) -> dict[str, Any]:
    """Return the response of `sys/upgrade`, as far as this unsealed node knows. It needs no leader."""
    view = node.reading()
    trial = _read(node, view)
    state = _upgrade_state(node, trial)
    finish_time = None
    if state == "trial" and not node.role.is_secondary:
        finish_time = _finish_time(view, trial)
    return {
        "cluster_version": trial.cluster_version,
        "finish_time": finish_time,
        "held": trial.is_held,
        "protocol_version": PROTOCOL,
        "refused": [peer.node_id for peer in node.membership.peers() if _is_below(peer, trial.cluster_version)],
        "state": state,
        "waiting_for": obstacles(node) if trial.cluster_version < PROTOCOL else {},
    }


def _upgrade_state(node: LocalNode, trial: Trial) -> str:
    # The cluster already has this node's protocol. If a member has a newer one, the next upgrade has begun.
    if trial.cluster_version >= PROTOCOL:
        has_newer_member = any((peer.protocol or 0) > PROTOCOL for peer in node.membership.peers())
        return "mixed" if has_newer_member else "finished"
    if _is_mixed(node, trial):
        return "mixed"
    return "held" if trial.is_held else "trial"


def _finish_time(view: StateView, trial: Trial) -> str:
    """Return when the trial will end if nothing interrupts it, in whole seconds."""
    since_renewal_ns = 0
    if trial.protocol:  # The trial has begun.
        since_renewal_ns = min(view.now_ns - trial.renewed_ns, UNRENEWED_SECONDS_MAX * NANOSECONDS)
    remaining_ns = int((TRIAL_SECONDS - trial.elapsed_seconds) * NANOSECONDS) - since_renewal_ns
    finish_ns = view.wall_ns + max(0, remaining_ns)
    return rfc3339(finish_ns // NANOSECONDS * NANOSECONDS)


def obstacles(node: LocalNode) -> dict[str, str]:
    """Return why the upgrade cannot finish now, by node id."""
    return {peer.node_id: reason for peer in node.membership.peers() if (reason := _obstacle(peer))}


def set_hold(node: LocalNode, view: StateView, *, is_held: bool) -> None:
    """Store whether the present cluster version stays until an operator finishes the upgrade."""
    # The new record has no trial, so any counted time is lost.
    trial = Trial(node.membership.cluster_version(), is_held)
    store_fixed(view, TRIAL_KEY, trial)
    if not node.role.is_secondary:
        view.area(AREA_CLUSTER).put(SHARED_HOLD, trial)


async def finish_unless_held(node: LocalNode) -> None:
    """Finish the upgrade, unless an operator or a member prevents that. The caller checks the cluster version."""
    if not (obstacles(node) or _read(node, node.reading()).is_held):
        with contextlib.suppress(ClusterError):
            await node.membership.finish_upgrade()


def run_trial(node: LocalNode, scope: Scope) -> Coroutine[Any, Any, None] | None:
    """Return the active node's work during an upgrade; None without one.

    Call it before that node writes anything, because it notes the time of the last entry from earlier leaders.
    """
    return _Timer(node, scope).run() if node.membership.cluster_version() < PROTOCOL else None


class _Timer:
    """Counts the time of one active node."""

    def __init__(self, node: LocalNode, scope: Scope) -> None:
        self._node = node
        self._scope = scope
        # The time of the last entry before this node became active; None once `_count` has brought the record up to date.
        self._inherited_ns: int | None = node.store.overlay.now_ns
        self._counted_at = node.store.monotonic_seconds()  # The running time since then is not in the record yet.

    async def run(self) -> None:
        node = self._node
        while node.membership.cluster_version() < PROTOCOL:
            try:
                with contextlib.suppress(ClusterError, Unavailable):  # The next check repeats it.
                    if await self._count() >= TRIAL_SECONDS:
                        await finish_unless_held(node)
            except StorageError as error:
                node.failure(error)
            await asyncio.sleep(CHECK_SECONDS)  # The members' versions and seals are polled.
        log.info("the upgrade is finished; older versions cannot run any more", extra={"protocol": PROTOCOL})

    async def _count(self) -> float:
        """Renew the record if that is due, and return the seconds of the trial that have certainly passed."""
        node = self._node
        view = node.writing(self._scope)
        before = _read(node, view)
        # A primary's hold may lack its replicated copy, for example after a restore. Then the copy is written again.
        if before.is_held and not (node.role.is_secondary or _is_hold_shared(node, view)):
            await node.commit(self._scope, lambda step: set_hold(node, step, is_held=True))
            return 0.0
        if (trial := self._next(before, view.now_ns)) != before:
            self._counted_at = node.store.monotonic_seconds()
            if not await node.commit(self._scope, lambda step: store_fixed(step, TRIAL_KEY, trial)):
                return 0.0
        self._inherited_ns = None
        return trial.elapsed_seconds

    def _next(self, trial: Trial, now_ns: int) -> Trial:
        """Return the record as it should be now: without a trial, at the start of one, unchanged, or with more time."""
        # The first matching row applies:
        #
        #   the upgrade is held, this is a secondary, or the cluster is mixed      no trial; any counted time is lost
        #   no trial of this protocol has begun, or the old release has led        a trial that starts now
        #   this leader has counted less than `RENEWAL_SECONDS` since its renewal  unchanged
        #   otherwise                                                              renewed, with more time
        if trial.is_held or self._node.role.is_secondary or _is_mixed(self._node, trial):
            return Trial(trial.cluster_version, trial.is_held)
        # Only a new leader checks how long earlier leaders wrote entries without a renewal.
        unrenewed_ns = 0 if self._inherited_ns is None else abs(self._inherited_ns - trial.renewed_ns)
        if trial.protocol != PROTOCOL or unrenewed_ns > UNRENEWED_SECONDS_MAX * NANOSECONDS:
            log.info("the trial period of the upgrade begins; see `conclave operator upgrade status`")
            return Trial(trial.cluster_version, protocol=PROTOCOL, renewed_ns=now_ns)
        # The limit keeps a suspension of this node from counting in full.
        seconds = min(self._node.store.monotonic_seconds() - self._counted_at, UNRENEWED_SECONDS_MAX)
        # A new leader renews at once, and then each minute.
        if seconds < RENEWAL_SECONDS and self._inherited_ns is None:
            return trial
        return structs.replace(trial, elapsed_seconds=trial.elapsed_seconds + seconds, renewed_ns=now_ns)


def _read(node: LocalNode, view: StateView) -> Trial:
    """Return the trial for the present cluster version. Except on a secondary, `SHARED_HOLD` overrides the local record."""
    version = node.membership.cluster_version()
    stored = read_fixed(view, TRIAL_KEY, Trial)
    if not node.role.is_secondary and _is_hold_shared(node, view):
        return Trial(version, is_held=True)
    return stored if stored and stored.cluster_version == version else Trial(version)


def _is_hold_shared(node: LocalNode, view: StateView) -> bool:
    return view.area(AREA_CLUSTER).recall(SHARED_HOLD, Trial) == Trial(node.membership.cluster_version(), is_held=True)


def _is_mixed(node: LocalNode, trial: Trial) -> bool:
    """Tell whether a member runs an older protocol than this node."""
    for peer in node.membership.peers():
        # A member that this node has not heard from counts with `trial.protocol`, which is 0 before the trial. So it keeps a
        # trial from beginning, but does not end one.
        protocol = trial.protocol if peer.protocol is None else peer.protocol
        if protocol < PROTOCOL:
            return True
    return False


def _is_below(peer: Peer, version: int) -> bool:
    return peer.protocol is not None and peer.protocol < version


def _obstacle(peer: Peer) -> str:
    if _is_below(peer, PROTOCOL):
        return "runs an older version"
    if peer.protocol is None or not peer.keeps_up:
        return "is unreachable or far behind"
    return "is sealed" if peer.is_sealed else ""
