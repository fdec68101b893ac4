"""Single steps of the core: its start, terms, timers, requests of the driver, and each `Ready`."""

import pytest
from msgspec.structs import replace

from conclave.cluster.raft import (
    AppendJob,
    ApplyJob,
    BecameFollower,
    BecamePreCandidate,
    ConfigurationSwitched,
    ConfState,
    CorruptLog,
    Entry,
    HardState,
    MalformedMessage,
    Message,
    MessageIgnored,
    ProposalDropped,
    ReadOnly,
    Ready,
    Role,
    Snapshot,
    SnapshotMeta,
    SoftState,
    UnknownPeer,
    VoteGranted,
    VoteRejected,
    encode_conf_change,
)
from conclave.cluster.raft import MessageKind as Kind
from tests.cluster.raft.steps.node import (
    ADD_LEARNER,
    ELECTION_TICKS,
    FAST_TICKS,
    FIVE,
    HEARTBEAT_TICKS,
    LEASE_TICKS,
    LOG,
    SLOW_TICKS,
    TRIO,
    Node,
    candidate,
    follower,
    leader,
    to,
)

NOTHING = Ready(None, [], None, None, [], [])
SNAPSHOT = Snapshot(SnapshotMeta(20, 5, TRIO))

# -- the start --


def test_a_node_starts_as_a_follower_without_work():
    node = Node()

    assert node.first_ready == replace(NOTHING, events=[ConfigurationSwitched(TRIO), BecameFollower(5, 0)])
    assert (node.has_ready(), node.is_sticky, node.ticks_until_due) == (False, False, SLOW_TICKS)
    assert (node.applied_index, node.commit_index, node.last_index) == (10, 10, 13)


def test_a_snapshot_is_committed_even_without_a_hard_state():
    assert Node(term=0, commit=0).commit_index == 10


@pytest.mark.parametrize("commit", [0, 9, 14])
def test_a_stored_commit_index_must_be_within_the_log(commit):
    with pytest.raises(CorruptLog):
        Node(commit=commit)


@pytest.mark.parametrize(
    ("settings", "entries"),
    [
        ({}, LOG),
        ({"applied": 11}, LOG[1:]),
        ({"max_size_per_message": 16}, LOG[:1]),
        ({"max_size_per_message": 16, "max_committed_bytes_per_ready": 32}, LOG[:2]),
    ],
)
def test_committed_entries_are_applied_at_the_start_within_the_budget(settings, entries):
    done = Message(Kind.STORAGE_APPLY_RESPONSE, 1, 1, entries=entries)

    assert Node(commit=13, **settings).first_ready.apply == ApplyJob(entries, (done,))


# -- messages and their terms --


@pytest.mark.parametrize(
    "entries",
    [
        (Entry(4, 13),),
        (Entry(4, 15),),
        (Entry(3, 14), Entry(4, 15)),
        (Entry(4, 14), Entry(4, 15), Entry(4, 17)),
        (Entry(4, 14), Entry(4, 14)),
        (Entry(5, 14), Entry(4, 15)),
        (Entry(4, 14), Entry(7, 15)),
    ],
)
def test_an_append_with_entries_out_of_order_does_not_even_raise_the_term(entries):
    node = Node()

    with pytest.raises(MalformedMessage):
        node.receive(Kind.APPEND, 2, 6, index=13, log_term=4, entries=entries)

    assert node.ready() == NOTHING


@pytest.mark.parametrize("kind", [Kind.APPEND_RESPONSE, Kind.HEARTBEAT_RESPONSE])
def test_a_response_of_a_stranger_does_not_depose_a_leader(kind):
    node = leader()

    with pytest.raises(UnknownPeer):
        node.receive(kind, 9, 6)

    assert node.ready() == NOTHING


def test_a_node_follows_a_leader_that_it_does_not_know_as_a_member_yet():
    assert Node().receive(Kind.HEARTBEAT, 9) == [to(9, Kind.HEARTBEAT_RESPONSE)]


@pytest.mark.parametrize(
    "kind", [kind for kind in Kind if kind <= Kind.TIMEOUT_NOW] + [Kind.READ_INDEX_RESPONSE, Kind.RESIGNED]
)
def test_a_message_needs_a_term(kind):
    with pytest.raises(MalformedMessage, match="without a term"):
        Node().receive(kind, 2, 0)


@pytest.mark.parametrize(
    ("kind", "new_leader"),
    [(Kind.APPEND, 3), (Kind.HEARTBEAT, 3), (Kind.SNAPSHOT, 3), (Kind.APPEND_RESPONSE, 0), (Kind.VOTE_RESPONSE, 0)],
)
def test_a_later_term_deposes_a_leader(kind, new_leader):
    node = leader()

    assert node.receive(kind, 3, 6)[0] == BecameFollower(6, new_leader)
    assert (node.role, node.term, node.vote, node.leader) == (Role.FOLLOWER, 6, 0, new_leader)


@pytest.mark.parametrize("kind", [Kind.APPEND, Kind.HEARTBEAT])
@pytest.mark.parametrize("setting", ["pre_vote", "check_quorum"])
def test_an_old_leader_is_told_the_term_with_either_pre_vote_or_check_quorum(kind, setting):
    assert Node(**{setting: False}).receive(kind, 2, 4) == [to(2, Kind.APPEND_RESPONSE)]


def test_an_old_leader_is_ignored_without_pre_vote_and_check_quorum():
    node = Node(pre_vote=False, check_quorum=False)

    assert node.receive(Kind.APPEND, 2, 4) == [MessageIgnored(Kind.APPEND, 2, "of an earlier term")]


@pytest.mark.parametrize("kind", [Kind.VOTE, Kind.SNAPSHOT, Kind.TIMEOUT_NOW, Kind.READ_INDEX_RESPONSE, Kind.RESIGNED])
def test_other_messages_of_an_earlier_term_are_ignored(kind):
    assert follower().receive(kind, 2, 4) == [MessageIgnored(kind, 2, "of an earlier term")]


def test_a_pre_vote_of_an_earlier_term_is_rejected():
    assert Node().receive(Kind.PRE_VOTE, 3, 4, index=13, log_term=4) == [
        VoteRejected(3, 4, pre_vote=True),
        to(3, Kind.PRE_VOTE_RESPONSE, commit=10, commit_term=2, reject=True),
    ]


def test_adding_the_term_to_a_message_keeps_its_other_fields():
    node = Node()
    message = Message(
        Kind.APPEND,
        2,
        1,
        0,
        3,
        4,
        6,
        LOG,
        reject=True,
        reject_hint=7,
        sequence=8,
        forced=True,
        snapshot=SNAPSHOT,
        commit_term=9,
    )

    node.send(message)

    assert node.output() == [replace(message, term=5)]


# -- stickiness --


@pytest.mark.parametrize(
    ("settings", "ticks"),
    [({}, LEASE_TICKS), ({"read_lease_ticks": None}, ELECTION_TICKS), ({"startup_sticky_ticks": 30}, 30)],
)
@pytest.mark.parametrize("kind", [Kind.VOTE, Kind.PRE_VOTE])
def test_a_follower_sticks_to_its_leader_until_the_last_tick_of_the_lease(kind, settings, ticks):
    node = follower(**settings)

    node.wait(ticks - 1)
    assert node.receive(kind, 3, 6, index=13, log_term=4) == [MessageIgnored(kind, 3, "sticks to its leader")]
    node.wait(1)
    assert VoteGranted(3, 6, kind is Kind.PRE_VOTE) in node.receive(kind, 3, 6, index=13, log_term=4)


@pytest.mark.parametrize("start", [follower, leader])
def test_no_node_is_sticky_without_check_quorum(start):
    assert not start(check_quorum=False).is_sticky


def test_a_pre_candidate_gives_up_its_leader():
    node = follower(read_lease_ticks=None)

    node.campaign()

    assert (node.ready().soft, node.is_sticky) == (SoftState(0, Role.PRE_CANDIDATE), False)


def test_forgetting_the_leader_changes_only_the_soft_state():
    node = follower()

    node.forget_leader()

    assert node.has_ready()
    assert node.ready() == replace(NOTHING, soft=SoftState(0, Role.FOLLOWER))
    assert (node.has_ready(), node.is_sticky) == (False, False)


@pytest.mark.parametrize("start", [leader, lambda: Node(startup_sticky_ticks=5)])
def test_only_a_follower_with_a_leader_can_forget_it(start):
    node = start()

    node.forget_leader()

    assert (node.ready(), node.is_sticky) == (NOTHING, True)


def test_a_leader_that_serves_lease_reads_is_never_forgotten():
    node = follower(read_only=ReadOnly.LEASE)

    node.forget_leader()

    assert node.output() == [MessageIgnored(None, 1, "lease reads depend on the known leader")]
    assert (node.leader, node.is_sticky) == (2, True)


# -- timers --


@pytest.mark.parametrize("handicap", [0, 7])
def test_a_follower_campaigns_exactly_when_it_is_due(handicap):
    node = follower()
    node.handicap_ticks = handicap

    assert (node.wait(SLOW_TICKS + handicap - 2), node.ticks_until_due) == ([], 2)
    assert node.wait(1) == []
    assert node.wait(1)[0] == BecamePreCandidate(5)
    assert node.ticks_until_due == SLOW_TICKS + handicap


def test_a_learner_lets_its_election_timeout_pass():
    node = Node(ConfState((2, 3), learners=(1,)))

    assert (node.wait(SLOW_TICKS + 5), node.ticks_until_due) == ([], 1)


@pytest.mark.parametrize(("ticks", "due"), [(0, 3), (1, 2), (3, 3), (ELECTION_TICKS - 1, 1)])
def test_a_leader_is_due_at_its_next_heartbeat_or_check_of_the_quorum(ticks, due):
    node = leader()

    node.wait(ticks)

    assert node.ticks_until_due == due


@pytest.mark.parametrize(("node_id", "lease", "delay"), [(1, 24, 3), (3, 24, 9), (5, 24, 21), (6, 24, 3), (3, 3, 2)])
def test_after_a_resignation_each_voter_campaigns_in_its_own_quarter_of_the_lease(node_id, lease, delay):
    node = follower(replace(FIVE, learners=(6,)), id=node_id, read_lease_ticks=lease)
    node.wait(1)

    assert node.receive(Kind.RESIGNED, 2) == []
    assert (node.leader, node.is_sticky, node.ticks_until_due) == (0, False, delay)


@pytest.mark.parametrize(("start", "due"), [(follower, LEASE_TICKS + 2), (candidate, SLOW_TICKS)])
def test_a_lost_connection_shortens_only_the_timeout_of_a_follower(start, due):
    node = start()

    node.leader_connection_lost()

    assert node.ticks_until_due == due


def lose_pre_vote(node):
    """Return the ticks until the next attempt."""
    node.wait(node.ticks_until_due)
    for peer in (2, 3):
        node.receive(Kind.PRE_VOTE_RESPONSE, peer, node.term, reject=True)
    return node.ticks_until_due


def hurried_candidate():
    """Return a candidate for term 6 whose leader was silent."""
    node = follower()
    node.wait(SLOW_TICKS)
    node.receive(Kind.PRE_VOTE_RESPONSE, 3, 6)
    return node


@pytest.mark.parametrize(
    ("start", "cause"), [(follower, Node.tick), (follower, Node.resigned), (Node, Node.leader_connection_lost)]
)
def test_a_node_that_lost_its_leader_retries_early_twice(start, cause):
    node = start()

    cause(node)

    assert [lose_pre_vote(node) for _ in range(4)] == [FAST_TICKS, FAST_TICKS, SLOW_TICKS, SLOW_TICKS]


def test_a_node_that_never_had_a_leader_does_not_retry_early():
    assert lose_pre_vote(Node()) == SLOW_TICKS


def test_pre_votes_without_a_response_are_repeated_ever_more_slowly():
    node = follower()
    node.receive(Kind.RESIGNED, 2)
    delays = []

    for _ in range(4):
        delays.append(node.ticks_until_due)
        node.wait(delays[-1])

    assert delays == [2, 2, FAST_TICKS, SLOW_TICKS]


def test_a_pre_candidate_keeps_a_full_timeout():
    node = follower()
    node.randomized_election_ticks = ELECTION_TICKS

    node.wait(2 * ELECTION_TICKS)

    assert node.ticks_until_due == ELECTION_TICKS


def test_a_hurried_candidate_waits_for_slow_disks_until_the_votes_are_split():
    node = hurried_candidate()
    assert node.ticks_until_due == SLOW_TICKS

    node.receive(Kind.VOTE_RESPONSE, 3, 6, reject=True)

    assert node.ticks_until_due == FAST_TICKS


def test_any_other_candidate_keeps_its_timeout_when_the_votes_are_split():
    node = candidate()
    node.randomized_election_ticks = ELECTION_TICKS

    node.receive(Kind.VOTE_RESPONSE, 3, reject=True)

    assert node.ticks_until_due == ELECTION_TICKS


def test_winning_an_election_ends_the_hurry():
    node = hurried_candidate()
    node.receive(Kind.VOTE_RESPONSE, 3, 6)

    node.resign()

    assert node.ticks_until_due == SLOW_TICKS


def test_following_a_new_leader_ends_the_hurry():
    node = hurried_candidate()

    node.become_follower(6, 3)

    assert (node.leader, node.ticks_until_due) == (3, SLOW_TICKS)


def test_a_heartbeat_ends_the_hurry_even_if_the_timeout_was_not_short():
    node = follower(id=5, members=FIVE, read_lease_ticks=30)
    node.leader_connection_lost()
    assert ELECTION_TICKS < node.ticks_until_due < SLOW_TICKS

    node.receive(Kind.HEARTBEAT, 2)

    assert node.ticks_until_due == SLOW_TICKS


@pytest.mark.parametrize(("timeout", "due"), [(ELECTION_TICKS - 1, SLOW_TICKS), (ELECTION_TICKS, ELECTION_TICKS)])
def test_a_heartbeat_replaces_only_a_short_timeout(timeout, due):
    node = follower()
    node.randomized_election_ticks = timeout

    node.receive(Kind.HEARTBEAT, 2)

    assert node.ticks_until_due == due


# -- requests of the driver --


def test_a_follower_forwards_proposals_without_a_term_if_that_is_enabled():
    node = follower(disable_proposal_forwarding=False)

    assert (node.propose([b"a"]), node.propose_conf_change(ADD_LEARNER)) == ((5, 0), 0)
    assert node.output() == [
        to(2, Kind.PROPOSE, 0, entries=(Entry(0, 0, data=b"a"),)),
        to(2, Kind.PROPOSE, 0, entries=(Entry(0, 0, *encode_conf_change(ADD_LEARNER)),)),
    ]


def test_a_leader_does_not_forward_proposals():
    assert leader(disable_proposal_forwarding=False).propose([b"a"]) == (5, 15)


def test_a_proposal_is_dropped_if_there_is_no_leader_to_forward_it_to():
    with pytest.raises(ProposalDropped, match=r"^this node is not the leader$"):
        Node(disable_proposal_forwarding=False).propose([b"a"])


@pytest.mark.parametrize(
    ("start", "output"),
    [
        (follower, to(2, Kind.READ_INDEX, 0, sequence=7)),
        (Node, MessageIgnored(Kind.READ_INDEX, 1, "no leader is known")),
    ],
)
def test_a_read_goes_to_the_leader_if_one_is_known(start, output):
    node = start()

    node.read_index(7)

    assert node.output() == [output]


@pytest.mark.parametrize(
    ("start", "output"),
    [(leader, [to(3, Kind.TIMEOUT_NOW)]), (follower, [Message(Kind.TRANSFER_LEADER, 2, 3, 5)]), (Node, [])],
)
def test_a_transfer_goes_to_the_leader_if_one_is_known(start, output):
    node = start()

    node.transfer_leader(3)

    assert node.output() == output


def test_a_follower_ignores_reports_of_the_transport():
    node = follower()

    node.report_unreachable(3)
    node.report_snapshot(3, ok=False)

    assert node.ready() == NOTHING


def test_a_resignation_goes_to_all_peers_and_keeps_the_vote():
    node = leader(ConfState((1, 2), learners=(3,)))
    node.wait(2)

    node.resign()

    assert node.output() == [BecameFollower(5, 0), to(2, Kind.RESIGNED), to(3, Kind.RESIGNED)]
    assert (node.vote, node.ticks_until_due, node.is_read_lease_usable) == (1, SLOW_TICKS, False)


def test_a_leader_that_is_elected_again_starts_afresh():
    node = leader(max_uncommitted_bytes=2)
    node.propose([b"ab"])
    node.wait(HEARTBEAT_TICKS + 1)
    node.receive(Kind.HEARTBEAT_RESPONSE, 2, sequence=1)
    node.read_index(7)
    node.transfer_leader(2)
    node.resign()
    node.campaign()
    node.output()

    node.receive(Kind.VOTE_RESPONSE, 2, 6)

    assert (node.propose([b"a"]), node.propose([b"b"])) == ((6, 17), (6, 18))
    assert (node.output(), node.wait(HEARTBEAT_TICKS - 1)) == ([], [])
    assert node.wait(1) == [to(peer, Kind.HEARTBEAT, 6, sequence=1) for peer in (2, 3)]
    assert node.confirmed_sequence == 0


# -- Ready --


def test_entries_are_acknowledged_and_applied_only_after_their_sync():
    node = follower(commit=13, applied=13)
    entries = (Entry(4, 14),)

    node.step(Message(Kind.APPEND, 1, 2, 5, index=13, log_term=4, entries=entries, commit=14))

    responses = (to(2, Kind.APPEND_RESPONSE, index=14), to(1, Kind.STORAGE_APPEND_RESPONSE, index=14, log_term=4))
    job = AppendJob(HardState(5, 0, 14), entries, None, responses, must_sync=True)
    assert node.ready() == replace(NOTHING, append=job)
    assert not node.has_ready()
    node.write(job)
    assert node.has_ready()
    assert node.ready().apply.entries == entries


def test_a_snapshot_is_acknowledged_and_counts_as_applied_only_after_its_sync():
    node = follower()

    node.step(Message(Kind.SNAPSHOT, 1, 2, 5, snapshot=SNAPSHOT))

    responses = (to(2, Kind.APPEND_RESPONSE, index=20), to(1, Kind.STORAGE_APPEND_RESPONSE, snapshot=SNAPSHOT))
    job = AppendJob(HardState(5, 0, 20), (), SNAPSHOT, responses, must_sync=True)
    assert node.ready() == replace(NOTHING, append=job, events=[ConfigurationSwitched(TRIO)])
    assert (node.applied_index, node.is_promotable()) == (10, False)
    node.write(job)
    assert (node.applied_index, node.is_promotable()) == (20, True)


def test_only_the_job_with_the_snapshot_confirms_it():
    node = follower()
    node.step(Message(Kind.SNAPSHOT, 1, 2, 5, snapshot=SNAPSHOT))
    node.ready()

    node.step(Message(Kind.APPEND, 1, 2, 5, index=20, log_term=5))

    responses = (to(2, Kind.APPEND_RESPONSE, index=20), to(1, Kind.STORAGE_APPEND_RESPONSE))
    assert node.ready().append == AppendJob(HardState(5, 0, 20), (), None, responses, must_sync=False)


def test_a_vote_within_the_stored_term_is_synced_before_it_is_sent():
    node = Node()

    node.step(Message(Kind.VOTE, 1, 3, 5, index=13, log_term=4))

    vote = to(3, Kind.VOTE_RESPONSE, commit=10, commit_term=2)
    job = AppendJob(HardState(5, 3, 10), (), None, (vote,), must_sync=True)
    assert node.ready() == replace(NOTHING, append=job, events=[VoteGranted(3, 5, pre_vote=False)])


def test_a_new_term_alone_is_synced():
    node = Node()

    node.step(Message(Kind.APPEND_RESPONSE, 1, 2, 6))

    assert node.has_ready()
    assert node.ready().append == AppendJob(HardState(6, 0, 10), (), None, (), must_sync=True)


@pytest.mark.parametrize(
    "change", [lambda log: log.append([Entry(5, 14)]), lambda log: log.restore(Snapshot(SnapshotMeta(10, 2, TRIO)))]
)
def test_a_change_of_the_log_is_synced_even_if_no_response_waits_for_it(change):
    node = Node()

    change(node.log)

    assert node.has_ready()
    assert node.ready().append.must_sync


@pytest.mark.parametrize(
    "late",
    [
        to(1, Kind.STORAGE_APPLY_RESPONSE),
        to(1, Kind.STORAGE_APPLY_RESPONSE, entries=LOG),
        to(1, Kind.STORAGE_APPEND_RESPONSE, snapshot=Snapshot(SnapshotMeta(15, 5, TRIO))),
    ],
)
def test_a_late_response_of_the_storage_does_not_lower_the_applied_index(late):
    node = follower()
    node.receive(Kind.SNAPSHOT, 2, snapshot=SNAPSHOT)

    node.step(late)

    assert (node.ready(), node.applied_index) == (NOTHING, 20)


def test_entries_that_are_being_applied_still_use_the_budget_after_a_snapshot():
    node = follower(commit=11, max_committed_bytes_per_ready=16)
    node.receive(Kind.SNAPSHOT, 2, snapshot=SNAPSHOT)

    node.receive(Kind.APPEND, 2, index=20, log_term=5, entries=(Entry(5, 21),), commit=21)

    assert node.applied_index == 20
    node.step(*node.first_ready.apply.responses)
    assert node.ready().apply.entries == (Entry(5, 21),)


def test_a_follower_does_not_try_to_leave_a_joint_configuration():
    node = Node(ConfState((1, 2), (1, 3), auto_leave=True))

    assert node.receive(Kind.HEARTBEAT, 2, commit=13) == [to(2, Kind.HEARTBEAT_RESPONSE)]
