"""A leader that cannot commit, read or send a snapshot yet does so as soon as it can."""

from conclave.cluster.raft import ConfChange, ConfChangeKind, ConfState, ReadState, Role
from tests.cluster.raft.harness import ELECTION_TICKS, Cluster


def test_a_single_voter_serves_no_read_before_its_first_commit():
    cluster = Cluster(voters=1)
    member = cluster.members[1]
    member.disk_is_stuck = True
    cluster.tick(ELECTION_TICKS)
    while member.jobs and cluster.role(1) is not Role.LEADER:
        member.write(1)
        cluster.collect()

    cluster[1].read_index(7)
    cluster.collect()
    assert member.reads == []

    member.write()
    cluster.collect()
    assert member.reads == [ReadState(cluster[1].log.last_index(), 7)]


def test_an_entry_commits_when_the_voter_that_it_waits_for_is_removed():
    cluster = Cluster(voters=2)
    cluster.elect(1)
    leader = cluster.members[1]
    leader.is_slow_to_apply = True
    cluster[1].propose_conf_change(ConfChange(ConfChangeKind.REMOVE, 2))
    cluster.settle()
    index = cluster.propose(1, b"waiting")
    cluster.settle_without(2)
    assert cluster[1].commit_index < index

    leader.apply()

    assert cluster[1].commit_index == index


def test_a_follower_behind_the_log_catches_up_once_there_is_a_snapshot():
    cluster = Cluster()
    cluster.elect(1)
    index = cluster.propose(1, b"compacted")
    cluster.settle_without(3)
    storage = cluster.members[1].storage
    storage.compact(index)
    cluster.run(ELECTION_TICKS)
    assert cluster[3].commit_index < index

    storage.create_snapshot(index, ConfState((1, 2, 3)))
    cluster.run(ELECTION_TICKS)

    assert (cluster.leaders, cluster[3].commit_index) == ([1], index)
