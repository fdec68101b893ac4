"""One node's knowledge of the others: the members according to the log, and their latest announcements.

It provides the data for operators (`peers`), for autopilot (`observations`) and for handing over (`successors`). It decides
nothing and sends nothing; all times are arguments.

* An *announcement* (`Announce`) is a node's report about itself, which it sends to its peers once a second.
* The *record* (`records.py`) is the membership according to the log. Its version is the cluster version (`features.py`).
* *Autopilot* (`autopilot.py`) promotes learners, and removes members that have been silent for too long.
* A *rank* (`cluster/succession.py`) is a member's fitness to lead. A lower rank is better.
"""

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final

from conclave.cluster.features import PROTOCOL, PROTOCOL_MIN
from conclave.cluster.membership.autopilot import Observation, is_healthy
from conclave.cluster.membership.records import REMOVED_IDS_MAX, Member, MembershipRecord
from conclave.cluster.replica import AutopilotRules, Peer
from conclave.cluster.succession import Rank, rank_of
from conclave.cluster.transport.frames import Announce

WATCH_GAP_SECONDS_MAX: Final = 5.0
"""If a leader did not check its members for longer than this (it was suspended, say), it starts to measure silence again."""
RUNNING_CONTACT_SECONDS_MAX: Final = 1.0
"""A member that is silent for longer may have been stopped, to return with an older program."""
# Only a leader applies the limit above, and it also hears the responses to its heartbeats. Followers need a longer limit,
# because they hear from each other only once a second.
ANNOUNCED_SECONDS_MAX: Final = 3.0
_NO_LEADER: Final = 0
"""A Raft id that no member has."""
_NOTHING_ANNOUNCED: Final = Announce(
    node_id="",
    cluster_address="",
    api_address="",
    version="",
    hostname="",
    is_sealed=None,
    applied_index=0,
    last_index=0,
    last_term=0,
)
"""The values that operators see for a member that has sent no announcement yet."""


class _Known:
    """The data reported by one member; times are seconds of the monotone clock unless stated otherwise.

    Attributes:
        match: the last index of its log, as of the last `Roster.assess`.
        keeps_up: it was heard from recently, and its log is not far behind. Autopilot calls this healthy.
        is_healthy: it keeps up, is unsealed and reports no fault. Operators see this as healthy.
        stable_since_ns: the last change of `is_healthy`, by the wall clock; None before the first `Roster.assess`.
    """

    __slots__ = (
        "address",
        "announce",
        "has_told_address",
        "heard_at",
        "held_index",
        "is_healthy",
        "is_older_copy",
        "keeps_up",
        "keeps_up_changed_at",
        "lag",
        "match",
        "stable_since_ns",
    )

    def __init__(self) -> None:
        self.announce: Announce | None = None
        self.address = ""  # the last reported address: its own report, or else that of another member
        self.has_told_address = False
        self.heard_at: float | None = None
        self.held_index = 0  # the highest applied index that it has announced, and so committed and durable
        self.is_older_copy = False  # it has restarted with a log that ends before `held_index`
        # How many entries its applied index is behind the highest `held_index` of any member. This is computed when an
        # announcement arrives, so that the announcement's age does not count as lag.
        self.lag = 0
        self.match = 0
        self.is_healthy = False
        self.keeps_up = False
        # Autopilot measures from this time, and not from `stable_since_ns`, because it also promotes a sealed learner.
        self.keeps_up_changed_at = 0.0
        self.stable_since_ns: int | None = None

    def contact_seconds(self, now: float) -> float | None:
        """Return the time since the member's last message; None if it has sent none."""
        return None if self.heard_at is None else now - self.heard_at


class Roster:
    """The members as seen by one node.

    Args:
        raft_id: this node.
        rules: when a member counts as healthy.
    """

    def __init__(self, raft_id: int, rules: AutopilotRules) -> None:
        self.raft_id = raft_id
        self.rules = rules
        self.record = MembershipRecord()
        # The node ids of removed members. The record keeps only their Raft ids.
        self.former_names: deque[str] = deque(maxlen=REMOVED_IDS_MAX)
        self._known: dict[int, _Known] = {}
        self._watching_since: float | None = None  # since when this node has led, and called `watch` without a gap
        self._watched_at = 0.0  # the last call of `watch`

    def set_record(self, record: MembershipRecord) -> None:
        """Set the members; data of others is dropped."""
        self.former_names += (each.node_id for each in self.record.members if record.named(each.node_id) is None)
        self.record = record
        self._known = {member.raft_id: self._known.get(member.raft_id) or _Known() for member in record.members}

    def heard(self, raft_id: int, now: float) -> bool:
        """Record a message of a node; return whether it is a member."""
        known = self._known.get(raft_id)
        if known is None:
            return False
        known.heard_at = now
        return True

    def announced(self, raft_id: int, announce: Announce) -> None:
        """Store a member's announcement.

        If a new process starts with a log that ends before the applied index of the previous one, it runs on an older copy of
        its data directory: it has lost acknowledged entries, because only durable entries are applied.
        """
        known = self._known.get(raft_id)
        if known is None:
            return
        before = known.announce
        known.announce = announce
        # A session is a random number that a node's process chooses once; 0 means unknown. `began_with_index` is the end of
        # that process's log at that time.
        has_session = announce.session != 0
        is_new_process = before is not None and has_session and announce.session != before.session
        if is_new_process and announce.began_with_index < known.held_index:
            known.is_older_copy = True
        known.held_index = max(known.held_index, announce.applied_index)
        highest_held_index = max(each.held_index for each in self._known.values())
        known.lag = highest_held_index - announce.applied_index
        self.is_at(raft_id, announce.cluster_address)

    def is_at(self, raft_id: int, address: str) -> None:
        """Store a member's own report of its address; empty if there is none."""
        known = self._known.get(raft_id)
        if known is not None and address:
            known.address = address
            known.has_told_address = True

    def may_be_at(self, raft_id: int, address: str) -> None:
        """Store another member's report of an address, unless the member has reported its own."""
        known = self._known.get(raft_id)
        if known is not None and not known.has_told_address:
            known.address = address

    def heard_addresses(self) -> dict[int, str]:
        """Return the addresses that members have reported themselves."""
        return {raft_id: known.address for raft_id, known in self._known.items() if known.has_told_address}

    def is_older_copy(self, raft_id: int) -> bool:
        """Tell whether a member returned with an older copy of its data directory."""
        known = self._known.get(raft_id)
        return known is not None and known.is_older_copy

    def assess(self, matches: Mapping[int, int], commit: int, *, now: float, wall_clock_ns: int) -> list[Peer]:
        """Judge every member's health, and return the members whose health has changed.

        Args:
            matches: each member's log index, as known to a leader; others use the announced ones.
            now: the monotone clock, in seconds.
            wall_clock_ns: the same time as nanoseconds since 1970.
        """
        changed = []
        for raft_id, known in self._known.items():
            if raft_id == self.raft_id:
                known.heard_at = now
            announced = known.announce.last_index if known.announce is not None else 0
            known.match = matches.get(raft_id, announced)
            contact = known.contact_seconds(now)
            keeps_up = is_healthy(self.rules, match=known.match, commit=commit, last_contact_seconds=contact)
            is_first_assessment = known.stable_since_ns is None
            if keeps_up != known.keeps_up or is_first_assessment:
                known.keeps_up = keeps_up
                known.keeps_up_changed_at = now
            if is_first_assessment:
                known.stable_since_ns = wall_clock_ns
            peer = self.peer(raft_id, _NO_LEADER, now)  # `Peer` derives `is_healthy` from its fields.
            if peer is not None and peer.is_healthy != known.is_healthy:
                known.is_healthy = peer.is_healthy
                known.stable_since_ns = wall_clock_ns
                changed.append(peer)
        return changed

    def is_settled(self, now: float, *, commit: int) -> bool:
        """Tell whether every member is in contact, is up to date, has its addresses in the record, and votes if it may."""
        if self.changed_member() is not None:
            return False
        return all(
            each.match >= commit
            and (each.is_voter or not each.may_vote)
            and each.last_contact_seconds is not None
            and each.last_contact_seconds <= RUNNING_CONTACT_SECONDS_MAX
            for each in self.observations(now)
        )

    def watch(self, now: float, *, leads: bool) -> None:
        """Record a check of the members; silence is only measured while this node leads."""
        if not leads:
            self._watching_since = None
        elif self._watching_since is None or now - self._watched_at > WATCH_GAP_SECONDS_MAX:
            self._watching_since = now
        self._watched_at = now

    def _silent_seconds(self, known: _Known, now: float) -> float:
        # Only silence that this node has watched as the leader counts. For a member that has never been heard from,
        # `keeps_up_changed_at` is the time of its first `assess`.
        if self._watching_since is None:
            return 0.0
        silent_since = known.heard_at if known.heard_at is not None else known.keeps_up_changed_at
        return max(0.0, now - max(silent_since, self._watching_since))

    def reachable(self, now: float) -> list[int]:
        """Return the members, including this node, that were heard from within the limit for healthy ones."""
        seconds_max = self.rules.last_contact_threshold_seconds
        return [
            raft_id
            for raft_id, known in self._known.items()
            if raft_id == self.raft_id or (known.heard_at is not None and now - known.heard_at <= seconds_max)
        ]

    def observations(self, now: float) -> list[Observation]:
        """Return autopilot's input, as of the last `assess`."""
        return [self._observation(member, now) for member in self.record.members]

    def _observation(self, member: Member, now: float) -> Observation:
        known = self._known[member.raft_id]
        return Observation(
            raft_id=member.raft_id,
            is_voter=self.record.is_voter(member.raft_id),
            may_vote=member.may_vote,
            match=known.match,
            last_contact_seconds=known.contact_seconds(now),
            healthy_seconds=now - known.keeps_up_changed_at if known.keeps_up else 0.0,
            silent_seconds=self._silent_seconds(known, now),
        )

    def successors(self, matches: Mapping[int, int], *, now: float, contact_seconds_max: float) -> Sequence[int]:
        """Return the voters to which this leader may step down, best first; no sealed or failed ones."""
        ranks = self._ranks(now, contact_seconds_max)
        successors = []
        for raft_id in self._in_order(ranks, matches):
            announce = self._known[raft_id].announce
            is_unsealed = announce is not None and not announce.is_sealed
            if is_unsealed and not ranks[raft_id].has_failed:
                successors.append(raft_id)
        return successors

    def fitter_successors(
        self, own: Rank, matches: Mapping[int, int], *, now: float, contact_seconds_max: float
    ) -> Sequence[int]:
        """Return the voters that keep up and should lead instead of this leader, best first."""
        ranks = self._ranks(now, contact_seconds_max)
        return [each for each in self._in_order(ranks, matches) if ranks[each] < own and self._known[each].keeps_up]

    def has_fitter_voter(self, own: Rank, now: float) -> bool:
        """Tell whether another running voter should win an election rather than this node."""
        return any(rank < own for rank in self._ranks(now, ANNOUNCED_SECONDS_MAX).values())

    def _ranks(self, now: float, contact_seconds_max: float) -> dict[int, Rank]:
        """Return the ranks of the other voters that were heard from recently."""
        ranks = {}
        for raft_id, known in self._known.items():
            if raft_id == self.raft_id or not self.record.is_voter(raft_id):
                continue
            if known.is_older_copy or self.is_outdated(raft_id):
                continue
            if known.announce is None or known.heard_at is None:
                continue
            if now - known.heard_at <= contact_seconds_max:
                ranks[raft_id] = rank_of(known.announce)
        return ranks

    def _in_order(self, ranks: Mapping[int, Rank], matches: Mapping[int, int]) -> list[int]:
        """Sort voters by their rank, and then the newest log first.

        Among equals, the order starts after this node's id and wraps around, so repeated step-downs reach every voter.
        A voter that has not responded to this leader yet (`matches`: 0) is left out, because it may have failed together
        with the previous leader.
        """
        responding = (each for each in ranks if matches.get(each, 0) > 0)
        return sorted(responding, key=lambda each: (ranks[each], -matches[each], each < self.raft_id, each))

    def address_of(self, member: Member) -> str:
        """Return a member's address: the last reported one, or the recorded one."""
        return self._known[member.raft_id].address or member.cluster_address

    def changed_member(self) -> Member | None:
        """Return a member's new record, if its reported addresses differ from the recorded ones."""
        for member in self.record.members:
            announce = self._known[member.raft_id].announce
            if announce is None or not announce.cluster_address:
                continue
            api_address = announce.api_address or member.api_address
            if announce.cluster_address != member.cluster_address or api_address != member.api_address:
                return Member(
                    raft_id=member.raft_id,
                    node_id=member.node_id,
                    cluster_address=announce.cluster_address,
                    api_address=api_address,
                    incarnation=member.incarnation,
                    may_vote=member.may_vote,
                )
        return None

    def cluster_version(self) -> int:
        """Return the recorded version. No member can lower it."""
        # Unlike `record.version`, this is at least `PROTOCOL_MIN`.
        return self.record.cluster_version

    def is_outdated(self, raft_id: int) -> bool:
        """Tell whether a member has announced a program that would misread the cluster's data."""
        known = self._known.get(raft_id)
        said = None if known is None else known.announce
        return said is not None and said.protocol < self.record.cluster_version

    def has_member_below_floor(self) -> bool:
        """Tell whether a member has announced a protocol below `PROTOCOL_MIN`, the oldest that this program talks to."""
        return any(each.announce and each.announce.protocol < PROTOCOL_MIN for each in self._known.values())

    def unrecorded_version(self, now: float) -> int:
        """Return the version that all members run, if the record has an earlier one; otherwise 0."""
        running = self._running_version(now)
        return running if running > self.record.version else 0

    def _running_version(self, now: float) -> int:
        """Return the lowest protocol version among the members; 0 if one may have been stopped."""
        lowest = PROTOCOL
        for raft_id, known in self._known.items():
            if raft_id == self.raft_id:
                continue
            if known.announce is None or known.heard_at is None or now - known.heard_at > RUNNING_CONTACT_SECONDS_MAX:
                return 0
            lowest = min(lowest, known.announce.protocol)
        return lowest

    def peers(self, leader: int, now: float) -> list[Peer]:
        """Return all members in order of their node ids, as of the last `assess`."""
        found = [self._peer(member, leader, now) for member in self.record.members]
        return sorted(found, key=lambda peer: peer.node_id)

    def peer(self, raft_id: int, leader: int, now: float) -> Peer | None:
        """Return one member; None if it does not exist."""
        member = self.record.member(raft_id)
        return None if member is None else self._peer(member, leader, now)

    def _peer(self, member: Member, leader: int, now: float) -> Peer:
        known = self._known[member.raft_id]
        said = _NOTHING_ANNOUNCED if known.announce is None else known.announce
        contact = None if known.heard_at is None else max(0.0, now - known.heard_at)
        return Peer(
            node_id=member.node_id,
            raft_id=member.raft_id,
            cluster_address=member.cluster_address,
            api_address=said.api_address or member.api_address,
            is_voter=self.record.is_voter(member.raft_id),
            is_leader=member.raft_id == leader,
            is_sealed=said.is_sealed,
            version=said.version,
            hostname=said.hostname,
            last_index=known.match,
            last_term=said.last_term,
            last_contact_seconds=0.0 if member.raft_id == self.raft_id else contact,
            keeps_up=known.keeps_up,
            stable_since_ns=known.stable_since_ns,
            may_vote=member.may_vote,
            protocol=None if known.announce is None else said.protocol,
            unsealing=said.unsealing,
            lag=known.lag,
            authority_serial=said.authority_serial,
            snapshots=said.snapshots,
            conditions=said.conditions,
        )
