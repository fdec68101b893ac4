"""Keeps the dates of past events the same when the wall clock is set.

Records store the cluster's time, which ignores jumps of the wall clock. The *offset* (`ahead_ns`) is the cluster's time minus
the wall clock, and a stored time minus the offset is its date. Suppose that a token is created at 10:00, and the wall clock
is later set back by an hour. With the new offset, the token would seem to be from 9:00. So the record `OFFSETS` lists each
change as (the cluster's time, the new offset), oldest first, and `StateView.ahead_at` finds the offset of a past time
there.

No lifetime depends on this record. It describes the stored times, so a restore and a secondary take it with them.
"""

from conclave.cluster.clock_steps import STEP_NS_MIN, STEPS_MAX
from conclave.core.state.clock import stepped_offsets
from conclave.core.state.view import AREA_CLUSTER, OFFSETS, Offsets, StateView


def is_offset_new(view: StateView) -> bool:
    """Tell whether `note_offset` is due."""
    recorded_ahead_ns = 0
    if changes := view.offsets:
        _since_ns, recorded_ahead_ns = changes[-1]
    return abs(view.ahead_ns - recorded_ahead_ns) >= STEP_NS_MIN


def note_offset(view: StateView) -> None:
    """Record the present offset. If it is 0, the earlier ones came from wrong clocks, and are dropped."""
    earlier = _earlier_changes(view)
    present = (view.now_ns, view.ahead_ns)
    changes = [*earlier, present] if view.ahead_ns else [present]
    while len(changes) > STEPS_MAX:
        del changes[_index_of_smallest(changes)]
    view.area(AREA_CLUSTER).put(OFFSETS, Offsets(changes))


def _earlier_changes(view: StateView) -> list[tuple[int, int]]:
    # Release 0.4.0 did not write `OFFSETS`, but its records of the clock's jumps imply some changes. Those count if they are
    # later than the last recorded change.
    recorded = view.offsets
    implied = stepped_offsets(view)
    if not recorded:
        return implied
    last_since_ns, _ahead_ns = recorded[-1]
    later = [(since_ns, ahead_ns) for since_ns, ahead_ns in implied if since_ns > last_since_ns + STEP_NS_MIN]
    return [*recorded, *later]


def _index_of_smallest(changes: list[tuple[int, int]]) -> int:
    """Return the index of the change that has moved the offset least, apart from the first and the last."""
    offsets_ns = [ahead_ns for _since_ns, ahead_ns in changes]
    return min(range(1, len(changes) - 1), key=lambda at: abs(offsets_ns[at] - offsets_ns[at - 1]))


def note_import(view: StateView) -> None:
    """Let the present offset hold for all earlier times, because an import converts its dates with that one."""
    if view.offsets:
        view.area(AREA_CLUSTER).put(OFFSETS, Offsets([(view.now_ns, view.ahead_ns)]))
