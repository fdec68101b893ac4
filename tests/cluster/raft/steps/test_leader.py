"""Single steps of a leader."""

import pytest

from conclave.cluster.raft import (
    BecameFollower,
    Compacted,
    ConfChange,
    ConfChangeKind,
    ConfChangeTransition,
    ConfChangeV2,
    ConfigurationSwitched,
    ConfState,
    DropReason,
    Entry,
    EntryKind,
    Message,
    MessageIgnored,
    ProgressState,
    ProposalDropped,
    ReadState,
    Role,
    Snapshot,
    SnapshotMeta,
    encode_conf_change,
)
from conclave.cluster.raft import MessageKind as Kind
from conclave.cluster.raft.leader import send_append
from tests.cluster.raft.steps.node import (
    ADD_LEARNER,
    ELECTION_TICKS,
    FIVE,
    HEARTBEAT_TICKS,
    LOG,
    TRIO,
    candidate,
    leader,
    new_leader,
    to,
)
from tests.support.raft_storage import MemoryStorage

FIRST, A, B, C = Entry(5, 14), Entry(5, 15, data=b"a"), Entry(5, 16, data=b"b"), Entry(5, 17, data=b"c")
JOINT = ConfState((1, 2), (1, 3))


def append(peer, after, *entries, commit=14):
    term = {10: 2, 11: 3, 12: 3, 13: 4}.get(after, 5)
    return to(peer, Kind.APPEND, index=after, log_term=term, entries=entries, commit=commit)


def heartbeats(sequence):
    return [to(peer, Kind.HEARTBEAT, commit=14, sequence=sequence) for peer in (2, 3)]


def propose(node, *entries):
    node.propose([entry.data for entry in entries])
    return node.output()


def remove(node, member):
    """Return the output after the event for the new configuration."""
    members = node.apply_conf_change(ConfChange(ConfChangeKind.REMOVE, member))
    event, *rest = node.output()
    assert event == ConfigurationSwitched(members)
    return rest


# -- ticks --


def test_heartbeats_are_numbered_and_sent_at_their_interval():
    node = leader()

    assert [node.wait(1) for _ in range(6)] == [[], [], heartbeats(1), [], [], heartbeats(2)]


def test_a_leader_steps_down_at_the_end_of_the_first_period_without_a_quorum():
    node = leader(heartbeat_ticks=1)
    node.wait(2 * ELECTION_TICKS - 1)

    assert node.wait(1) == [BecameFollower(5, 0)]


def test_a_leader_without_check_quorum_never_steps_down():
    node = new_leader(check_quorum=False)

    node.wait(2 * ELECTION_TICKS)

    assert node.role is Role.LEADER


def test_a_check_of_the_quorum_leaves_only_the_leader_active():
    node = leader()

    node.wait(ELECTION_TICKS)

    assert [each.recently_active for each in node.tracker.progress.values()] == [True, False, False]


def test_a_new_leader_knows_only_its_own_log():
    node = candidate()

    node.step(Message(Kind.VOTE_RESPONSE, 1, 2, 5))

    known = [(each.state, each.match, each.recently_active) for each in node.tracker.progress.values()]
    assert known == [(ProgressState.REPLICATE, 13, True), *2 * [(ProgressState.PROBE, 0, False)]]


# -- proposals --


def test_a_forwarded_proposal_gets_the_term_and_index_of_the_leader():
    assert leader().receive(Kind.PROPOSE, 2, 0, entries=(Entry(9, 9, data=b"a"),)) == [
        append(2, 14, A),
        append(3, 14, A),
    ]


def test_a_removed_leader_drops_proposals():
    node = leader(step_down_on_removal=False)

    assert remove(node, 1) == []
    assert node.receive(Kind.PROPOSE, 2, 0, entries=(A,)) == [MessageIgnored(Kind.PROPOSE, 2, DropReason.REMOVED.value)]


@pytest.mark.parametrize("kind", [Kind.APPEND_RESPONSE, Kind.HEARTBEAT_RESPONSE])
def test_a_removed_leader_ignores_its_own_responses(kind):
    node = leader(step_down_on_removal=False)
    remove(node, 1)

    assert node.receive(kind, 1, index=14) == []


@pytest.mark.parametrize("limit", [1, 2])
def test_uncommitted_bytes_may_reach_their_limit_and_not_pass_it(limit):
    node = leader(max_uncommitted_bytes=limit)
    for _ in range(limit):
        propose(node, A)

    with pytest.raises(ProposalDropped, match="too many bytes"):
        node.propose([b"x"])

    assert (node.output(), node.last_index) == ([], 14 + limit)


def test_applying_an_entry_frees_only_its_own_bytes():
    node = leader()
    propose(node, A, B, C)

    node.receive(Kind.APPEND_RESPONSE, 2, index=15)

    assert node.uncommitted_bytes == 2


# -- replication --


def test_entries_of_earlier_terms_commit_only_with_one_of_the_leaders_term():
    node = new_leader()

    assert node.receive(Kind.APPEND_RESPONSE, 2, index=13) == [append(2, 13, FIRST, commit=10)]
    assert node.commit_index == 10
    assert node.receive(Kind.APPEND_RESPONSE, 2, index=14) == [append(2, 14)]
    assert node.commit_index == 14


def test_each_peer_is_told_of_a_commit_once():
    node = leader()
    propose(node, A)

    assert node.receive(Kind.APPEND_RESPONSE, 2, index=15) == [append(peer, 15, commit=15) for peer in (2, 3)]
    assert node.receive(Kind.APPEND_RESPONSE, 3, index=15) == []


def test_a_peer_that_was_paused_is_told_of_a_commit_when_it_responds():
    node = new_leader()
    node.receive(Kind.APPEND_RESPONSE, 2, index=14)

    assert node.receive(Kind.APPEND_RESPONSE, 3, index=14) == [append(3, 14)]


def test_a_leader_sends_no_entries_to_itself():
    node = leader()
    node.propose([b"a"])
    job = node.ready().append
    node.propose([b"b"])

    node.write(job)

    assert node.ready().messages == [append(2, 15, B), append(3, 15, B)]


@pytest.mark.parametrize(("hint", "term", "after"), [(12, 3, 12), (12, 2, 10), (11, 0, 11)])
def test_a_rejected_probe_is_repeated_at_the_last_possible_match(hint, term, after):
    output = new_leader().receive(Kind.APPEND_RESPONSE, 2, index=13, reject=True, reject_hint=hint, log_term=term)

    assert output == [append(2, after, *LOG[after - 10 :], FIRST, commit=10)]


def test_a_rejection_during_replication_starts_a_probe():
    node = leader()
    propose(node, A, B)

    assert node.receive(Kind.APPEND_RESPONSE, 2, index=15, reject=True, reject_hint=14) == [append(2, 14, A, B)]
    assert propose(node, C) == [append(3, 16, C)]


@pytest.mark.parametrize("reject", [False, True])
def test_an_outdated_response_sends_nothing(reject):
    node = leader(max_size_per_message=1)
    propose(node, A, B)

    assert node.receive(Kind.APPEND_RESPONSE, 2, index=14, reject=reject) == []


def test_a_response_at_the_known_match_ends_a_probe_and_fills_the_window():
    node = leader(max_size_per_message=1, max_inflight_messages=2)
    node.report_unreachable(2)
    propose(node, A, B, C)

    assert node.receive(Kind.APPEND_RESPONSE, 2, index=13) == []
    assert node.receive(Kind.APPEND_RESPONSE, 2, index=14) == [append(2, 14, A), append(2, 15, B)]


def test_a_response_frees_only_the_acknowledged_part_of_the_window():
    node = leader(FIVE, max_inflight_messages=2)
    for entry in (A, B, C):
        propose(node, entry)

    assert node.receive(Kind.APPEND_RESPONSE, 2, index=15) == [append(2, 16, C)]


def test_only_a_heartbeat_response_sends_an_empty_append_through_a_full_window():
    node = leader(FIVE, max_inflight_messages=1)
    propose(node, A, B)
    propose(node, C)

    assert node.receive(Kind.APPEND_RESPONSE, 2, index=15) == []
    assert node.receive(Kind.HEARTBEAT_RESPONSE, 2) == [append(2, 16)]


def test_a_peer_that_has_all_entries_is_probed_only_after_it_was_unreachable():
    node = leader()

    node.report_unreachable(2)

    assert node.receive(Kind.HEARTBEAT_RESPONSE, 2) == [append(2, 14)]
    assert node.receive(Kind.HEARTBEAT_RESPONSE, 3) == []


def test_reports_about_strangers_and_unknown_snapshots_change_nothing():
    node = leader()

    node.report_unreachable(9)
    node.report_snapshot(9, ok=True)
    node.report_snapshot(2, ok=True)

    assert propose(node, A) == [append(2, 14, A), append(3, 14, A)]


def test_a_leader_ignores_other_messages():
    assert leader().receive(Kind.TIMEOUT_NOW, 2) == [MessageIgnored(Kind.TIMEOUT_NOW, 2, "not for a leader")]


# -- snapshots --


@pytest.fixture
def sending():
    """A leader that sends node 3 a snapshot at index 12, and still has the entries from 11 on."""
    node = new_leader()
    node.receive(Kind.APPEND_RESPONSE, 2, index=14)
    node.storage.create_snapshot(12, TRIO)
    output = node.receive(Kind.APPEND_RESPONSE, 3, index=13, reject=True, reject_hint=12, log_term=1)
    assert output == [to(3, Kind.SNAPSHOT, snapshot=Snapshot(SnapshotMeta(12, 3, TRIO)))]
    return node


@pytest.mark.parametrize(("index", "output"), [(9, []), (10, [append(3, 10, *LOG, FIRST)])])
def test_replication_resumes_as_soon_as_the_log_can_serve_the_peer(sending, index, output):
    assert sending.receive(Kind.APPEND_RESPONSE, 3, index=index) == output


def test_a_lost_message_does_not_end_a_snapshot(sending):
    sending.report_unreachable(3)

    assert sending.receive(Kind.HEARTBEAT_RESPONSE, 3) == []


def test_entries_follow_a_snapshot_after_the_next_response(sending):
    sending.report_snapshot(3, ok=True)

    assert propose(sending, A) == [append(2, 14, A)]
    assert sending.receive(Kind.HEARTBEAT_RESPONSE, 3) == [append(3, 12, LOG[2], FIRST, A)]


def test_after_a_failed_snapshot_the_peer_is_assumed_to_have_nothing(sending):
    sending.report_snapshot(3, ok=False)

    assert sending.tracker.progress[3].next == 1


def test_a_snapshot_replaces_entries_that_are_compacted_during_a_step(monkeypatch):
    def compacted(*_):
        raise Compacted

    node = new_leader()
    monkeypatch.setattr(MemoryStorage, "entries", compacted)

    assert node.receive(Kind.HEARTBEAT_RESPONSE, 2) == [to(2, Kind.SNAPSHOT, snapshot=node.storage.snapshot())]


@pytest.mark.parametrize(
    ("ticks", "snapshot_index", "is_sent"), [(0, 15, True), (0, 14, False), (ELECTION_TICKS, 15, False)]
)
def test_a_snapshot_is_sent_only_if_it_exists_and_the_peer_is_active(ticks, snapshot_index, is_sent):
    node = leader()
    propose(node, A)
    node.receive(Kind.APPEND_RESPONSE, 2, index=15)
    node.report_unreachable(3)
    node.storage.create_snapshot(snapshot_index, TRIO)
    node.storage.compact(15)
    node.wait(ticks)

    assert send_append(node, 3) is is_sent
    assert [each.kind for each in node.output()] == [Kind.SNAPSHOT] * is_sent


# -- reads --


def test_a_read_needs_a_quorum_for_a_heartbeat_that_was_sent_after_it():
    node = leader()
    node.wait(HEARTBEAT_TICKS)
    propose(node, A)

    assert node.receive(Kind.READ_INDEX, 3, 0, sequence=7) == heartbeats(2)
    assert node.receive(Kind.HEARTBEAT_RESPONSE, 2, sequence=1) == [append(2, 15)]
    assert node.receive(Kind.HEARTBEAT_RESPONSE, 2, sequence=2) == [
        append(2, 15),
        to(3, Kind.READ_INDEX_RESPONSE, index=14, sequence=7),
    ]


def test_a_single_voter_reads_without_heartbeats_to_its_learners():
    node = leader(ConfState((1,), learners=(2,)))

    node.read_index(7)

    assert node.output() == [ReadState(14, 7)]


def test_the_only_voter_of_both_halves_confirms_its_own_read():
    node = leader(ConfState((1,), (1,)))

    node.read_index(7)

    assert node.output() == [ReadState(14, 7)]


def test_a_removed_leader_must_ask_the_last_voter_before_a_read():
    node = leader(ConfState((1, 2)), step_down_on_removal=False)
    remove(node, 1)

    node.read_index(7)

    assert node.output() == heartbeats(1)[:1]


@pytest.mark.parametrize("start", [leader, new_leader])
def test_a_read_is_served_when_the_voter_that_it_waits_for_is_removed(start):
    node = start(ConfState((1, 2)))
    node.read_index(7)
    node.output()

    assert remove(node, 2) == [ReadState(14, 7)]


# -- transfers --


def test_only_the_target_of_a_transfer_campaigns_and_only_with_the_whole_log():
    node = leader(FIVE)
    propose(node, A, B)

    assert node.receive(Kind.TRANSFER_LEADER, 3) == [append(3, 16)]
    assert node.receive(Kind.APPEND_RESPONSE, 3, index=15) == []
    assert to(2, Kind.TIMEOUT_NOW) not in node.receive(Kind.APPEND_RESPONSE, 2, index=16)
    assert node.is_read_lease_usable
    assert node.receive(Kind.APPEND_RESPONSE, 3, index=16)[-1] == to(3, Kind.TIMEOUT_NOW)
    assert not node.is_read_lease_usable


def test_a_transfer_has_one_election_timeout_which_a_repeated_request_does_not_extend():
    node = leader()
    node.wait(5)
    node.transfer_leader(3)

    node.wait(ELECTION_TICKS - 1)

    assert node.receive(Kind.TRANSFER_LEADER, 3) == [
        MessageIgnored(Kind.TRANSFER_LEADER, 3, "cannot take leadership over")
    ]
    node.wait(1)
    assert node.transferee == 0


def test_a_transfer_continues_when_another_peer_is_removed():
    node = leader()
    node.receive(Kind.TRANSFER_LEADER, 3)

    assert (remove(node, 2), node.transferee) == ([], 3)


# -- membership --


@pytest.mark.parametrize(
    ("start", "members", "change", "reason"),
    [
        (new_leader, TRIO, ADD_LEARNER, "possible unapplied membership change"),
        (leader, JOINT, ADD_LEARNER, "must leave the joint configuration first"),
        (leader, TRIO, ConfChangeV2(), "not in a joint configuration"),
    ],
)
def test_a_rejected_change_becomes_an_empty_entry_and_an_event(start, members, change, reason):
    node = start(members)

    assert node.propose_conf_change(change) == 15

    ready = node.ready()
    assert (ready.append.entries, ready.events) == ((Entry(5, 15),), [MessageIgnored(Kind.PROPOSE, 1, reason)])


def test_any_change_is_appended_without_validation():
    node = leader(disable_conf_change_validation=True)

    node.propose_conf_change(ConfChangeV2())

    assert node.ready().append.entries == (Entry(5, 15, EntryKind.CONF_CHANGE_V2),)


@pytest.mark.parametrize(("applied", "kind"), [(15, EntryKind.NORMAL), (16, EntryKind.CONF_CHANGE)])
def test_a_change_within_a_batch_blocks_the_next_until_it_is_applied(applied, kind):
    node = leader()
    node.receive(Kind.PROPOSE, 2, 0, entries=(A, Entry(0, 0, *encode_conf_change(ADD_LEARNER))))
    node.receive(Kind.APPEND_RESPONSE, 2, index=applied)

    node.propose_conf_change(ADD_LEARNER)

    assert [entry.kind for entry in node.ready().append.entries] == [kind]


def test_a_new_member_is_probed_at_once_with_the_last_entry():
    node = leader()
    node.propose([b"a"])
    node.ready()

    members = node.apply_conf_change(ADD_LEARNER)

    assert node.output() == [ConfigurationSwitched(members), append(9, 14, A)]


def test_a_commit_that_follows_from_a_removal_is_announced():
    node = leader(ConfState((1, 2), learners=(3,)))
    propose(node, A)

    assert remove(node, 2) == [append(3, 15, commit=15)]


def test_a_demoted_leader_steps_down():
    node = leader()

    members = node.apply_conf_change(ConfChange(ConfChangeKind.ADD_LEARNER, 1))

    assert node.output() == [ConfigurationSwitched(members), BecameFollower(5, 0)]


def test_leaving_a_joint_configuration_is_proposed_once():
    node = leader()
    propose(node, A, B)
    node.apply_conf_change(ConfChangeV2((ADD_LEARNER,), ConfChangeTransition.IMPLICIT))

    node.receive(Kind.APPEND_RESPONSE, 2, index=15)
    node.receive(Kind.APPEND_RESPONSE, 2, index=16)

    assert node.log.entries(17, 1000) == [Entry(5, 17, EntryKind.CONF_CHANGE_V2)]


def test_an_event_says_why_a_joint_configuration_is_not_left_yet():
    node = new_leader(ConfState((1, 2, 3), (1, 2), auto_leave=True))
    node.transfer_leader(3)

    assert node.receive(Kind.APPEND_RESPONSE, 2, index=14) == [
        MessageIgnored(Kind.PROPOSE, 1, DropReason.TRANSFERRING.value),
        append(2, 14),
    ]


def test_a_leader_that_steps_down_no_longer_waits_for_its_change():
    node = leader()
    node.propose_conf_change(ADD_LEARNER)

    node.resign()

    assert node.pending_conf_index == 0


def test_a_joint_configuration_is_left_as_soon_as_its_own_entry_is_applied():
    node, change = leader(), ConfChangeV2((ADD_LEARNER,), ConfChangeTransition.IMPLICIT)
    node.propose_conf_change(change)
    node.output()
    node.step(Message(Kind.APPEND_RESPONSE, 1, 2, 5, index=15))

    node.apply_conf_change(change)

    assert append(2, 15, Entry(5, 16, EntryKind.CONF_CHANGE_V2), commit=15) in node.output()
