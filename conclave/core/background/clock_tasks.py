"""Background work: after the wall clock was set, a restore or an upgrade, schedules the `clock_task` of each mount.

An engine may have stored dates that are wrong after such an event; the PKI engine, for example, then refreshes its CRLs.

A *round* visits all mounts, a few in each step of `scheduler.py`. Two records of `core/state/clock.py` tell if one is due:

* `NOTIFIED` has the *offset*, the cluster's time minus the wall clock, as of the last round. Setting the wall clock changes
  the present offset, so that the two differ.
* `RESTORED` has `is_notified`, which a restore or an upgrade clears.

The end of a round updates both records. The position of a round is only in memory, so the next leader repeats an unfinished
round. When the offset changes, the scheduler replaces `ClockTasks` with a new instance.
"""

from typing import Final

from conclave.cluster.clocks import TOLERANCE_NS
from conclave.core.leases.jobs import Job, JobKind, Jobs
from conclave.core.routing.mounts import FIXED_PATHS, Mount
from conclave.core.state.clock import NOTIFIED, RESTORED, Restore, last_restore, store_offset, stored_offset_ns
from conclave.core.state.view import AREA_CLUSTER, AREA_MOUNTS, AREA_NAMESPACES, StateView

NOTIFIED_MAX: Final = 64
"""Mounts examined by one step."""
CHANGE_NS_MIN: Final = 2 * TOLERANCE_NS
"""The smallest change of the offset that starts a round. A new leader, with its own wall clock, can cause a smaller one."""


class ClockTasks:
    """The round through the mounts of all namespaces.

    Attributes:
        ahead_ns: the cluster's time minus the wall clock, at the start of the round.
        is_waiting: whether the last step has met an engine that is being imported.
    """

    def __init__(self, ahead_ns: int) -> None:
        self.ahead_ns = ahead_ns
        self.is_waiting = False
        self._restored_ns = 0  # the time of the last restore that `step` has seen
        # The namespaces to visit next: each id with a cursor in its mounts. "" is the root namespace, and b"" the start.
        self._places = [("", b"")]
        self._cursor: bytes | None = b""  # in the list of namespaces; None at its end

    def step(self, root: StateView, limit: int) -> int:
        """Examine at most `limit` mounts; return 1 if another step should follow, or 0 if nothing is left to do now."""
        restore = last_restore(root)
        if restore.time_ns != self._restored_ns:  # A restore has replaced the mounts, so the round starts again.
            self._restored_ns = restore.time_ns
            self._places = [("", b"")]
            self._cursor = b""
        if restore.is_notified and abs(self.ahead_ns - stored_offset_ns(root, NOTIFIED)) < CHANGE_NS_MIN:
            # No round is due.
            return 0
        if self._places:
            self._visit(root, limit)
        elif self._cursor is not None:
            ids, cursor = root.area(AREA_NAMESPACES).directory.list_piece("id", self._cursor, limit=limit)
            self._places = [(each, b"") for each in ids]
            self._cursor = cursor or None
        else:  # All namespaces are visited, so the round ends.
            store_offset(root, NOTIFIED, self.ahead_ns)
            root.area(AREA_CLUSTER).put(RESTORED, Restore(restore.time_ns, is_notified=True))
        return 0 if self.is_waiting else 1

    def _visit(self, root: StateView, limit: int) -> None:
        """Schedule the clock tasks of the next `limit` mounts of one namespace, unless an engine is still loading."""
        namespace_id, start = self._places.pop()
        self.is_waiting = False
        view = root.of(namespace_id)
        if view is None or view.namespace.is_deleting:
            return
        area = view.area(AREA_MOUNTS)
        names, cursor = area.directory.list_piece("", start, limit=limit)
        found = (area.get(name, Mount) for name in names)
        mounts = [mount for mount in found if mount and mount.path not in FIXED_PATHS]
        self.is_waiting = any(map(view.is_loading, mounts))
        if self.is_waiting:
            self._places.append((namespace_id, start))  # The next step repeats these mounts.
            return
        if cursor:
            self._places.append((namespace_id, cursor))
        for mount in mounts:
            engine = view.engine_of(mount)
            if engine and engine.clock_task:
                Jobs(view).plan(Job(JobKind.TASK, engine.clock_task, mount.uuid, root.now_ns))
