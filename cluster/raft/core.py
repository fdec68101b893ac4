"""The Raft core: one object that takes events and returns the resulting work.

`Raft` holds the state, dispatches messages (`step`: first the term, then the rules of the role) and returns the work to do
(`ready`). `follower`, `candidate` and `leader` hold the rules of the roles, `log` the log, `reads` the reads. The *driver*
(`cluster/replication/driver.py`) reports the events and does the work; the package's docstring lists its duties.

Some terms are etcd's. The *hard state* is what a node stores besides its log: term, vote and commit index. *Unstable* entries
are those that the storage has not confirmed yet. *CheckQuorum* makes a leader step down if no quorum has responded for an
election timeout. In a *pre-vote*, a node asks whether it could win an election, before it raises its term.

Two durations recur, both in ticks. T is the election timeout (`election_ticks`). L is the shorter *leader stickiness*
(`read_lease_ticks`): for L after a leader's message, a node helps no other node to be elected. The leader's read lease relies
on that.

Waiting for T is needless when the leader is known to be gone, for example because it has resigned or its connection broke. So
the next few campaigns are *fast elections*, whose timeouts are based on L. `_fast_elections` counts those that are left.

The order of the checks in `_accept_higher_term` is part of the algorithm; its comments say why.
Source: Ongaro's dissertation, chapters 3, 4, 6 and 10; the semantics of etcd's Raft library.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Protocol

from conclave.cluster.raft import candidate, confchange, follower, leader
from conclave.cluster.raft.config import RaftConfig
from conclave.cluster.raft.errors import CorruptLog, MalformedMessage, UnknownPeer
from conclave.cluster.raft.log import RaftLog, total_size
from conclave.cluster.raft.messages import (
    NO_NODE,
    ConfChange,
    ConfChangeV2,
    ConfState,
    Entry,
    HardState,
    Message,
    MessageKind,
    encode_conf_change,
)
from conclave.cluster.raft.progress import Progress
from conclave.cluster.raft.reads import Reads
from conclave.cluster.raft.ready import (
    AppendJob,
    ApplyJob,
    BecameCandidate,
    BecameFollower,
    BecameLeader,
    BecamePreCandidate,
    ConfigurationSwitched,
    Event,
    MessageIgnored,
    ReadState,
    Ready,
    Role,
    SoftState,
    VoteGranted,
    VoteRejected,
)
from conclave.cluster.raft.storage import LogStorage
from conclave.cluster.raft.tracker import Configuration, Tracker

FAST_ELECTIONS = 3
"""How many campaigns start after L to 2L instead of T to 2T when the leader is known to be gone, or was silent for T."""

_VOTES = (MessageKind.VOTE, MessageKind.PRE_VOTE)
_FROM_LEADER = (MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT)
# These messages leave only when all earlier writes are durable.
_AFTER_APPEND = (
    MessageKind.APPEND_RESPONSE,
    MessageKind.VOTE_RESPONSE,
    MessageKind.PRE_VOTE_RESPONSE,
    MessageKind.VOTE,  # otherwise, after a crash, this node could campaign in the same term with another log
)
_WITHOUT_TERM = (MessageKind.PROPOSE, MessageKind.READ_INDEX)
_RESPONSES_TO_LEADER = (MessageKind.APPEND_RESPONSE, MessageKind.HEARTBEAT_RESPONSE)


class RandomSource(Protocol):
    """Source of randomised timeouts; `random.Random` is one."""

    def randrange(self, stop: int, /) -> int:
        """Return a number in [0, stop)."""


class Raft:
    """One member of a Raft cluster, without clock, disk or network.

    Args:
        config: settings; `config.id` is this member.
        storage: the stored state and log; read only.
        random: for election timeouts.

    Raises:
        CorruptLog: the stored hard state refers to entries that are missing from the stored log.

    Attributes:
        transferee: the member to which this leader is handing over; `NO_NODE`: none.
        pending_conf_index: a leader accepts no membership change until it has applied this index.
        handicap_ticks: set by the driver, and added to the election timeout. It lets a healthier member campaign first, or
            gives this node time to read the leader's messages after a stall.
        heartbeat_sequence: the number of this leader's last round of heartbeats; see `reads.py`.
        has_sent_timeout_now: whether this leader has told a transferee to campaign, at any time in this term.
    """

    def __init__(self, config: RaftConfig, storage: LogStorage, random: RandomSource) -> None:
        self.config = config
        self.id = config.id
        self.role = Role.FOLLOWER
        self.leader = NO_NODE
        self.transferee = NO_NODE
        self.pending_conf_index = 0
        self.uncommitted_bytes = 0
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.handicap_ticks = 0
        self.heartbeat_sequence = 0
        self.randomized_election_ticks = config.election_ticks
        self.has_sent_timeout_now = False
        self._fast_elections = 0
        self._sticky_ticks = config.startup_sticky_ticks  # the ticks that are left of the stickiness
        self._read_lease_ticks = (
            config.read_lease_ticks if config.read_lease_ticks is not None else config.election_ticks
        )
        self._random = random
        self._messages: list[Message] = []
        self._messages_after_append: list[Message] = []
        self._read_states: list[ReadState] = []
        self._events: list[Event] = []
        limit = config.max_committed_bytes_per_ready
        self.log = RaftLog(
            storage,
            config.max_size_per_message if limit is None else limit,
            apply_unstable=config.synchronous_storage,
        )
        self.tracker = Tracker(config.max_inflight_messages, config.max_inflight_bytes)
        self.reads = Reads()
        hard_state, conf_state = storage.initial_state()
        self.term = hard_state.term
        self.vote = hard_state.vote
        self._restore_log(hard_state)
        self.restore_configuration(conf_state)
        # The "handed" states are those that the driver already knows. `ready` reports a state when it differs from them.
        self._handed_hard_state = self._hard_state()
        self.become_follower(self.term, NO_NODE)
        self._handed_soft_state = self._soft_state()

    def _restore_log(self, hard_state: HardState) -> None:
        log = self.log
        # `log.committed` starts at the last compacted entry. An empty hard state has no commit index to check.
        if not log.committed <= hard_state.commit <= log.last_index() and hard_state != HardState():
            raise CorruptLog(
                f"the hard state's commit index {hard_state.commit} is outside the stored log "
                f"{log.committed}..{log.last_index()}: acknowledged entries were lost"
            )
        log.committed = max(log.committed, hard_state.commit)
        if self.config.applied:
            log.applied_to(self.config.applied, 0)

    # -- queries --

    @property
    def commit_index(self) -> int:
        """The highest index known to be committed."""
        return self.log.committed

    @property
    def applied_index(self) -> int:
        """The highest index that the driver has reported as applied."""
        return self.log.applied

    @property
    def last_index(self) -> int:
        """The highest index in the log."""
        return self.log.last_index()

    @property
    def conf_state(self) -> ConfState:
        """The configuration in force."""
        return self.tracker.conf_state

    @property
    def confirmed_sequence(self) -> int:
        """The newest heartbeat of this term that a quorum has acknowledged; 0 without one or without leadership."""
        if self.role is not Role.LEADER:
            return 0
        return self.reads.confirmed(self.tracker, self.id, self.heartbeat_sequence)

    @property
    def is_read_lease_usable(self) -> bool:
        """Whether a read lease based on `confirmed_sequence` is valid.

        Not before the first commit of the leader's own term, and not after a TIMEOUT_NOW in this term: the target of the
        transfer may win an election before the read lease would expire.
        """
        return self.role is Role.LEADER and not self.has_sent_timeout_now and self.has_committed_own_term()

    def has_committed_own_term(self) -> bool:
        """Whether an entry of the current term is committed."""
        return self.log.matches(self.log.committed, self.term)

    # -- events --

    def step(self, message: Message) -> None:
        """Handle a message of a peer, or of this node's own storage.

        Raises:
            UnknownPeer: the response comes from a node that is not a member.
            MalformedMessage: the message is inconsistent, or addressed to another node. Nothing has changed.
        """
        self._validate(message)
        kind = message.kind
        if kind is MessageKind.STORAGE_APPLY_RESPONSE:
            self._applied(message)
        elif kind is MessageKind.STORAGE_APPEND_RESPONSE:
            self._appended(message)
        elif not self._accept_term(message):
            return
        elif kind in _VOTES:
            follower.respond_to_vote(self, message)
        else:
            _STEP[self.role](self, message)

    def _validate(self, message: Message) -> None:
        if message.to != self.id:
            raise MalformedMessage(f"a message for {message.to} came to {self.id}")
        if (
            message.kind in _RESPONSES_TO_LEADER
            and message.source not in self.tracker.progress
            and message.source != self.id
        ):
            raise UnknownPeer(f"{message.source} responded, but is not a member")
        entries = message.entries
        if message.kind is MessageKind.APPEND and entries:
            if entries[0].index != message.index + 1 or entries[0].term < message.log_term:
                raise MalformedMessage("the entries do not follow the entry before them")
            if any(b.index != a.index + 1 or b.term < a.term for a, b in pairwise(entries)):
                raise MalformedMessage("the entries do not follow each other")
            if entries[-1].term > message.term:
                raise MalformedMessage("an entry is of a later term than its sender")

    def _accept_term(self, message: Message) -> bool:
        """Compare terms; return whether to process the message further."""
        kind = message.kind
        # Term 0 means that the message has no term. Only a request for the leader may lack one: to propose, read or transfer.
        if message.term == 0:
            if kind not in _WITHOUT_TERM and kind is not MessageKind.TRANSFER_LEADER:
                raise MalformedMessage(f"{kind.name} without a term")
            return True
        if message.term > self.term:
            return self._accept_higher_term(message)
        if message.term < self.term:
            self._respond_to_lower_term(message)
            return False
        return True

    def _accept_higher_term(self, message: Message) -> bool:
        kind = message.kind
        if kind in _VOTES and not message.forced and self.is_sticky:
            # Stickiness is checked before the term is adopted: a candidate that cannot win must not raise terms either.
            # A `forced` request is exempt, because the leader itself has asked for that election.
            self.ignored(message, "sticks to its leader")
            return False
        if kind is MessageKind.PRE_VOTE or (kind is MessageKind.PRE_VOTE_RESPONSE and not message.reject):
            return True  # a pre-vote is about a term that no node has entered yet
        self.become_follower(message.term, message.source if kind in _FROM_LEADER else NO_NODE)
        return True

    def _respond_to_lower_term(self, message: Message) -> None:
        kind = message.kind
        if kind in (MessageKind.HEARTBEAT, MessageKind.APPEND) and (self.config.check_quorum or self.config.pre_vote):
            # The response carries this node's term, so the sender steps down. A node whose term is above all others needs
            # that to rejoin: it ignores the leader's messages, and its own campaigns do not raise the others' terms.
            self.send(Message(MessageKind.APPEND_RESPONSE, message.source, self.id))
        elif kind is MessageKind.PRE_VOTE:
            # Without a response, two nodes of different terms could wait for each other forever.
            self._events.append(VoteRejected(message.source, message.term, pre_vote=True))
            follower.send_vote_response(self, message, self.term, granted=False)
        else:
            self.ignored(message, "of an earlier term")

    @property
    def is_sticky(self) -> bool:
        """Whether this node helps no other node to be elected (leader stickiness). It also does so after a start.

        Stickiness has its own clock, and does not depend on `leader`. A message of a later term makes this node forget the
        leader, but that leader's read lease may still rely on this node's stickiness.

        A leader helps no other node until CheckQuorum deposes it. Otherwise, a peer that can send but not receive would
        depose the leader again and again.
        """
        return self._sticky_ticks > 0 or (self.role is Role.LEADER and self.config.check_quorum)

    def stick_to_leader(self) -> None:
        """Help no other node to be elected for L."""
        if self.config.check_quorum:
            self._sticky_ticks = max(self._sticky_ticks, self._read_lease_ticks)

    def tick(self) -> None:
        """Advance the clock by one tick."""
        if self._sticky_ticks > 0:
            self._sticky_ticks -= 1
        if self.role is Role.LEADER:
            leader.tick(self)
            return
        self.election_elapsed += 1
        if self.is_promotable() and self.election_elapsed >= self.randomized_election_ticks + self.handicap_ticks:
            self.election_elapsed = 0
            candidate.hup(self)

    @property
    def ticks_until_due(self) -> int:
        """The number of ticks after which this node sends something or changes its role, unless it gets other input."""
        if self.role is Role.LEADER:
            config = self.config
            return min(config.heartbeat_ticks - self.heartbeat_elapsed, config.election_ticks - self.election_elapsed)
        return max(1, self.randomized_election_ticks + self.handicap_ticks - self.election_elapsed)

    def propose(self, datas: Sequence[bytes]) -> tuple[int, int]:
        """Append normal entries, all or none; return the term and the first index.

        A follower that forwards proposals returns index 0: it does not know their index.

        Raises:
            ProposalDropped: nothing was appended.
        """
        # Term and index are 0 until the leader appends the entry.
        return self.term, self._propose([Entry(0, 0, data=data) for data in datas])

    def propose_conf_change(self, change: ConfChange | ConfChangeV2) -> int:
        """Append a membership change; return its index (0 if it was forwarded).

        A change that is not allowed at this point is appended as an empty entry, so that its index is still used; an event
        reports it.

        Raises:
            ProposalDropped: nothing was appended.
        """
        kind, data = encode_conf_change(change)
        return self._propose([Entry(0, 0, kind, data)])

    def _propose(self, entries: list[Entry]) -> int:
        if self.role is Role.FOLLOWER and self.leader != NO_NODE and not self.config.disable_proposal_forwarding:
            self.send(Message(MessageKind.PROPOSE, self.leader, self.id, entries=tuple(entries)))
            return 0
        return leader.propose(self, entries)

    def apply_conf_change(self, change: ConfChange | ConfChangeV2) -> ConfState:
        """Apply a committed membership change and return the configuration.

        Raises:
            ConfChangeError: the current configuration does not allow the change; nothing has changed.
        """
        changes = ConfChangeV2((change,)) if isinstance(change, ConfChange) else change
        tracker = self.tracker
        changer = confchange.Changer(tracker.configuration, tracker.progress, self._new_member)
        return self._switch(*changer.apply(changes))

    def restore_configuration(self, conf_state: ConfState) -> None:
        """Apply a stored configuration, without any progress of its members."""
        self._switch(*confchange.restore(conf_state, self._new_member))

    def _new_member(self) -> Progress:
        # Active at first: it had no chance to respond yet, and CheckQuorum must not count that against it.
        return self.tracker.new_progress(max(self.log.last_index(), 1), recently_active=True)

    def _switch(self, configuration: Configuration, progress: dict[int, Progress]) -> ConfState:
        self.tracker.install(configuration, progress)
        self._events.append(ConfigurationSwitched(self.tracker.conf_state))
        if self.role is Role.LEADER:
            leader.configuration_switched(self)
        return self.tracker.conf_state

    def read_index(self, context: int) -> None:
        """Request the index up to which the state must be applied for a fresh read; `Ready.reads` may have the response.

        Args:
            context: the caller's number, returned with the response.
        """
        if self.role is Role.LEADER:
            leader.read_index(self, Message(MessageKind.READ_INDEX, self.id, self.id, sequence=context))
        elif self.leader == NO_NODE:
            self._events.append(MessageIgnored(MessageKind.READ_INDEX, self.id, "no leader is known"))
        else:
            self.send(Message(MessageKind.READ_INDEX, self.leader, self.id, sequence=context))

    def transfer_leader(self, to: int) -> None:
        """Transfer leadership: bring `to` up to date, then let it campaign. Given up after an election timeout."""
        # In this kind of message, the source (the third argument) is the new leader, and not the sender.
        message = Message(MessageKind.TRANSFER_LEADER, self.id, to)
        if self.role is Role.LEADER:
            leader.transfer(self, message)
        elif self.leader != NO_NODE:
            self.send(Message(MessageKind.TRANSFER_LEADER, self.leader, to))

    def campaign(self) -> None:
        """Start an election now (with a pre-vote, if enabled)."""
        candidate.hup(self)

    def forget_leader(self) -> None:
        """Forget the leader, so that this node may vote at once. The caller knows that the leader is gone."""
        if self.role is not Role.FOLLOWER or self.leader == NO_NODE:
            return
        # In the mode `ReadOnly.LEASE`, the leader serves reads without asking a quorum, and relies on this node's stickiness.
        if self.config.read_only is self.config.read_only.LEASE:
            self._events.append(MessageIgnored(None, self.id, "lease reads depend on the known leader"))
            return
        self.leader = NO_NODE
        self._sticky_ticks = 0

    def report_unreachable(self, peer: int) -> None:
        """Report that a message to a peer could not be sent."""
        if self.role is Role.LEADER:
            leader.unreachable(self, peer)

    def report_snapshot(self, peer: int, ok: bool) -> None:
        """Report whether a peer received its snapshot."""
        if self.role is Role.LEADER:
            leader.snapshot_done(self, peer, ok=ok)

    def leader_connection_lost(self) -> None:
        """Report a broken connection to the leader: campaign as soon as the stickiness L has expired, not only after T."""
        if self.role is Role.FOLLOWER:
            self._fast_elections = FAST_ELECTIONS
            delay = self._read_lease_ticks + self._campaign_delay()
            self.randomized_election_ticks = min(self.randomized_election_ticks, delay)

    def resign(self) -> None:
        """Step down and tell the others, so that they can elect a new leader without waiting."""
        if self.role is not Role.LEADER:
            return
        for peer in self.tracker.members:
            if peer != self.id:
                self.send(Message(MessageKind.RESIGNED, peer, self.id))
        self.become_follower(self.term, NO_NODE)

    def resigned(self) -> None:
        """Handle the leader's resignation: the stickiness ends, and a node should campaign soon."""
        self._fast_elections = FAST_ELECTIONS
        self.randomized_election_ticks = self._campaign_delay()
        self.leader = NO_NODE
        self._sticky_ticks = 0
        self.election_elapsed = 0

    def _campaign_delay(self) -> int:
        """Choose the delay of this node's campaign after the loss of a leader, which all nodes may learn of at once.

        Nodes that campaign at the same moment vote only for themselves, and no leader is elected before T. So the voters take
        turns in order of their ids, L/4 apart. With L = 20, the first waits 1 or 2 ticks, and the second 6 or 7.
        """
        rivals = [voter for voter in self.tracker.voters if voter != self.leader]
        slot = rivals.index(self.id) if self.id in rivals else 0
        slot_ticks = max(1, self._read_lease_ticks // 4)
        return 1 + slot * slot_ticks + self._random.randrange(max(1, slot_ticks // 2))

    # -- changes of role --

    def become_follower(self, term: int, leader_id: int) -> None:
        """Follow `leader_id` (0: unknown) in `term`. The vote is kept unless the term is new."""
        if leader_id != NO_NODE:
            self._fast_elections = 0
        self._reset(term)
        self.role = Role.FOLLOWER
        self.leader = leader_id
        self._events.append(BecameFollower(term, leader_id))

    def become_pre_candidate(self) -> None:
        """Request pre-votes; term and vote stay unchanged."""
        assert self.role is not Role.LEADER, "a leader does not campaign"
        self.tracker.votes.clear()
        # A leader that is still known has been silent until the timeout, so it counts as gone. If this campaign ends in a
        # split vote, the next one is a fast election.
        if self.leader != NO_NODE:
            self._fast_elections = FAST_ELECTIONS
        self._fast_elections = max(0, self._fast_elections - 1)  # this campaign uses one up
        # An ordinary timeout is at least T, so a shorter one was chosen for a fast election.
        if self.role is Role.PRE_CANDIDATE and self.randomized_election_ticks < self.config.election_ticks:
            self.randomize_election_timeout()  # no node has responded: the short delay was for the first attempt only
        self.role = Role.PRE_CANDIDATE
        # By campaigning, this node gives up its leader and its stickiness. With them, it would reject the pre-votes of
        # others.
        self.leader = NO_NODE
        self._sticky_ticks = 0
        self._events.append(BecamePreCandidate(self.term))

    def become_candidate(self) -> None:
        """Start a new term with a vote for this node."""
        assert self.role is not Role.LEADER, "a leader does not campaign"
        # A slow disk may delay this node's own vote, so the timeout must be based on T even in a fast election. The count is
        # therefore 0 while `_reset` chooses the timeout, and is then restored for `votes_split`.
        fast_elections, self._fast_elections = self._fast_elections, 0
        self._reset(self.term + 1)
        self._fast_elections = fast_elections
        self.vote = self.id
        self.role = Role.CANDIDATE
        self._events.append(BecameCandidate(self.term))

    def become_leader(self) -> None:
        """Lead this term, and append an empty entry."""
        assert self.role is Role.CANDIDATE, "only a candidate wins"
        self._fast_elections = 0
        self._reset(self.term)
        self.role = Role.LEADER
        self.leader = self.id
        own = self.tracker.progress[self.id]
        own.become_replicate()
        own.recently_active = True
        # The end of the log may hold a membership change, which must be applied before another is proposed.
        self.pending_conf_index = self.log.last_index()
        self._events.append(BecameLeader(self.term))
        accepted = leader.append(self, [Entry(0, 0)])
        assert accepted, "an empty entry is never rejected"

    def _reset(self, term: int) -> None:
        if self.term != term:
            self.term = term
            self.vote = NO_NODE
        self.leader = NO_NODE
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.randomize_election_timeout()
        self.transferee = NO_NODE
        self.tracker.votes.clear()
        self.pending_conf_index = 0
        self.uncommitted_bytes = 0
        self.heartbeat_sequence = 0
        self.has_sent_timeout_now = False
        self.reads.reset()
        self.tracker.reset_progress(self.log.last_index() + 1)
        if self.id in self.tracker.progress:
            self.tracker.progress[self.id].match = self.log.last_index()

    def randomize_election_timeout(self) -> None:
        """Choose the election timeout: uniform in [T, 2T), or in [L, 2L) while the leader is known to be gone."""
        shortest = self._read_lease_ticks if self._fast_elections else self.config.election_ticks
        self.randomized_election_ticks = shortest + self._random.randrange(shortest)

    def votes_split(self) -> None:
        """Handle a split vote: in a fast election, retry after L to 2L instead of T to 2T."""
        if self._fast_elections:
            self.randomize_election_timeout()

    def end_fast_election(self) -> None:
        """Wait for T again: the leader is alive, or another candidate has this node's vote and will lead soon."""
        # The count can be 0 while the timeout is still the short one of a fast election.
        if self._fast_elections or self.randomized_election_ticks < self.config.election_ticks:
            self._fast_elections = 0
            self.randomize_election_timeout()

    def is_promotable(self) -> bool:
        """Whether this node could lead: it is a voter, and waits neither for a snapshot nor for a repair of its state.

        The driver sets `log.is_held` for such a repair; see `cluster/replication/applied.py`.
        """
        is_voter = self.id in self.tracker.progress and not self.tracker.is_learner(self.id)
        return is_voter and not self.log.is_held and self.log.unstable.snapshot is None

    # -- sending --

    def send(self, message: Message) -> None:
        """Put a message into the right queue, with this node's term unless it has one (or needs none)."""
        if message.term == 0 and message.kind not in _WITHOUT_TERM:
            assert message.kind not in (*_VOTES, MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE_RESPONSE), "no term"
            message = Message(
                message.kind,
                message.to,
                message.source,
                self.term,
                message.log_term,
                message.index,
                message.commit,
                message.entries,
                message.reject,
                message.reject_hint,
                message.sequence,
                message.forced,
                message.snapshot,
                message.commit_term,
            )
        # Responses acknowledge durability, so they wait for all earlier writes; rejections, too.
        # Requests for votes wait as well, unless `requests_votes_early` is set; `candidate.py` says why.
        is_early = message.kind is MessageKind.VOTE and self.config.requests_votes_early
        (self._messages_after_append if message.kind in _AFTER_APPEND and not is_early else self._messages).append(
            message
        )

    def ignored(self, message: Message, reason: str) -> None:
        """Note that a message had no effect."""
        self._events.append(MessageIgnored(message.kind, message.source, reason))

    def note(self, event: Event) -> None:
        """Record an event."""
        self._events.append(event)

    def note_vote(self, message: Message, *, granted: bool) -> None:
        """Record the response to a candidate."""
        kind = VoteGranted if granted else VoteRejected
        self._events.append(kind(message.source, message.term, message.kind is MessageKind.PRE_VOTE))

    def respond_to_read(self, request: Message, index: int) -> None:
        """Return the index of a read to this node's caller, or to the follower that requested it."""
        if request.source == self.id:
            self._read_states.append(ReadState(index, request.sequence))
        else:
            self.send(
                Message(
                    MessageKind.READ_INDEX_RESPONSE, request.source, self.id, index=index, sequence=request.sequence
                )
            )

    def handle_read_response(self, index: int, context: int) -> None:
        """Handle the leader's response to a read of this node."""
        self._read_states.append(ReadState(index, context))

    # -- responses of the storage --

    def _appended(self, message: Message) -> None:
        """Note that entries or a snapshot are durable.

        A response of an earlier term does not count for entries (the ABA problem). While entry A was written, one leader may
        have replaced it by B, and the next leader by A again. The write of B is then still queued, and will overwrite A.
        """
        log = self.log
        # The index is 0 if the log had no unstable entries, only a snapshot; see `_append_response`.
        if message.index and message.term == self.term:
            log.unstable.stable_to(message.index, message.log_term)
        if message.snapshot is not None:
            index = message.snapshot.meta.index
            log.unstable.stable_snapshot_to(index)
            if index > log.applied:
                log.applied_to(index, 0)

    def _applied(self, message: Message) -> None:
        entries = message.entries
        if not entries:
            return
        index = max(entries[-1].index, self.log.applied)
        self.log.applied_to(index, total_size(entries))
        if self.role is Role.LEADER:
            leader.applied(self, entries)

    # -- output --

    def _soft_state(self) -> SoftState:
        return SoftState(self.leader, self.role)

    def _hard_state(self) -> HardState:
        return HardState(self.term, self.vote, self.log.committed)

    def has_ready(self) -> bool:
        unstable = self.log.unstable
        return bool(
            self._messages
            or self._messages_after_append
            or self._read_states
            or unstable.next_entries()
            or unstable.next_snapshot() is not None
            or self.log.has_next_committed_entries()
            or self._hard_state() != self._handed_hard_state
            or self._soft_state() != self._handed_soft_state
        )

    def ready(self) -> Ready:
        """Return all pending work. Each item is returned once."""
        soft = self._soft_state()
        append = self._append_job()
        ready = Ready(
            soft=None if soft == self._handed_soft_state else soft,
            messages=self._messages,
            append=append,
            apply=self._apply_job(),
            reads=self._read_states,
            events=self._events,
        )
        self._handed_soft_state = soft
        self._messages = []
        self._messages_after_append = []
        self._read_states = []
        self._events = []
        return ready

    def _append_job(self) -> AppendJob | None:
        unstable = self.log.unstable
        entries = tuple(unstable.next_entries())
        snapshot = unstable.next_snapshot()
        hard_state = self._hard_state()
        handed = self._handed_hard_state
        responses = tuple(self._messages_after_append)
        if not entries and snapshot is None and hard_state == handed and not responses:
            return None
        if unstable.entries or unstable.snapshot is not None:
            # This message comes back to `_appended` when the job is durable.
            responses += (self._append_response(snapshot is not None),)
        # A change of the commit index alone needs no sync: after a crash, this node learns it again.
        must_sync = (
            bool(entries) or snapshot is not None or (hard_state.term, hard_state.vote) != (handed.term, handed.vote)
        )
        # From now on, `next_entries` and `next_snapshot` leave out what this job writes. It stays unstable until `_appended`.
        unstable.accept_in_progress()
        self._handed_hard_state = hard_state
        return AppendJob(hard_state, entries, snapshot, responses, must_sync)

    def _append_response(self, with_snapshot: bool) -> Message:
        """Return the storage's response: the last entry of the whole log at this moment, and the current term."""
        log = self.log
        last = log.last_index() if log.unstable.entries else 0
        return Message(
            MessageKind.STORAGE_APPEND_RESPONSE,
            self.id,
            self.id,
            self.term,
            log_term=log.term(last) if last else 0,
            index=last,
            snapshot=log.unstable.snapshot if with_snapshot else None,
        )

    def _apply_job(self) -> ApplyJob | None:
        entries = tuple(self.log.next_committed_entries())
        if not entries:
            return None
        self.log.accept_applying(entries)
        return ApplyJob(entries, (Message(MessageKind.STORAGE_APPLY_RESPONSE, self.id, self.id, entries=entries),))


_STEP = {
    Role.FOLLOWER: follower.step,
    Role.PRE_CANDIDATE: candidate.step,
    Role.CANDIDATE: candidate.step,
    Role.LEADER: leader.step,
}
