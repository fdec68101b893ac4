"""Elections: the pre-vote (dissertation, section 9.6), the vote, and the messages that a candidate receives.

In a pre-vote, a node asks whether it would get the votes of the next term, without raising its own term. Rules:

* A node does not campaign while a committed membership change is unapplied.
* For a while after a leader's message, a node *sticks* to that leader (`Raft.is_sticky`), because the leader's read lease may
  rely on it. The node does not campaign then, unless the leader requests it. The vote requests of such a transfer are
  `forced`, so that the other sticky nodes may grant them.
* A candidate requests votes only when its term, its own vote and its log are durable, and only then counts its own vote. For
  that, it sends the vote to itself as a message, which waits for the disk in the same queue as the requests.
* Only the first response of each peer counts.

Suppose that a candidate requested votes before its term was durable, and crashed. It would forget the term. It could then
campaign again in the same term with a shorter log, and count a vote that was given to the longer one; or win the term twice,
and write different entries with the same index and term.
"""

from conclave.cluster.raft import follower, leader
from conclave.cluster.raft.messages import NO_NODE, Message, MessageKind
from conclave.cluster.raft.quorum import VoteResult
from conclave.cluster.raft.ready import MessageIgnored, Role
lazy from conclave.cluster.raft.core import Raft


def hup(raft: Raft, *, transfer: bool = False) -> None:
    """Begin an election, if this node may. The name is etcd's. `transfer` means that the leader has requested it."""
    if raft.role is Role.LEADER:
        raft.note(MessageIgnored(None, raft.id, "it leads already"))
    elif not raft.is_promotable():
        raft.note(MessageIgnored(None, raft.id, "it cannot lead"))
    elif not transfer and _must_not_campaign(raft):
        raft.note(MessageIgnored(None, raft.id, "sticks to its leader, and does not campaign"))
    elif raft.log.has_unapplied_conf_change():
        raft.note(MessageIgnored(None, raft.id, "a committed membership change waits to be applied"))
    elif transfer or not raft.config.pre_vote:
        _campaign(raft, transfer=transfer)
    else:
        _pre_campaign(raft)


def _must_not_campaign(raft: Raft) -> bool:
    """Whether a leader's read lease may depend on this node not campaigning. Without `read_lease_ticks`, none does."""
    return raft.config.read_lease_ticks is not None and raft.is_sticky and not raft.tracker.is_singleton


def _pre_campaign(raft: Raft) -> None:
    raft.become_pre_candidate()
    _request_votes(raft, MessageKind.PRE_VOTE, raft.term + 1, forced=False)


def _campaign(raft: Raft, *, transfer: bool) -> None:
    raft.become_candidate()
    _request_votes(raft, MessageKind.VOTE, raft.term, forced=transfer)


def _request_votes(raft: Raft, kind: MessageKind, term: int, *, forced: bool) -> None:
    """Request votes from all voters, in order of their ids. This node's own vote waits for the disk like any other."""
    response = MessageKind.VOTE_RESPONSE if kind is MessageKind.VOTE else MessageKind.PRE_VOTE_RESPONSE
    log = raft.log
    index = log.last_index()
    log_term = log.last_term()
    commit = log.committed
    commit_term = log.term(log.committed)
    for voter in raft.tracker.voters:
        if voter == raft.id:
            raft.send(Message(response, voter, raft.id, term))
        else:
            raft.send(
                Message(
                    kind,
                    voter,
                    raft.id,
                    term,
                    log_term=log_term,
                    index=index,
                    commit=commit,
                    commit_term=commit_term,
                    forced=forced,
                )
            )


def step(raft: Raft, message: Message) -> None:
    """Handle a message of the current term (or of the next, for a granted pre-vote)."""
    kind = message.kind
    if kind in (MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT):
        # Another node has won this term.
        raft.become_follower(message.term, message.source)
        follower.step(raft, message)
    elif kind is _awaited(raft):
        _count(raft, message)
    else:
        raft.ignored(message, "not for a candidate")


def _awaited(raft: Raft) -> MessageKind:
    is_pre = raft.role is Role.PRE_CANDIDATE
    return MessageKind.PRE_VOTE_RESPONSE if is_pre else MessageKind.VOTE_RESPONSE


def _count(raft: Raft, message: Message) -> None:
    """Record a voter's response, and act on the result of the election if there is one.

    The response's commit index may reveal a committed membership change. `learn_commit` then makes this node a follower,
    because it has requested the votes under the previous configuration.
    """
    follower.learn_commit(raft, message)
    if raft.role is Role.FOLLOWER:
        return
    raft.tracker.record_vote(message.source, not message.reject)
    if raft.role is Role.CANDIDATE:
        if message.source == raft.id:
            # The own vote is durable, so the requests leave only now. The election's timeout starts again, because the
            # other nodes still have to write the term.
            raft.election_elapsed = 0
        # The vote looks split if a voter has rejected this node, and at most one has not responded. `votes_split` may then
        # shorten the time until the next campaign. This one goes on, and can still be won.
        if raft.tracker.is_split():
            raft.votes_split()
    result = raft.tracker.vote_result()
    if result is VoteResult.LOST:
        raft.become_follower(raft.term, NO_NODE)
    elif result is VoteResult.WON:
        if raft.role is Role.PRE_CANDIDATE:
            _campaign(raft, transfer=False)
        else:
            raft.become_leader()
            leader.broadcast_append(raft)
