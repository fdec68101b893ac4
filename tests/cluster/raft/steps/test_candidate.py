"""Single steps of an election."""

import pytest

from conclave.cluster.raft import (
    AppendJob,
    BecameCandidate,
    BecameFollower,
    BecameLeader,
    BecamePreCandidate,
    ConfState,
    Entry,
    HardState,
    MessageIgnored,
    Ready,
    Role,
    SoftState,
)
from conclave.cluster.raft import MessageKind as Kind
from tests.cluster.raft.steps.node import FIVE, LOG_WITH_CHANGE, SLOW_TICKS, Node, candidate, follower, leader, to


def requests(kind, **fields):
    return [to(peer, kind, 6, index=13, log_term=4, commit=10, commit_term=2, **fields) for peer in (2, 3)]


def test_an_election_has_a_pre_vote_and_a_vote_and_ends_with_an_empty_entry():
    node = Node()

    node.campaign()

    assert node.output() == [BecamePreCandidate(5), *requests(Kind.PRE_VOTE)]
    assert node.receive(Kind.PRE_VOTE_RESPONSE, 2, 6) == [BecameCandidate(6), *requests(Kind.VOTE)]
    appends = [to(peer, Kind.APPEND, 6, index=13, log_term=4, commit=10, entries=(Entry(6, 14),)) for peer in (2, 3)]
    assert node.receive(Kind.VOTE_RESPONSE, 3, 6) == [BecameLeader(6), *appends]
    assert (node.role, node.leader, node.vote) == (Role.LEADER, 1, 1)


def test_a_transfer_skips_the_pre_vote_and_overrides_stickiness():
    node = follower()

    assert node.receive(Kind.TIMEOUT_NOW, 2) == [BecameCandidate(6), *requests(Kind.VOTE, forced=True)]
    assert node.leader == 0


def test_votes_are_requested_only_after_the_own_vote_is_synced():
    node = Node(pre_vote=False)

    node.campaign()

    job = AppendJob(HardState(6, 1, 10), (), None, (to(1, Kind.VOTE_RESPONSE, 6), *requests(Kind.VOTE)), must_sync=True)
    assert node.ready() == Ready(SoftState(0, Role.CANDIDATE), [], job, None, [], [BecameCandidate(6)])


def test_the_own_vote_waits_for_the_disk_even_if_requests_leave_early():
    node = Node(pre_vote=False, requests_votes_early=True)

    node.campaign()

    assert node.ready().messages == requests(Kind.VOTE)


@pytest.mark.parametrize(
    ("start", "reason"),
    [
        (leader, "it leads already"),
        (lambda: Node(ConfState((2, 3))), "it cannot lead"),
        (follower, "sticks to its leader, and does not campaign"),
        (lambda: Node(entries=LOG_WITH_CHANGE, commit=13), "a committed membership change waits to be applied"),
    ],
)
def test_a_node_that_may_not_campaign_says_why(start, reason):
    node = start()

    node.campaign()

    assert node.output() == [MessageIgnored(None, 1, reason)]


def test_a_node_whose_log_is_held_rejects_a_transfer():
    node = follower()
    node.log.is_held = True

    assert node.receive(Kind.TIMEOUT_NOW, 2) == [MessageIgnored(None, 1, "it cannot lead")]


def test_a_single_voter_does_not_wait_for_a_lease_after_its_start():
    node = Node(ConfState((1,)), startup_sticky_ticks=5)

    node.campaign()

    assert node.output() == [BecamePreCandidate(5), BecameCandidate(6), BecameLeader(6)]


def test_pre_votes_of_an_earlier_attempt_do_not_count():
    node = Node(FIVE)
    node.wait(SLOW_TICKS)
    node.receive(Kind.PRE_VOTE_RESPONSE, 2, 6)

    node.wait(SLOW_TICKS)

    assert node.receive(Kind.PRE_VOTE_RESPONSE, 3, 6) == []


@pytest.mark.parametrize(
    ("kind", "response"),
    [
        (Kind.HEARTBEAT, to(2, Kind.HEARTBEAT_RESPONSE)),
        (Kind.APPEND, to(2, Kind.APPEND_RESPONSE, index=10)),
        (Kind.SNAPSHOT, to(2, Kind.APPEND_RESPONSE, index=10)),
    ],
)
def test_a_candidate_follows_the_winner_and_responds_to_it(kind, response):
    assert candidate().receive(kind, 2) == [BecameFollower(5, 2), response]


@pytest.mark.parametrize("kind", [Kind.PRE_VOTE_RESPONSE, Kind.APPEND_RESPONSE, Kind.TIMEOUT_NOW])
def test_a_candidate_ignores_other_messages(kind):
    assert candidate().receive(kind, 2) == [MessageIgnored(kind, 2, "not for a candidate")]


def test_a_candidate_learns_the_commit_index_from_a_rejection():
    node = candidate()

    assert node.receive(Kind.VOTE_RESPONSE, 2, reject=True, commit=12, commit_term=3) == []
    assert node.commit_index == 12


@pytest.mark.parametrize("reject", [False, True])
def test_a_candidate_that_learns_of_a_membership_change_stops_counting(reject):
    node = candidate(ConfState((1, 2)), LOG_WITH_CHANGE)

    assert node.receive(Kind.VOTE_RESPONSE, 2, reject=reject, commit=13, commit_term=4) == [BecameFollower(5, 0)]


@pytest.mark.parametrize(("pre_vote", "due"), [(False, SLOW_TICKS), (True, SLOW_TICKS - 5)])
def test_the_own_vote_restarts_the_timer_and_the_own_pre_vote_does_not(pre_vote, due):
    node = Node(pre_vote=pre_vote)
    node.campaign()

    node.wait(5)  # The disk finishes after these ticks.

    assert node.ticks_until_due == due


def test_the_vote_of_a_peer_does_not_restart_the_timer():
    node = candidate(FIVE)
    node.wait(5)

    node.receive(Kind.VOTE_RESPONSE, 2)

    assert node.ticks_until_due == SLOW_TICKS - 5


def test_a_late_winner_has_a_whole_election_timeout_to_hear_from_a_quorum():
    node = candidate()
    node.wait(5)
    node.receive(Kind.VOTE_RESPONSE, 2)

    node.wait(node.config.election_ticks - 1)

    assert node.role is Role.LEADER


def test_a_transfer_of_an_earlier_term_does_not_block_the_read_lease():
    node = leader()
    node.transfer_leader(2)
    node.resign()
    node.wait(SLOW_TICKS)

    node.receive(Kind.VOTE_RESPONSE, 2, 6)
    node.receive(Kind.APPEND_RESPONSE, 2, 6, index=15)

    assert node.is_read_lease_usable
