"""The cluster's time, by which tokens and leases expire. Pure.

Wall clocks can be wrong, and can jump. The cluster's time never goes back, so if it followed a wrong jump forward, lifetimes
would end permanently and on all nodes. Therefore:

* After the start of a node, the wall clock gives only an estimate, which a correction replaces. The time *settles* when the
  node learns it from a settled member, or leads with a wall clock that neither the members nor the log contradict.
* A settled time runs at a steady rate. It follows small changes of the wall clock slowly, and large ones not at all.
  A step forward is recorded instead, and shortens the lifetimes that began before it (`cluster/clock_steps.py`).
* A standby follows the active node, not its own wall clock.
* It is never before the time of the last entry.

Only another cluster's state can bring an earlier time, together with all lifetimes (`Stage.REWIND`).

`ClusterClock` keeps the time on one node. The functions before it keep the records that relate that time to the wall clock.
`system/lifecycle/clocks/timekeeper.py` steers the `ClusterClock`. See docs/internals/adr/0037-clocks.md.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct, msgpack, structs

from conclave.cluster.clock_steps import (
    STEP_NS_MIN,
    Steps,
    corrected,
    extended,
    length_since_ns,
    newest,
    resized,
    shortened,
    uncorrected_ns,
)
from conclave.cluster.clocks import TOLERANCE_NS, Progress, Sample
from conclave.core.state.view import AREA_CLUSTER, StateView

# To *slew* is to remove a small difference gradually, by letting the time run slightly faster or slower.
SLEW_DIVISOR: Final = 10
"""An adjustment takes ten times as long as the difference."""
SLEWED_NS_MAX: Final = 60 * 10**9
"""A larger difference stays, because adjusting it would falsify lifetimes for long."""
MARK_NS: Final = 10 * 10**9
"""After this time without entries, the active node writes one that has only its time."""
UNMARKED_NS_MAX: Final = MARK_NS + 2 * 10**9
"""How far the time may have got beyond the last entry before all nodes stopped."""
# The *offset*, `ahead_ns`, is the cluster's time minus the wall clock. An operator *accepts* the present offset with a
# *reset*, a write to `sys/clock/reset`.
ACCEPTED: Final = "clock-accepted"
"""The offset when an operator last declared the wall clocks right. A restore keeps it, like the cluster's time."""
NOTIFIED: Final = "clock-notified"
"""The offset when the engines' clock tasks, which repair stored dates, were last scheduled (`background/clock_tasks.py`)."""
RESTORED: Final = "restored"
# A *gap* is a long period without entries. It may come from clocks that were ahead at a start, so `cautious_wall_ns` leaves
# it out for `GAP_WAIT_NS`.
GAPS: Final = "clock-gaps"
"""Recent periods without entries. Each was a stop of the cluster, or a start with clocks that were ahead."""
GAP_NS_MIN: Final = 300 * 10**9
"""A shorter period counts at once."""
GAP_WAIT_NS: Final = 7 * 86_400 * 10**9
"""How long the cluster runs before a gap counts for deletions."""
UNDECIDED: Final = (
    "a primary's wall clock has stepped forward, and nobody has confirmed that as a pause. So its tokens are rejected "
    "early here, but not revoked. Before a promotion, follow the primary's warning cluster_time. After it, write "
    "primary_paused=true to sys/clock/reset if the clocks of all former primaries were right, or else false. "
    "Then check this cluster's own clocks"
)


# A *step* here is a recorded jump forward of the wall clock. If all nodes are paused for an hour, the offset falls by an
# hour, and a step of an hour is recorded. Earlier tokens are then rejected an hour sooner. But the clocks may just be wrong,
# so nothing is revoked for a step until an operator accepts that, too.
#
# A step is *unconfirmed* until the next reset, and a *correction*, which sets the wall clocks back, removes it. A step is
# *unaccepted* until a reset with `revokes`, and revokes no lease until then. After that pause, the record `ACCEPTED` has:
#
#                               ahead_ns   steps     unconfirmed_ns   unaccepted_ns
#   at first                    0          one, 1h   1h               1h
#   after a correction          0          none      0                0
#   or after a reset            -1h        one, 1h   0                1h
#   or a reset with `revokes`   -1h        one, 1h   0                0
class _Offset(Struct, array_like=True, frozen=True):
    """The cluster's time minus the wall clock. New fields go last, with defaults."""

    ahead_ns: int = 0
    # The record `NOTIFIED` uses only `ahead_ns` and `knows_steps`. The other fields belong to the record `ACCEPTED`.
    steps: Steps = ()
    unconfirmed_ns: int = 0  # the total length of the unconfirmed steps, which are the newest ones
    unaccepted_ns: int = 0  # the same for the unaccepted steps
    knows_steps: bool = False  # False if the record is from a release that records no steps
    # A DR secondary holds lifetimes that began on its primary, so it needs the primary's steps (`align_steps`). It cannot
    # tell whether the primary's unconfirmed steps were pauses or wrong clocks. So it stores a list of steps for each case,
    # until an operator decides (`decide_pause`). Tokens are rejected by `steps`, and leases are revoked by `lenient_steps`.
    received_ns: int = 0  # lifetimes that began before this time come from a primary; 0 without `if_paused`
    if_paused: Steps = ()  # replaces the steps up to `received_ns`, if that primary's unconfirmed steps were pauses

    @property
    def recorded_ahead_ns(self) -> int:
        """The accepted offset, less the steps since then."""
        return self.ahead_ns - self.unconfirmed_ns

    @property
    def started_ahead_ns(self) -> int:
        """The offset before all steps, if that is positive."""
        return max(0, self.recorded_ahead_ns + _total_ns(self.steps))

    @property
    def lenient_steps(self) -> Steps:
        """The steps if the primary has paused: `if_paused`, then those after `received_ns`. The total is that of `steps`."""
        if not self.if_paused:
            return self.steps
        later = tuple((at_ns, length_ns) for at_ns, length_ns in self.steps if at_ns > self.received_ns)
        # If the totals differ, as after a correction, `resized` cuts the newest of `if_paused`, or adds a step to it.
        change_ns = _total_ns(self.steps) - _total_ns(self.if_paused + later)
        return resized(self.if_paused, change_ns, self.received_ns) + later


def _total_ns(steps: Steps) -> int:
    return length_since_ns(steps, -1)  # -1 includes a step at the time 0; see `_is_inherited`


class _Gaps(Struct, array_like=True, frozen=True):
    """The record `GAPS`. New fields go last, with defaults."""

    ended_ns: int = 0  # of the last gap
    waiting: tuple[tuple[int, int], ...] = ()  # each gap's length, and the time until which `cautious_wall_ns` omits it


class Restore(Struct, array_like=True, frozen=True):
    """The record `RESTORED`: when the state last went back. New fields go last, with defaults."""

    time_ns: int = 0
    is_notified: bool = True  # the engines' clock tasks were scheduled since


def last_restore(view: StateView) -> Restore:
    return view.root.area(AREA_CLUSTER).recall(RESTORED, Restore) or Restore()


def note_restore(view: StateView) -> None:
    """Record that this state comes from a snapshot."""
    view.root.area(AREA_CLUSTER).put(RESTORED, Restore(view.now_ns, is_notified=False))


def request_clock_tasks(view: StateView) -> None:
    """Have the engines' clock tasks scheduled, as after a restore."""
    view.root.area(AREA_CLUSTER).put(RESTORED, Restore(last_restore(view).time_ns, is_notified=False))


def _gaps(view: StateView) -> _Gaps:
    return view.root.area(AREA_CLUSTER).get(GAPS, _Gaps) or _Gaps()


def note_gap(view: StateView, reached_ns: int) -> None:
    """Store the period since `reached_ns`, the time of the log's last entry, if it is a new gap."""
    gaps = _gaps(view)
    began_ns = max(reached_ns, gaps.ended_ns)
    if (gap_ns := view.now_ns - began_ns) >= GAP_NS_MIN:
        # Only the time in which the cluster runs counts as waiting. So the new gap postpones the end of each earlier wait.
        earlier = [(length_ns, due_ns + gap_ns) for length_ns, due_ns in gaps.waiting if due_ns > began_ns]
        view.root.area(AREA_CLUSTER).put(GAPS, _Gaps(view.now_ns, (*earlier, (gap_ns, view.now_ns + GAP_WAIT_NS))))


def _accepted(view: StateView) -> _Offset:
    return view.root.area(AREA_CLUSTER).recall(ACCEPTED, _Offset) or _Offset()


def stored_steps(view: StateView) -> Steps:
    """Return the recorded steps."""
    return _accepted(view).steps


def steps_of(view: StateView) -> Steps:
    """Return the steps that shorten lifetimes. A cluster's time that equals the wall clock has missed nothing."""
    return stored_steps(view) if view.ahead_ns else ()


def accepted_steps(view: StateView) -> Steps:
    """Return the steps by which leases are revoked; none while the wall clock has gone back since they were accepted."""
    if not steps_of(view) or shift_ns(view) > SLEWED_NS_MAX:
        return ()
    offset = _accepted(view)
    # The unaccepted steps are the newest ones, and `shortened` cuts from that end.
    return shortened(offset.lenient_steps, offset.unaccepted_ns)


def undecided_ns(view: StateView) -> int:
    """Return how much too early tokens are rejected if the primary has paused; 0 for a difference that adjusts itself."""
    if not view.ahead_ns:
        return 0
    offset = _accepted(view)
    if not offset.if_paused:
        return 0
    lenient = offset.lenient_steps
    # For a lifetime that began at each of these times: how much more `steps` shorten it than the lenient steps do.
    differences_ns = (length_since_ns(offset.steps, at_ns) - length_since_ns(lenient, at_ns) for at_ns, _ in lenient)
    early_ns = max(differences_ns, default=0)
    return early_ns if early_ns > SLEWED_NS_MAX else 0


def decide_pause(view: StateView, *, has_paused: bool) -> None:
    """Declare whether the unconfirmed steps of all former primaries were pauses. That alone revokes nothing."""
    old = _accepted(view)
    if has_paused:
        _store_steps(view, old.lenient_steps, if_paused=())
    else:
        # Leases now follow the stricter list. All its steps become unaccepted, so that none revokes a lease yet.
        _store_steps(view, old.steps, if_paused=(), unaccepted_ns=_total_ns(old.steps))


def _store_steps(view: StateView, steps: Steps, **fields: int | Steps) -> None:
    """Change the record `ACCEPTED`."""
    old = _accepted(view)
    new = structs.replace(old, steps=steps, **fields)
    if not steps or new.lenient_steps == steps:  # Both lists are the same, so an operator has nothing to decide.
        new = structs.replace(new, received_ns=0, if_paused=())
    # Without steps, `old` may be just the default for a missing record. It is stored anyway: a reset always leaves a record.
    if new != old or not steps:
        view.root.area(AREA_CLUSTER).put(ACCEPTED, new)


def missed_ns(view: StateView, since_ns: int) -> int:
    """Return how much the cluster's time has missed since `since_ns`: the total length of the later steps."""
    if not view.ahead_ns:
        return 0
    return length_since_ns(stored_steps(view), since_ns)


def after_steps(view: StateView, time_ns: int, set_ns: int) -> int:
    """Return a time that was set at `set_ns` as if the cluster's time had missed nothing since. 0 stays 0."""
    if not time_ns:
        return 0
    return max(1, time_ns - missed_ns(view, set_ns))  # at least 1, because 0 would mean never


def has_ended(view: StateView, expires_ns: int, granted_ns: int) -> bool:
    """Tell whether a lifetime is over, pauses included."""
    return expires_ns <= view.now_ns + missed_ns(view, granted_ns)


def ahead_then_ns(view: StateView, time_ns: int) -> int:
    """Return the cluster's time minus the wall clock at an earlier cluster's time."""
    return view.ahead_at(time_ns) if view.offsets else view.ahead_ns + missed_ns(view, time_ns)


def stepped_offsets(view: StateView) -> list[tuple[int, int]]:
    """Return `StateView.offsets` as far as the records of release 0.4.0 tell them."""
    offset = _accepted(view)
    newest_ahead_ns = offset.recorded_ahead_ns if offset.steps else stored_offset_ns(view, NOTIFIED)
    # Each step has lowered the offset by its length. The first entry, at the time 0, has the offset before the steps.
    times_ns = [0, *(at_ns for at_ns, _ in offset.steps)]
    return [(at_ns, newest_ahead_ns + length_since_ns(offset.steps, at_ns)) for at_ns in times_ns]


def unconfirmed_ns(view: StateView) -> int:
    """Return the length of the recorded steps since the last reset."""
    return _accepted(view).unconfirmed_ns


def unrecorded_ns(ahead_ns: int, accepted_ns: int, recorded_ns: int) -> int:
    """Return by how much `unconfirmed_ns` must grow or shrink to match the wall clock.

    Args:
        ahead_ns: the present offset.
        accepted_ns: the offset at the last reset.
        recorded_ns: the stored `unconfirmed_ns`.
    """
    stepped_ns = accepted_ns - ahead_ns  # how far the wall clock has moved forward since the last reset
    if stepped_ns < STEP_NS_MIN:  # No jump is left, so all unconfirmed steps are removed.
        return -recorded_ns
    change_ns = stepped_ns - recorded_ns
    return change_ns if abs(change_ns) >= STEP_NS_MIN else 0


def note_step(view: StateView) -> None:
    """Record a step forward of the majority's wall clock, or its correction."""
    old = _accepted(view)
    change_ns = unrecorded_ns(view.ahead_ns, old.ahead_ns, old.unconfirmed_ns)
    if not change_ns:
        return
    if change_ns > 0:
        at_ns = 0 if _is_inherited(view, change_ns) else view.now_ns
        steps = extended(old.steps, at_ns, change_ns)
    else:
        steps = corrected(old.steps, -change_ns, old.unconfirmed_ns)
    _store_steps(
        view, steps, unconfirmed_ns=old.unconfirmed_ns + change_ns, unaccepted_ns=old.unaccepted_ns + change_ns
    )
    # A correction can leave a record with only defaults. It is deleted, because a restore takes the snapshot's record only
    # if the live state has none.
    if _accepted(view) == _Offset():
        view.root.area(AREA_CLUSTER).delete(ACCEPTED)


def _is_inherited(view: StateView, step_ns: int) -> bool:
    """Tell whether a step happened under a release that records no steps, and that release has served since.

    The sign is that the older release has already stored the present offset in `NOTIFIED`. The time of the step is unknown
    then. So the step is recorded at the time 0, where it shortens no lifetime.
    """
    known = view.root.area(AREA_CLUSTER).get(NOTIFIED, _Offset)
    if known is None or known.knows_steps:
        return False
    return abs(known.ahead_ns - view.ahead_ns) < 2 * TOLERANCE_NS and step_ns > SLEWED_NS_MAX


def accept_clocks(view: StateView, *, revokes: bool = False) -> None:
    """Declare the wall clocks right. The steps stay, except as far as the clocks have gone back.

    With `revokes`, the steps are also accepted, so that the leases that they have ended are revoked.
    """
    note_step(view)
    old = _accepted(view)
    back_ns = max(0, shift_ns(view))  # how far the wall clock has gone back since the last reset
    unaccepted_ns = 0 if revokes else max(0, old.unaccepted_ns - back_ns)
    _store_steps(
        view, shortened(old.steps, back_ns), ahead_ns=view.ahead_ns, unconfirmed_ns=0, unaccepted_ns=unaccepted_ns
    )
    view.root.area(AREA_CLUSTER).put(GAPS, _Gaps(view.now_ns))


def adopt_offset(view: StateView, record: bytes | None, time_ns: int) -> bool:
    """Take a primary's record `ACCEPTED` if its cluster's time is far behind this one's; return whether it is.

    `time_ns` is the time of the primary's last known entry.
    """
    theirs = _decoded(record)
    is_behind = view.now_ns - _resumed_ns(theirs, time_ns, view.wall_ns) > SLEWED_NS_MAX
    if is_behind:
        view.root.area(AREA_CLUSTER).put(ACCEPTED, theirs)
        view.root.area(AREA_CLUSTER).delete(GAPS)
    return is_behind


def align_steps(view: StateView, record: bytes | None, received_ns: int, age_ns: int) -> None:
    """Move the steps to those of a primary, from which all lifetimes before `received_ns` come. Their total length stays.

    A step of this cluster shortens all those lifetimes, except as far as the primary has a confirmed one. No record tells
    whether the primary's unconfirmed steps were pauses or wrong clocks. So until `decide_pause`, they count only in
    `if_paused`: they keep leases from being revoked, but not tokens from being rejected.

    For example, both clusters are paused for an hour, the primary then issues a token, and the secondary records its own step
    still later. That step would shorten the token. Once the primary has confirmed its step, the secondary's step moves to the
    time of the primary's, and the token keeps its whole lifetime.

    Args:
        record: the primary's `ACCEPTED`.
        age_ns: how far the primary's time is behind this cluster's at most. If the primary's confirmed steps contradict
            that, they count as unconfirmed.
    """
    own = _accepted(view)
    if not own.steps:
        return
    theirs = _decoded(record)
    total_ns = _total_ns(own.steps)
    # If this cluster has started ahead of its wall clock, the primary may have, too, without a reset that has recorded it.
    unrecorded_start_ns = max(0, own.started_ahead_ns - theirs.started_ahead_ns)
    # How far this cluster's time is behind the primary's, if only the primary's confirmed steps count.
    behind_ns = theirs.ahead_ns - own.recorded_ahead_ns + unrecorded_start_ns
    # A negative value says that the primary is behind. If `age_ns` rules that much out, none of the primary's steps is used
    # in `steps`: they become one step of `total_ns` at `received_ns`, which shortens all received lifetimes.
    if -behind_ns > age_ns + SLEWED_NS_MAX:
        behind_ns = total_ns
    # The same if all of the primary's steps count: the time that only this cluster has missed.
    only_own_ns = min(total_ns, theirs.recorded_ahead_ns - own.recorded_ahead_ns)
    their_confirmed = shortened(theirs.steps, theirs.unconfirmed_ns)
    # Each list has the primary's steps, then the difference as a step at `received_ns`, and is cut to the former total.
    # In the example above, `only_own_ns` is 0:
    #
    #   the primary's step   behind_ns   steps                      if_paused
    #   unconfirmed          1h          an hour at `received_ns`   the primary's step
    #   confirmed            0           the primary's step         the same, so `_store_steps` drops it
    _store_steps(
        view,
        newest(resized(their_confirmed, behind_ns, received_ns), total_ns),
        if_paused=newest(resized(theirs.lenient_steps, only_own_ns, received_ns), total_ns),
        received_ns=received_ns,
        unaccepted_ns=max(own.unaccepted_ns, only_own_ns),
    )


def recorded_lead_ns(view: StateView, record: bytes | None) -> int:
    """Return how far this cluster's time is ahead of another's, by their records `ACCEPTED`."""
    return _accepted(view).recorded_ahead_ns - recorded_ahead_ns(record)


def recorded_ahead_ns(record: bytes | None) -> int:
    """Return a cluster's time minus its wall clock, by its record `ACCEPTED`."""
    return _decoded(record).recorded_ahead_ns


def _decoded(record: bytes | None) -> _Offset:
    return _Offset() if record is None else msgpack.decode(record, type=_Offset)


def has_other_pause(copy: StateView, time_ns: int) -> bool:
    """Tell whether a snapshot's cluster time has missed a period that this cluster's time has not.

    `copy` shows the snapshot's records at today's time, and `time_ns` is the time of the snapshot's last entry.
    """
    return min(copy.now_ns, copy.wall_ns) - _resumed_ns(_accepted(copy), time_ns, copy.wall_ns) > SLEWED_NS_MAX


def _resumed_ns(offset: _Offset, time_ns: int, wall_ns: int) -> int:
    """Return the time of a cluster that has stopped at `time_ns`, and starts now."""
    # A start takes the wall clock plus the accepted offset. It does not follow the unconfirmed steps, so it subtracts those
    # that the wall clock still includes (`uncorrected_ns`).
    expected_ns = wall_ns + offset.ahead_ns
    return max(time_ns, expected_ns - uncorrected_ns(offset.steps, offset.unconfirmed_ns, expected_ns - time_ns))


def stored_offset_ns(view: StateView, name: str) -> int:
    """Return the offset `ACCEPTED` or `NOTIFIED`."""
    return (view.root.area(AREA_CLUSTER).get(name, _Offset) or _Offset()).ahead_ns


def store_offset(view: StateView, name: str, ahead_ns: int) -> None:
    """Replace the offset `NOTIFIED`."""
    view.root.area(AREA_CLUSTER).put(name, _Offset(ahead_ns, knows_steps=True))


def shift_ns(view: StateView) -> int:
    """Return how far the cluster's time is ahead of the wall clock, beyond the accepted offset."""
    # Positive if the wall clock has gone back since the last reset, and negative if it has jumped forward.
    return view.ahead_ns - stored_offset_ns(view, ACCEPTED)


def cautious_wall_ns(view: StateView) -> int:
    """Return the wall clock without the jumps forward and recent gaps that no operator has accepted."""
    gaps_ns = sum(length_ns for length_ns, due_ns in _gaps(view).waiting if due_ns > view.now_ns)
    # A jump forward of an hour gives a shift of -1h. The result is never later than the wall clock.
    return view.wall_ns + min(0, shift_ns(view) - gaps_ns)


def rules_ahead_ns(view: StateView) -> int:
    """Return `ahead_ns` without a jump back that no operator has accepted, so that a policy's rule stays expired."""
    if not view.ahead_ns:
        return 0
    return view.ahead_ns - max(0, shift_ns(view))


class ClusterClock:
    """The cluster's time on one node.

    The time is the steady clock plus a difference. The clock keeps three such differences:

        _base_ns       the one in effect. While the time is not settled, `_estimate_ns` applies if it is larger.
        _goal_ns       what a settled `_base_ns` approaches slowly.
        _estimate_ns   the one that the wall clock implies, or the member that this node follows.

    Args:
        steady_ns: nanoseconds since any moment; never jumps, and includes the time that the machine is suspended.
        reached_ns: the time reached by the log; if it goes back, `rewind` must follow.
        applied_index: the index of the last applied entry.

    Attributes:
        served_ns: the time up to which this node may have served before its start; not authenticated.
        was_unsealed: whether the node has been unsealed since its start. Before that, it serves no token.
    """

    def __init__(
        self, steady_ns: Callable[[], int], reached_ns: Callable[[], int], applied_index: Callable[[], int]
    ) -> None:
        self._steady_ns = steady_ns
        self._reached_ns = reached_ns
        self._applied_index = applied_index
        self._counted_ns = steady_ns()  # the last reading of the steady clock
        self._base_ns = self._goal_ns = self._estimate_ns = reached_ns() - self._counted_ns
        self._is_settled = self._is_active = self._has_served = False
        self._rewound_index = 0  # the applied index at the last `rewind`
        self.served_ns = 0
        self.was_unsealed = False

    @property
    def has_served(self) -> bool:
        """Whether this node has led or followed since its start."""
        return self._has_served

    @property
    def is_settled(self) -> bool:
        """Whether the time no longer jumps with the wall clock."""
        return self._is_settled

    def now_ns(self) -> int:
        """Return nanoseconds since 1970."""
        steady_ns = self._steady_ns()
        base_ns = self._base_ns
        if self._is_settled and base_ns != self._goal_ns:
            # Slew towards the goal, by at most a tenth of the time since the last reading.
            most_ns = (steady_ns - self._counted_ns) // SLEW_DIVISOR
            base_ns += max(-most_ns, min(most_ns, self._goal_ns - base_ns))
        self._counted_ns = steady_ns
        # The time is never before that of the last entry.
        self._base_ns = base_ns = max(base_ns, self._reached_ns() - steady_ns)
        if self._is_settled:
            return steady_ns + base_ns
        if self.was_unsealed:  # A standby can serve reads before the first announcement arrives.
            base_ns += self._unmarked_ns()
        return steady_ns + max(base_ns, self._estimate_ns)

    def progress(self) -> Progress:
        """Return the time and its reliability, for the other members."""
        return Progress(self.now_ns(), self._is_settled, self._is_active, self._applied_index(), self._reached_ns())

    def unsettle(self) -> None:
        """Take the time from the members or the wall clock again, as after a start."""
        self._is_settled = False

    def rewind(self) -> None:
        """Start again at the log's time, as after a stop of all nodes."""
        self._rewound_index = self._applied_index()
        self._counted_ns = self._steady_ns()
        self._base_ns = self._goal_ns = self._estimate_ns = self._reached_ns() - self._counted_ns
        self._is_settled = False

    def steer(self, expected_ns: int, guide: Sample | None, *, is_agreed: bool, is_active: bool) -> None:
        """Adjust the time.

        Args:
            expected_ns: the cluster's time according to the wall clock.
            guide: the last reading from the member with the most reliable time (`Clocks.guide`); None if there is none.
            is_agreed: whether most known members have that wall clock.
            is_active: whether this node leads and is unsealed.
        """
        self.now_ns()  # This brings `_counted_ns` and `_base_ns` up to date.
        self._is_active = is_active
        self._estimate_ns = expected_ns - self._counted_ns
        if guide is not None and self._yields_to(guide):
            self._follow(guide)
            return
        if is_active and not self._is_settled:
            self._lead(is_agreed=is_agreed)
        # The time slews to the wall clock only if the members agree on it, and it is near. Otherwise the difference stays.
        is_near = is_agreed and abs(self._estimate_ns - self._base_ns) <= SLEWED_NS_MAX
        self._goal_ns = self._estimate_ns if is_near else self._base_ns

    def _yields_to(self, guide: Sample) -> bool:
        other = guide.reading.progress
        # A restart forgets `_rewound_index`. But if this node has applied more entries than the other member, and its log
        # has still reached an earlier time, one of those entries was a rewind.
        has_gone_back = other.applied_index < self._applied_index() and other.reached_ns > self._reached_ns()
        if has_gone_back or other.applied_index < self._rewound_index:
            return False  # That member has not applied the rewind yet.
        # A settled time outranks an unsettled one. Between two of a kind, that of the active node does.
        return (other.is_settled, other.is_active) > (self._is_settled, self._is_active)

    def _follow(self, guide: Sample) -> None:
        progress = guide.reading.progress
        goal_ns = progress.time_ns - guide.taken_ns
        if abs(goal_ns - self._estimate_ns) <= guide.error_ns:  # The wall clock is more exact than the sample.
            goal_ns = self._estimate_ns
        # A settled time that is near the goal slews to it. Any other time jumps there, but on the active node only forward.
        if not self._is_settled or abs(goal_ns - self._base_ns) > TOLERANCE_NS:
            self._base_ns = max(goal_ns, self._base_ns) if self._is_active else goal_ns
        self._goal_ns = self._estimate_ns = goal_ns
        self._is_settled = progress.is_settled
        self._has_served = True

    def _lead(self, *, is_agreed: bool) -> None:
        # The time jumps forward to the wall clock's estimate, but never back. If that estimate is far behind, or the members
        # disagree, the time stays unsettled, so that it can still jump to a corrected clock.
        self._base_ns = max(self._base_ns + self._unmarked_ns(), self._estimate_ns)
        self._is_settled = is_agreed and self._base_ns - self._estimate_ns <= SLEWED_NS_MAX
        self._has_served = True

    def _unmarked_ns(self) -> int:
        """Return how far the time may have got beyond the log's last entry before this node started.

        Batch tokens expire without an entry. Starting again at the log's time could revive one that has expired since.
        """
        if self._has_served:
            return 0
        if self._estimate_ns < self._base_ns - TOLERANCE_NS:  # The wall clock is behind the log, so assume the most.
            return UNMARKED_NS_MAX
        served_beyond_ns = self.served_ns - self._counted_ns - self._base_ns
        return min(max(0, served_beyond_ns), UNMARKED_NS_MAX)
