"""Whether this cluster is the newest one, and what waits while it may not be. Pure; `core/node/role_gate.py` drives it.

A cluster is not the newest one if a secondary was promoted meanwhile, or if its own disks have gone back in time. It must not
drop accounts or rotate passwords then, because its records of them are outdated. Only the *archive* can tell, the continuous
backup in a bucket that secondaries replay. A promoted cluster, the *successor*, stores a *claim* to the archive there, and
lost writes are still there. See docs/internals/adr/0046-generations.md.

`State` is the table of what waits. A cluster can be in three states at once, and work waits if any of them says so:

* `Standing.look`: the *look* is the first read of the archives after the process has started.
* `Standing.loss`: the cluster has stored that it lacks writes, or may lack them (`state/loss.py`).
* `Standing.as_primary`: the result of a primary's *check*, a read of its archive in search of another cluster's claim.

A *stall* is a period in which the node stood still, as a suspended machine does.

* A primary is *in doubt* from a start or a long stall until it has read its archive. An *ordinary* election, shortly after
  the cluster had a leader without doubt, raises no doubt, and hardly waits for the check.
* After any stall, new writes wait for another check. After a long one, jobs wait, too.
* A primary with secondaries and without doubt is *cut off* if it cannot read the archive for `CUT_OFF_SECONDS`.
* After an outage of the archive, the doubt or the cut-off ends only when reads have succeeded for `GRACE_SECONDS`. A cluster
  that was promoted during the outage needs that time to store its claim.
* A primary that starts cannot know whether an outage has just ended. It serves all requests at once. But if it has
  secondaries, expiry and rotations wait for `GRACE_SECONDS` after its first read. That period is the *grace*.

For example, the bucket fails at 0 s, so the primary is cut off at 30 s. The bucket is back at 100 s. Reads succeed from then
on and find no claim, and the first one after 120 s ends the cut-off.
"""

import math
from enum import Enum, Flag, auto
from typing import Final

CONFIRMED_SECONDS_MAX: Final = 15.0
"""An election is ordinary if the cluster had a leader without doubt at most this long ago, and no stall since."""
CUT_OFF_SECONDS: Final = 30.0
"""Longer than a hiccup of a bucket, and shorter than people need to decide on a promotion."""
GRACE_SECONDS: Final = 20.0
"""The time that a forced promotion needs for its claim once the bucket is back: a call that hangs, a pause, another call."""
LONG_STALL_SECONDS: Final = 10.0
"""After a longer stall, jobs wait, too. That cancels running requests and resets lockouts. So the limit is high enough that
a mere overload does not reach it."""
SILENT_SECONDS_MAX: Final = 3.0
"""How long requests wait for an archive's first response, after a start of all nodes."""
SLOW_SECONDS_MAX: Final = 15.0
"""How long requests wait for the look in all, if the archive responds."""
UNCHECKED_SECONDS_MAX: Final = 60.0
"""How long scheduled changes in external systems wait for the look."""
UNREAD: Final = (
    "this primary has not read its archive since it started or stood still, so another cluster may have been promoted; "
    "if none was, run `conclave operator take-over`"
)
CUT_OFF: Final = (
    "expiry and scheduled rotations in external systems wait: this primary cannot read its archive, so another "
    "cluster may have been promoted; if none was, run `conclave operator take-over`"
)
JUST_STARTED: Final = (
    f"scheduled changes in external systems wait for {GRACE_SECONDS:.0f} seconds after a primary's start"
)
EMPTIED: Final = (
    "the archive lost this primary's segments while it was away, so a secondary may have been promoted; "
    "if none was, run `conclave operator take-over`; otherwise write to primary/demote, with force=true"
)
BEHIND: Final = (
    "the archive has writes that this cluster lacks. If its state has gone back, promote a secondary, or run "
    "`conclave backup restore`. If a copy of its disk wrote them, stop the copy. "
    "`conclave operator take-over` gives them up, also on the secondaries"
)
STOPPED: Final = (
    "this cluster has gone back in time, and serves no secrets or logins: its archive has writes that it lacks. "
    "Run `conclave backup restore`, or give them up with `conclave operator take-over`. "
    "Without a valid token, get one with `conclave operator generate-root -dr-token`"
)
RECOVERED: Final = (
    "rotations and the expiry of older leases wait in external systems: after its recovery, this cluster may lack writes. "
    "If `conclave backup status` says that an archive has them, run `conclave backup restore`; "
    "otherwise, give them up with `conclave operator take-over`"
)
UNCHECKED: Final = "after a start, scheduled changes in external systems wait for a look at the archive"


class Waits(Flag):
    """The kinds of work that a state can hold back."""

    NOTHING = 0
    SCHEDULED = auto()  # expiry and rotations in external systems
    CALLS = auto()  # the calls to external systems that clients cause
    JOBS = auto()  # all that the active node does by itself
    REQUESTS = auto()  # They go to the active node, which holds them.
    SERVICE = auto()  # All requests are rejected, except those that show or repair the cluster.


class State(Enum):
    """The table: what waits in each state, and why. Clients without a token can read the reason."""

    # The name after each comma is one of the messages above, not a member of this class.
    NEWEST = Waits.NOTHING, ""
    LOOKING = Waits.SCHEDULED | Waits.JOBS | Waits.REQUESTS, UNCHECKED
    UNCHECKED = Waits.SCHEDULED, UNCHECKED
    RECOVERED = Waits.SCHEDULED, RECOVERED
    STOPPED = Waits.SCHEDULED | Waits.CALLS | Waits.JOBS | Waits.SERVICE, STOPPED
    # Only a primary has the following.
    JUST_STARTED = Waits.SCHEDULED, JUST_STARTED
    CUT_OFF = Waits.SCHEDULED, CUT_OFF
    # The three doubts: the archive is not read yet, has lost this primary's segments, or has writes that this primary lacks.
    UNREAD = Waits.SCHEDULED | Waits.CALLS, UNREAD
    EMPTIED = Waits.SCHEDULED | Waits.CALLS, EMPTIED
    DISPUTED = Waits.SCHEDULED | Waits.CALLS, BEHIND  # also by a segment that is not authentic

    def __init__(self, waits: Waits, reason: str) -> None:
        self.waits = waits
        self.reason = reason
        self.message = f"calls to external systems wait: {reason}" if Waits.CALLS in waits else reason


class Look(Enum):
    """How far the first look at the archives has come."""

    NOT_BEGUN = auto()
    SILENT = auto()  # An archive has not responded yet.
    RESPONDING = auto()
    FAILED = auto()
    STORING = auto()  # The look has found a loss, or the end of one, and that finding is not stored yet.
    DONE = auto()


class Standing:
    """The state machine of one node. Each event has its time, in seconds of a steady clock.

    Attributes:
        look: `LOOKING`; `UNCHECKED` once requests have stopped waiting for a slow or failed look; None after the look.
        has_served: whether requests have ever stopped waiting for the look.
        loss: `RECOVERED`, `STOPPED` or None. The role gate sets it from the stored `Loss`.
        is_resumed: whether an operator has declared that no secondary was promoted during this outage of the archive. The
            role gate also sets it from the stored `Loss`.
        doubt: `UNREAD`, `EMPTIED`, `DISPUTED` or None; only a primary's active node has a doubt.
        is_active: whether this node is the active one; the role gate sets it.
        has_secondaries: whether another cluster could be promoted; the archiver sets it.
        is_cut_off: whether it has secondaries, and has not read its archive for a while.
        check_count: rises with each check. A read of the archive that began at a lower count is outdated, and ends no doubt.
        holds_jobs: whether a check is running, after an election or a long stall.
    """

    def __init__(self) -> None:
        self.look: State | None = None
        self.loss: State | None = None
        self.doubt: State | None = None
        # A read of the archive ends this, and so does a check that raises a doubt.
        self.is_resumed = False
        # A node without archives has no look. For any other, `started` sets this to False.
        self.has_served = True
        self.is_primary = self.is_active = self.has_secondaries = self.is_cut_off = self.holds_jobs = False
        self.check_count = 0
        # The rest are points in time. Minus infinity means never, or too long ago to count.
        self._look_seconds = math.inf  # when the look began; infinite until then
        self._read_seconds = -math.inf  # the last read of the archive that could end a doubt; infinite after `resumed`
        self._reached_seconds = -math.inf  # the last successful read, unless one has failed since
        self._reachable_since_seconds = -math.inf  # the first of the present series of successful reads
        self._confirmed_seconds = -math.inf  # when the cluster last had a leader without doubt
        self._stalled_seconds = -math.inf  # the end of the last stall
        self._long_stalled_seconds = -math.inf  # the end of the last long stall
        self._grace_until_seconds = -math.inf  # the first read from this time on ends the grace

    def holding(self, what: Waits) -> State | None:
        """Return a present state in which `what` waits."""
        for state in (self.loss, self.as_primary, self.look):
            if state and what in state.waits:
                return state
        return None

    @property
    def as_primary(self) -> State:
        if self.doubt:
            return self.doubt
        if self.is_cut_off:
            return State.CUT_OFF
        is_in_grace = self.has_secondaries and self._read_seconds < self._grace_until_seconds
        return State.JUST_STARTED if is_in_grace and not self.is_resumed else State.NEWEST

    @property
    def is_confirmed(self) -> bool:
        """Whether this is the active node of a primary, without doubt."""
        return self.is_active and self.is_primary and not self.doubt

    @property
    def may_have_successor(self) -> bool:
        """Whether a secondary may have been promoted without this primary's knowledge."""
        return self.is_cut_off or (self.has_secondaries and self.as_primary is not State.NEWEST)

    def started(self) -> None:
        """Note that the process has started with archives, and so perhaps on an old disk."""
        self.look = State.LOOKING
        self.has_served = False

    def looked(self, now: float, look: Look) -> None:
        """Note how far the look has come. If it fails or takes too long, first requests and later all work stop waiting."""
        if look is not Look.NOT_BEGUN:
            self._look_seconds = min(self._look_seconds, now)
        # Before the look has begun, this is minus infinity, so no time limit is reached.
        seconds = now - self._look_seconds
        seconds_max = SILENT_SECONDS_MAX if look is Look.SILENT else SLOW_SECONDS_MAX
        if look is Look.STORING:
            self.look = State.LOOKING
        elif look is Look.DONE or seconds >= UNCHECKED_SECONDS_MAX:
            self.look = None
        elif self.look and (look is Look.FAILED or seconds >= seconds_max):
            self.look = State.UNCHECKED
        if self.look is not State.LOOKING:
            self.has_served = True

    def role_changed(self, now: float, *, is_primary: bool) -> None:
        self.is_primary = is_primary
        self._read_seconds = now
        if not is_primary:
            self.doubt = None
            self._confirmed_seconds = -math.inf

    def stepped_down(self) -> None:
        self.is_active = False
        self.doubt = None

    def check_began(self, now: float, *, holds_jobs: bool) -> bool:
        """Begin a primary's check for a claim; return whether it follows an ordinary election."""
        self.holds_jobs = holds_jobs
        self.check_count += 1
        recent_seconds = now - CONFIRMED_SECONDS_MAX
        if self._confirmed_seconds < recent_seconds:
            self.doubt = self.doubt or State.UNREAD
            self.is_resumed = False
        return not self.doubt and self._stalled_seconds < recent_seconds

    def ticked(self, now: float) -> None:
        if self.is_confirmed:
            self._confirmed_seconds = now
        self.consider_cut_off(now)

    def consider_cut_off(self, now: float) -> None:
        is_overdue = now - self._read_seconds > CUT_OFF_SECONDS and not self.is_resumed
        self.is_cut_off = is_overdue and self.is_confirmed and self.has_secondaries

    def leader_heard(self, now: float, age_seconds: float, *, is_cut_off: bool) -> None:
        """Note on a standby that it heard from a leader without doubt `age_seconds` ago; `is_cut_off` is that leader's.

        If this node is elected soon, it continues with the leader's standing.
        """
        if now - self._long_stalled_seconds <= CONFIRMED_SECONDS_MAX:  # The message may be from before that long stall.
            return
        # If this is the first such leader for a while, the cluster may have just started, and be within its grace.
        if now - self._confirmed_seconds > CONFIRMED_SECONDS_MAX:
            self._grace_until_seconds = now + GRACE_SECONDS
        self._confirmed_seconds = now - age_seconds
        # This counts as a read of the archive, unless the leader is cut off. Then this node is cut off, too, once it leads.
        self._read_seconds = -math.inf if is_cut_off else self._confirmed_seconds

    def stalled(self, now: float, seconds: float) -> bool:
        """Note the end of a stall; return whether it was a long one."""
        self._stalled_seconds = now
        is_long = seconds > LONG_STALL_SECONDS
        if is_long:
            self._long_stalled_seconds = now
            self._confirmed_seconds = -math.inf
        return is_long

    def archive_read(self, now: float, check_count: int) -> None:
        """Note a successful read of the archive that began at this `check_count`. Usually, that ends the doubt.

        After an outage, the archive must first have been reachable for `GRACE_SECONDS`. A cluster that was promoted during
        the outage could not reach the bucket either, and needs that time to store its claim.
        """
        if now - self._reached_seconds > CUT_OFF_SECONDS:  # the first read ever, after a failure, or after a long pause
            self._reachable_since_seconds = now
        self._reached_seconds = now
        if self.is_resumed and not self.doubt:
            # The operator's declaration may have gone to an earlier leader, and come here only through the stored `Loss`.
            # So it is applied now, to end the cut-off and the grace, before this read uses it up.
            self.resumed(now, check_count)
        self.is_resumed = False
        # `_end_doubt` makes this read count, unless a newer check has begun. That also ends a cut-off, and a grace whose
        # time is over. The cases:
        #
        #   the primary                                                   this read counts
        #   is cut off                                                    after `GRACE_SECONDS` of successful reads
        #   has secondaries, and is still `UNREAD` after its check        likewise
        #   has secondaries, and is in doubt otherwise                    at once, and the grace begins
        #   is in the grace, and its reads were interrupted               after `GRACE_SECONDS` of successful reads
        #   is in any other state                                         at once
        #
        # If the doubt has outlasted the check, that check could not read the archive.
        is_unread_after_check = self.doubt is State.UNREAD and not self.holds_jobs
        had_outage = self.is_cut_off or (self.has_secondaries and is_unread_after_check)
        if self.doubt and self.has_secondaries and not had_outage:
            # No outage is known, so this read ends the doubt. One may have ended just before, so the grace begins.
            self._grace_until_seconds = now + GRACE_SECONDS
        elif self.may_have_successor and self._reachable_since_seconds > self._read_seconds:
            had_outage = True  # The series of successful reads was interrupted, as by a failure within the grace.
        if not had_outage or now - self._reachable_since_seconds >= GRACE_SECONDS:
            self._end_doubt(now, check_count)

    def read_failed(self) -> None:
        """Let `GRACE_SECONDS` start again: a successor may not have reached the bucket either."""
        self._reached_seconds = -math.inf

    def doubted(self, doubt: State) -> None:
        if self.is_primary:
            self.doubt = doubt
            self._confirmed_seconds = -math.inf

    def resumed(self, now: float, check_count: int) -> None:
        """End the doubt, the cut-off and the grace, because an operator has declared that no secondary was promoted.

        The primary cannot be cut off again before it has read the archive once more.
        """
        self._end_doubt(now, check_count)
        self._read_seconds = math.inf
        self._grace_until_seconds = -math.inf
        self.is_resumed = True
        self.consider_cut_off(now)

    def _end_doubt(self, now: float, check_count: int) -> None:
        if check_count == self.check_count:
            self.doubt = None
            self._read_seconds = now
            self.ticked(now)
