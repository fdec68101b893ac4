"""Compares this node's wall clock with those of the other members. Pure.

A node cannot tell by itself that its wall clock is wrong. So each *announcement*, the frame in which a node describes itself
to its peers, carries a *reading* of its sender's wall clock and steady clock.

* An announcement also echoes the last reading of each peer. A reading counts only if that round trip was short, so a delayed
  frame or a stopped process never looks like a wrong clock.
* Readings are kept relative to this node's steady clock. So a jump of its own wall clock shows at once.
* A node that disagrees with the majority of the clocks that it knows is an outlier, and uses the majority's time.

A steady clock never jumps, but its values mean nothing on another node. So the round trip is measured with an echo: A sends
its steady time 100.0. B holds it for 0.5 s, and echoes 100.5. If that arrives at 100.7, the round trip took 0.2 s, and B's
reading was taken at about 100.6.

Source: the on-wire protocol of NTP (RFC 5905, section 8). See docs/internals/adr/0037-clocks.md.
"""

import datetime as dt
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from msgspec import Struct

TOLERANCE_NS: Final = 5 * 10**9
"""Clocks that differ by no more agree. One-time codes and the backdating of certificates allow 30 seconds."""
ROUND_TRIP_NS_MAX: Final = 2 * 10**9
"""A reading is exact to half of its round trip."""
KEPT_NS: Final = 15 * 10**9
"""How long the clock of a silent member counts."""
OLD_NS_MIN: Final = 60 * 10**9
"""A reading in an external store looks old above this age. A running node renews its reading much more often."""


class Progress(Struct, array_like=True, frozen=True):
    """The cluster's time on one node (`core/state/clock.py`). Sent: new fields go last."""

    time_ns: int
    is_settled: bool  # the time is no longer an estimate that jumps with the wall clock
    is_active: bool
    applied_index: int = 0
    reached_ns: int = 0  # the cluster's time that the log has reached at `applied_index`


class Reading(Struct, array_like=True, frozen=True):
    """The clocks of a node at one moment. Sent: new fields go last."""

    steady_ns: int
    wall_ns: int
    progress: Progress
    echoes: dict[str, int]  # each peer's last `steady_ns`, plus the time since its arrival


class Sample(NamedTuple):
    """A peer's reading, and when it was taken by this node's steady clock."""

    reading: Reading
    taken_ns: int
    error_ns: int  # how far `taken_ns` may be off: half of the round trip


class Comparison(NamedTuple):
    """The result of comparing the wall clocks."""

    wall_ns: int  # the time to use: this node's, or the majority's if it is an outlier
    # This node's clock minus the median, or 0 if that is too small to measure. On an outlier: minus the majority's time.
    offset_ns: int
    is_outlier: bool
    has_majority: bool  # False if the clocks are too far apart to form a majority


class Clocks:
    """The clocks of all members, as one node knows them.

    Args:
        name: of this node, as its peers pass it to `heard`.
        steady_seconds, utc_now: see `NodeRuntime`.
    """

    def __init__(self, name: str, steady_seconds: Callable[[], float], utc_now: Callable[[], dt.datetime]) -> None:
        self._progress: Callable[[], Progress] | None = None
        self._on_sample: Callable[[], None] = lambda: None
        self._name = name
        self._steady_seconds = steady_seconds
        self._utc_now = utc_now
        self._arrivals: dict[str, Sample] = {}  # each peer's last reading, however delayed, for the echoes
        self._samples: dict[str, Sample] = {}  # each peer's last reading with a short round trip, for the comparison
        self._hints: dict[str, Sample] = {}  # readings from an external store; see `hinted`
        self._rejected_ns: dict[int, int] = {}  # when each peer's certificate was last rejected, by Raft id
        self._outvoted_by: int | None = None  # the majority's wall clock minus the steady clock, while it is an outlier

    def connect(self, progress: Callable[[], Progress], on_sample: Callable[[], None] = lambda: None) -> None:
        """Take part with the cluster's time on this node. `on_sample` is called after each new reading of a peer."""
        self._progress = progress
        self._on_sample = on_sample

    def steady_ns(self) -> int:
        """Return this node's steady clock."""
        return int(self._steady_seconds() * 1e9)

    def own_wall_ns(self) -> int:
        """Return this node's wall clock."""
        return int(self._utc_now().timestamp() * 1e9)

    # -- the exchange --

    def reading(self) -> Reading | None:
        """Return the reading for an announcement that is sent now."""
        if self._progress is None:
            return None
        now_ns = self.steady_ns()
        echoes = {name: each.reading.steady_ns + now_ns - each.taken_ns for name, each in self._arrivals.items()}
        return Reading(now_ns, self.own_wall_ns(), self._progress(), echoes)

    def heard(self, name: str, reading: Reading | None) -> bool:
        """Note the reading of an authenticated peer; return whether to reply to it with an announcement.

        A reply is due if the peer has echoed no reading of this node, or if this node had no sample of the peer until now.
        """
        if reading is None or self._progress is None:
            return False
        now_ns = self.steady_ns()
        self._arrivals[name] = Sample(reading, taken_ns=now_ns, error_ns=0)
        if (echo_ns := reading.echoes.get(self._name)) is None:
            return True
        trip_ns = now_ns - echo_ns  # slightly negative if the steady clocks run at different rates
        if abs(trip_ns) > ROUND_TRIP_NS_MAX:
            return False
        is_new = name not in self._samples
        self._samples[name] = Sample(reading, taken_ns=now_ns - trip_ns // 2, error_ns=abs(trip_ns) // 2)
        self._on_sample()
        return is_new

    def hinted(self, name: str, reading: Reading | None) -> None:
        """Note a recent reading from an external store. It is not authenticated, so it only affects `cautious_ns`."""
        if reading is not None and self._progress is not None and name != self._name:
            self._hints[name] = Sample(reading, taken_ns=self.steady_ns(), error_ns=0)

    def certificate_rejected(self, raft_id: int) -> None:
        """Note that a peer's certificate is not valid by this node's clock, so that no reading can be exchanged."""
        self._rejected_ns[raft_id] = self.steady_ns()

    def certificate_accepted(self, raft_id: int) -> None:
        """Note that a peer's certificate is valid by this node's clock, and forget its rejection."""
        self._rejected_ns.pop(raft_id, None)

    # -- the results --

    def compare(self) -> Comparison:
        """Compare the wall clocks now."""
        now_ns, own_ns = self._prune_and_read()
        others = [_wall_at(each, now_ns) for each in self._samples.values()]
        clocks = [own_ns, *others]
        offset_ns = own_ns - _median(clocks)
        if abs(offset_ns) <= max((each.error_ns for each in self._samples.values()), default=0):
            offset_ns = 0
        # Find a clock with which more than half agree. This node's own comes first, so it is chosen if it qualifies.
        majority_ns = next((each for each in clocks if 2 * _agreeing(clocks, each) > len(clocks)), None)
        # If one of the two members that have outvoted this node stops, no majority is left. This node stays an outlier while
        # the other member still has the former majority's time.
        if majority_ns is None and self._outvoted_by is not None:
            majority_ns = next((each for each in clocks if _agreeing([now_ns + self._outvoted_by], each)), None)
        if majority_ns is None or majority_ns == own_ns:
            self._outvoted_by = None
            return Comparison(own_ns, offset_ns, is_outlier=False, has_majority=majority_ns is not None)
        self._outvoted_by = majority_ns - now_ns
        return Comparison(majority_ns, own_ns - majority_ns, is_outlier=True, has_majority=True)

    def utc_now(self) -> dt.datetime:
        """Return the date and time: this node's, or the majority's if it is an outlier."""
        found = self.compare()
        return dt.datetime.fromtimestamp(found.wall_ns / 1e9, dt.UTC) if found.is_outlier else self._utc_now()

    def cautious_ns(self, found: Comparison) -> int | None:
        """Return a time that is unlikely to be ahead, if `found.wall_ns` is in doubt; otherwise None.

        It is in doubt unless most clocks agree with it. Unlike in `compare`, the readings from `hinted` count, too.
        """
        now_ns, own_ns = self._prune_and_read()
        clocks = [own_ns, *(_wall_at(each, now_ns) for each in (self._hints | self._samples).values())]
        # Of two clocks that disagree, neither has a majority, and the result is the earlier one.
        has_majority = 2 * _agreeing(clocks, found.wall_ns) > len(clocks)
        return None if has_majority else min(found.wall_ns, _median(clocks))

    def awaits(self, name: str, reading: Reading | None) -> bool:
        """Tell whether this node should wait for a newer reading of another node before it leads.

        `reading` comes from that node's registration in an external store. If it looks old, either that node has stopped, or
        this node's wall clock is ahead. That matters only while the cluster's time has not settled here (see `Progress`), and
        this node has neither a peer's sample nor a recent reading of that node.
        """
        if reading is None or self._progress is None:
            return False
        if self._progress().is_settled or self._samples:
            return False
        if name == self._name or name in self._hints:
            return False
        age_ns = self.own_wall_ns() - reading.wall_ns
        return age_ns > OLD_NS_MIN

    def has_readings_before(self, steady_ns: int) -> bool:
        """Tell whether the comparison rests on a peer's reading from before this moment."""
        return any(each.taken_ns < steady_ns for each in self._samples.values())

    def guide(self) -> Sample | None:
        """Return the sample of the peer with the most reliable cluster's time; None if there is no sample.

        A settled time ranks first, then that of the active node, and then the latest sample.
        """

        def rank(sample: Sample) -> tuple[bool, bool, int]:
            return sample.reading.progress.is_settled, sample.reading.progress.is_active, sample.taken_ns

        return max(self._samples.values(), key=rank, default=None)

    def offset_seconds(self, name: str) -> float | None:
        """Return how far a member's wall clock is ahead of this node's; None if that is unknown."""
        now_ns, own_ns = self._prune_and_read()
        if (sample := self._samples.get(name)) is None:
            return 0.0 if name == self._name else None
        return round((_wall_at(sample, now_ns) - own_ns) / 1e9, 3)

    @property
    def rejects_majority(self) -> bool:
        """Whether members with invalid certificates by this node's clock, and those with other clocks, are a majority.

        Certificates have different dates, so a wrong clock may reject only some.
        """
        now_ns, own_ns = self._prune_and_read()
        differing = len(self._samples) - _agreeing([_wall_at(each, now_ns) for each in self._samples.values()], own_ns)
        if not self._rejected_ns:
            return False
        opposing = len(self._rejected_ns) + differing
        # This node, and every peer that has sent a reading, unless its sample differs. A peer without a sample counts, too.
        supporting = 1 + len(self._arrivals) - differing
        return opposing > supporting

    def _prune_and_read(self) -> tuple[int, int]:
        """Forget silent members; return the steady clock and the wall clock."""
        wall_ns = self.own_wall_ns()
        now_ns = self.steady_ns()
        for known in (self._arrivals, self._samples, self._hints):
            for name in [name for name, each in known.items() if now_ns - each.taken_ns > KEPT_NS]:
                del known[name]
        self._rejected_ns = {peer: at_ns for peer, at_ns in self._rejected_ns.items() if now_ns - at_ns <= KEPT_NS}
        return now_ns, wall_ns


def _wall_at(sample: Sample, steady_ns: int) -> int:
    """Return what a peer's wall clock shows when this node's steady clock shows `steady_ns`."""
    return sample.reading.wall_ns + steady_ns - sample.taken_ns


def _agreeing(clocks: Sequence[int], time_ns: int) -> int:
    """Count the clocks that agree with a time."""
    return sum(abs(each - time_ns) <= TOLERANCE_NS for each in clocks)


def _median(clocks: Sequence[int]) -> int:
    """Of two in the middle, return the earlier one."""
    return sorted(clocks)[(len(clocks) - 1) // 2]
