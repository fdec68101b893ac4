"""How a follower handles messages, and how every role responds to requests for votes.

Rules: A node votes for one candidate per term, and only if the candidate's log is at least as complete as its own
(dissertation, section 3.6.1). An append changes the log only where it conflicts. An append older than the commit index
is acknowledged with the commit index, never rejected.

A *pre-vote* asks whether a node would get the vote in the next term, and binds nobody. A node is *sticky* for a short time
after a leader's message: it helps no other node to be elected, unless the request is *forced*, which means that the leader
has asked for the election. `core.py` explains stickiness and *fast elections*; `messages.py` has the fields of a message.
"""

from conclave.cluster.raft import candidate
from conclave.cluster.raft.messages import NO_NODE, Message, MessageKind, Snapshot
from conclave.cluster.raft.ready import Role
lazy from conclave.cluster.raft.core import Raft

_VOTE_RESPONSE = {
    MessageKind.VOTE: MessageKind.VOTE_RESPONSE,
    MessageKind.PRE_VOTE: MessageKind.PRE_VOTE_RESPONSE,
}


def respond_to_vote(raft: Raft, message: Message) -> None:
    """Grant or reject a vote or pre-vote. Learners respond, too: they may have been promoted without knowing it."""
    is_pre_vote = message.kind is MessageKind.PRE_VOTE
    # This node may vote in three cases. It has voted for this candidate already. Or it has neither a vote nor a leader in
    # this term, and stickiness does not forbid it. Or this is a pre-vote for a later term, in which it has not voted yet.
    may_vote = (
        raft.vote == message.source
        or (raft.vote == NO_NODE and raft.leader == NO_NODE and (message.forced or not raft.is_sticky))
        or (is_pre_vote and message.term > raft.term)
    )
    granted = may_vote and raft.log.is_up_to_date(message.index, message.log_term)
    raft.note_vote(message, granted=granted)
    # The response to a granted pre-vote has the requested term, or the candidate would ignore it as old.
    send_vote_response(raft, message, message.term if granted else raft.term, granted=granted)
    if granted and not is_pre_vote:
        raft.election_elapsed = 0
        raft.vote = message.source
        raft.end_fast_election()
    learn_commit(raft, message)


def send_vote_response(raft: Raft, message: Message, term: int, *, granted: bool) -> None:
    """Respond to a request for a vote, with this node's commit index."""
    commit = raft.log.committed
    raft.send(
        Message(
            _VOTE_RESPONSE[message.kind],
            message.source,
            raft.id,
            term,
            commit=commit,
            reject=not granted,
            commit_term=raft.log.term(commit),
        )
    )


def learn_commit(raft: Raft, message: Message) -> None:
    """Adopt another node's commit index, if that entry is in this log.

    Without a leader, only votes and their responses carry a commit index. Suppose that this node has the entry of a
    membership change, but does not know that it is committed. It still needs a quorum of the previous configuration, which
    may no longer exist, while the other members wait for this node. The commit index lets it apply the change.
    """
    log = raft.log
    is_news = message.commit > log.committed and log.matches(message.commit, message.commit_term)
    if not is_news or raft.role is Role.LEADER:
        return
    log.commit_to(message.commit)
    if raft.role is not Role.FOLLOWER and log.has_unapplied_conf_change():
        raft.become_follower(raft.term, NO_NODE)  # the votes were requested under the previous configuration


def step(raft: Raft, message: Message) -> None:
    """Handle a message of the current term."""
    kind = message.kind
    if kind is MessageKind.APPEND:
        _hear_leader(raft, message)
        handle_append(raft, message)
    elif kind is MessageKind.HEARTBEAT:
        _hear_leader(raft, message)
        handle_heartbeat(raft, message)
    elif kind is MessageKind.SNAPSHOT:
        _hear_leader(raft, message)
        handle_snapshot(raft, message)
    elif kind is MessageKind.TIMEOUT_NOW:
        # The leader hands over to this node. So the election begins without a pre-vote, and stickiness does not apply.
        candidate.hup(raft, transfer=True)
    elif kind is MessageKind.READ_INDEX_RESPONSE:
        raft.handle_read_response(message.index, message.sequence)
    elif kind is MessageKind.RESIGNED and message.source == raft.leader:
        raft.resigned()
    elif kind is MessageKind.TRANSFER_LEADER and raft.leader != NO_NODE:
        # The request is passed on to the leader. It keeps its `source`, which names the node that is to lead.
        raft.send(Message(kind, raft.leader, message.source))
    else:
        raft.ignored(message, "not for a follower")


def _hear_leader(raft: Raft, message: Message) -> None:
    raft.election_elapsed = 0
    raft.stick_to_leader()
    raft.leader = message.source
    raft.end_fast_election()


def handle_append(raft: Raft, message: Message) -> None:
    """Append the entries, or report where the logs may still match."""
    log = raft.log
    if message.index < log.committed:
        _respond(raft, message, index=log.committed)
        return
    # The result is None if this log lacks the entry that precedes the new ones.
    last = log.maybe_append(message.index, message.log_term, message.entries, message.commit)
    if last is not None:
        _respond(raft, message, index=last)
        return
    hint, hint_term = log.find_conflict_by_term(min(message.index, log.last_index()), message.log_term)
    raft.send(
        Message(
            MessageKind.APPEND_RESPONSE,
            message.source,
            raft.id,
            index=message.index,
            reject=True,
            reject_hint=hint,
            log_term=hint_term,
        )
    )


def handle_heartbeat(raft: Raft, message: Message) -> None:
    """Adopt the commit index (the leader knows that this node has the entry) and echo the heartbeat's number."""
    raft.log.commit_to(message.commit)
    raft.send(Message(MessageKind.HEARTBEAT_RESPONSE, message.source, raft.id, sequence=message.sequence))


def handle_snapshot(raft: Raft, message: Message) -> None:
    """Replace the log by a snapshot, unless this node already has all of it."""
    snapshot = message.snapshot
    if snapshot is not None and _restore(raft, snapshot):
        _respond(raft, message, index=raft.log.last_index())
    else:
        _respond(raft, message, index=raft.log.committed)


def _restore(raft: Raft, snapshot: Snapshot) -> bool:
    # The result tells whether the snapshot has replaced the log.
    meta = snapshot.meta
    log = raft.log
    if meta.index <= log.committed or raft.role is not Role.FOLLOWER:
        return False
    state = meta.conf_state
    if raft.id not in (*state.voters, *state.learners, *state.voters_outgoing):
        return False  # a snapshot without this node is not meant for it
    if log.matches(meta.index, meta.term):  # The log has all that the snapshot covers, so only the commit index is new.
        log.commit_to(meta.index)
        return False
    log.restore(snapshot)
    raft.restore_configuration(state)
    raft.tracker.reset_progress(log.last_index() + 1)
    raft.tracker.progress[raft.id].match = log.last_index()
    return True


def _respond(raft: Raft, message: Message, *, index: int) -> None:
    raft.send(Message(MessageKind.APPEND_RESPONSE, message.source, raft.id, index=index))
