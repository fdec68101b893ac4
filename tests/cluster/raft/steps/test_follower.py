"""Single steps of a follower, and responses to requests for votes."""

import pytest

from conclave.cluster.raft import (
    ConfigurationSwitched,
    ConfState,
    Message,
    MessageIgnored,
    Snapshot,
    SnapshotMeta,
    VoteGranted,
    VoteRejected,
)
from conclave.cluster.raft import MessageKind as Kind
from tests.cluster.raft.steps.node import FIVE, LOG_WITH_CHANGE, SLOW_TICKS, Node, follower, new_leader, to


def vote(peer, *, is_granted, is_pre=False):
    event = (VoteGranted if is_granted else VoteRejected)(peer, 5, is_pre)
    kind = Kind.PRE_VOTE_RESPONSE if is_pre else Kind.VOTE_RESPONSE
    return [event, to(peer, kind, commit=10, commit_term=2, reject=not is_granted)]


def test_a_node_votes_for_one_candidate_in_a_term():
    node = Node()

    assert node.receive(Kind.VOTE, 2, index=13, log_term=4) == vote(2, is_granted=True)
    assert node.receive(Kind.VOTE, 3, index=13, log_term=4, forced=True) == vote(3, is_granted=False)
    assert node.receive(Kind.PRE_VOTE, 3, index=13, log_term=4) == vote(3, is_granted=False, is_pre=True)
    assert node.receive(Kind.VOTE, 2, index=13, log_term=4) == vote(2, is_granted=True)


@pytest.mark.parametrize(("index", "log_term"), [(12, 4), (20, 3)])
def test_even_a_forced_vote_needs_a_complete_log(index, log_term):
    node = Node()
    node.wait(5)

    assert node.receive(Kind.VOTE, 2, index=index, log_term=log_term, forced=True) == vote(2, is_granted=False)
    assert (node.vote, node.ticks_until_due) == (0, SLOW_TICKS - 5)


def test_no_vote_is_granted_in_a_term_that_has_a_leader():
    assert follower().receive(Kind.VOTE, 3, index=13, log_term=4, forced=True) == vote(3, is_granted=False)


@pytest.mark.parametrize("kind", [Kind.VOTE, Kind.APPEND, Kind.HEARTBEAT, Kind.SNAPSHOT])
def test_a_granted_vote_or_a_message_of_the_leader_restarts_the_full_timeout(kind):
    node = Node()
    node.leader_connection_lost()
    node.wait(5)

    node.receive(kind, 2, index=13, log_term=4)

    assert node.ticks_until_due == SLOW_TICKS


@pytest.mark.parametrize(
    ("start", "commit", "term", "learned"),
    [(Node, 12, 3, 12), (Node, 12, 4, 10), (Node, 14, 4, 10), (new_leader, 12, 3, 10)],
)
def test_a_request_for_a_vote_commits_only_a_matching_entry_and_never_on_a_leader(start, commit, term, learned):
    node = start()

    node.receive(Kind.VOTE, 2, commit=commit, commit_term=term)

    assert node.commit_index == learned


def test_a_follower_keeps_its_leader_when_a_candidate_tells_it_of_a_membership_change():
    node = follower(entries=LOG_WITH_CHANGE)

    assert node.receive(Kind.VOTE, 3, commit=13, commit_term=4) == vote(3, is_granted=False)
    assert (node.leader, node.commit_index) == (2, 13)


@pytest.mark.parametrize(("index", "term", "hint", "hint_term"), [(20, 5, 13, 4), (13, 3, 12, 3), (12, 4, 12, 3)])
def test_a_rejection_names_the_rejected_entry_and_the_last_possible_match(index, term, hint, hint_term):
    node = follower()

    assert node.receive(Kind.APPEND, 2, index=index, log_term=term, commit=13) == [
        to(2, Kind.APPEND_RESPONSE, index=index, reject=True, reject_hint=hint, log_term=hint_term)
    ]
    assert node.commit_index == 10


@pytest.mark.parametrize("members", [FIVE, ConfState((2,), learners=(1,)), ConfState((2,), (1, 2))])
def test_a_member_in_any_role_takes_a_snapshot(members):
    node = follower()

    output = node.receive(Kind.SNAPSHOT, 2, snapshot=Snapshot(SnapshotMeta(12, 5, members)))

    assert output == [ConfigurationSwitched(members), to(2, Kind.APPEND_RESPONSE, index=12)]
    assert [(node.tracker.progress[each].match, node.tracker.progress[each].next) for each in (1, 2)] == [
        (12, 13),
        (0, 13),
    ]


@pytest.mark.parametrize(
    ("meta", "commit"),
    [
        (SnapshotMeta(9, 2, FIVE), 10),
        (SnapshotMeta(10, 3, FIVE), 10),
        (SnapshotMeta(12, 3, FIVE), 12),
        (SnapshotMeta(20, 5, ConfState((2, 3))), 10),
    ],
)
def test_an_unused_snapshot_acknowledges_only_committed_entries(meta, commit):
    node = follower()

    assert node.receive(Kind.SNAPSHOT, 2, snapshot=Snapshot(meta)) == [to(2, Kind.APPEND_RESPONSE, index=commit)]
    assert (node.commit_index, node.last_index) == (commit, 13)


def test_a_follower_forwards_a_transfer_with_its_target():
    assert follower().receive(Kind.TRANSFER_LEADER, 3, 0) == [Message(Kind.TRANSFER_LEADER, 2, 3, 5)]


@pytest.mark.parametrize(
    ("start", "kind", "source"),
    [(Node, Kind.TRANSFER_LEADER, 3), (follower, Kind.RESIGNED, 3), (follower, Kind.READ_INDEX, 2)],
)
def test_a_follower_ignores_other_messages(start, kind, source):
    assert start().receive(kind, source) == [MessageIgnored(kind, source, "not for a follower")]


@pytest.mark.parametrize("forced", [False, True])
def test_a_sticky_node_grants_only_a_forced_vote_in_its_own_term(forced):
    node = Node(startup_sticky_ticks=5)

    assert node.receive(Kind.VOTE, 2, index=13, log_term=4, forced=forced) == vote(2, is_granted=forced)
