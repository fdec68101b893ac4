"""The members of a configuration, and who counts for a quorum."""

import pytest

from conclave.cluster.raft import ConfState
from conclave.cluster.raft.confchange import restore
from conclave.cluster.raft.quorum import UNLIMITED_INDEX
from conclave.cluster.raft.tracker import Tracker


def tracker_of(*groups):
    tracker = Tracker(1, 1)
    tracker.install(*restore(ConfState(*groups), lambda: tracker.new_progress(1)))
    return tracker


def test_a_tracker_without_members_limits_no_commit():
    assert Tracker(1, 1).committed_index() == UNLIMITED_INDEX


def test_members_are_in_the_order_of_their_ids():
    tracker = tracker_of((3, 8), (7, 16), (1,))

    assert (tracker.members, tracker.voters) == ((1, 3, 7, 8, 16), (3, 7, 8, 16))


@pytest.mark.parametrize(
    ("incoming", "outgoing", "index"),
    [
        ((1, 2), (), 10),
        ((1, 2, 3), (), 20),
        ((1, 2, 3, 4), (), 20),
        ((1, 2, 3, 4, 5), (), 30),
        ((4,), (1, 2, 3), 20),
        ((1, 2, 3), (4,), 20),
    ],
)
def test_a_commit_needs_more_than_half_of_each_group_of_voters(incoming, outgoing, index):
    tracker = tracker_of(incoming, outgoing, (8, 9))
    for member, progress in tracker.progress.items():
        progress.maybe_update(10 * member)

    assert tracker.committed_index() == index


def test_one_incoming_voter_is_not_alone_in_a_joint_configuration():
    assert not tracker_of((1,), (1, 2)).is_singleton


@pytest.mark.parametrize(("active", "is_quorum"), [((2, 4), True), ((2, 3, 9), False), ((4, 5, 9), False)])
def test_an_active_quorum_includes_this_node_and_needs_both_halves(active, is_quorum):
    tracker = tracker_of((1, 2, 3), (1, 4, 5), (9,))
    for member in active:
        tracker.progress[member].recently_active = True

    assert tracker.quorum_is_active(1) is is_quorum


@pytest.mark.parametrize(("votes", "is_split"), [([True, False], True), ([False], False), ([True, True], False)])
def test_votes_are_split_after_a_rejection_if_at_most_one_is_missing(votes, is_split):
    tracker = tracker_of((1, 2, 3))
    for voter, granted in enumerate(votes, 1):
        tracker.record_vote(voter, granted)

    assert tracker.is_split() is is_split
