"""What a driver makes of time: stalls of its own, broken connections, and reads that share a round."""

import asyncio
from collections.abc import Callable

import pytest
from msgspec import structs

from conclave.cluster.errors import NoQuorum
from conclave.cluster.raft import Entry, Message, MessageKind, ProgressState
from conclave.cluster.replica import LogPosition, NodeState
from conclave.cluster.replication.driver import Driver
from conclave.cluster.replication.persistence import Append, Done, Job
from conclave.cluster.replication.proposals import BATCH_SECONDS_MAX
from conclave.cluster.timing import ELECTION_TICKS, READ_LEASE_TICKS, SLEEP_TICKS_MAX
from conclave.cluster.transport.frames import Channel, Frame, Messages
from tests.cluster.cluster_of_nodes import Cluster, Member, commit
from tests.support.fakes import on_loop, until


def driver_of(member: Member) -> Driver:
    assert member.node._part is not None
    return member.node._part.driver


@on_loop
async def test_a_follower_that_was_stalled_itself_waits_longer_before_it_campaigns() -> None:
    cluster = await Cluster().found("a", "b", "c")
    driver = driver_of(cluster.followers[0])

    driver.tick(10.0)

    assert driver._raft.handicap_ticks == ELECTION_TICKS
    await until(lambda: driver._raft.handicap_ticks == 0)  # the leader was heard again
    assert cluster.leader.node.node_state is NodeState.LEADER
    await cluster.stop()


@on_loop
async def test_an_idle_cluster_sleeps_through_ticks_and_rests_until_it_changes() -> None:
    cluster = await Cluster().found("a", "b", "c")
    part = cluster.leader.node._part
    assert part is not None

    await until(lambda: driver_of(cluster.followers[0])._ticks_until_due() == SLEEP_TICKS_MAX)
    await until(lambda: not part.housekeeping._is_awake.is_set())
    part.driver.resign()

    assert part.housekeeping._is_awake.is_set()
    assert part.driver._ticks_until_due() == 1
    await cluster.stop()


@on_loop
async def test_a_stall_of_its_own_is_no_evidence_against_the_disk() -> None:
    cluster = await Cluster().found("a", "b", "c")
    driver = driver_of(cluster.leader)
    driver._writer.oldest_pending_seconds = lambda _: 100.0  # type: ignore[method-assign, assignment]  # a hung disk

    driver.tick(10.0)
    is_blamed_after_a_stall = bool(driver.fault)
    driver.tick(0.0)

    assert not is_blamed_after_a_stall
    assert driver.fault
    await cluster.stop()


@on_loop
async def test_a_broken_connection_to_the_leader_shortens_the_wait_but_not_below_the_promise() -> None:
    cluster = await Cluster().found("a", "b", "c")
    driver = driver_of(cluster.followers[0])
    receiver = cluster.network.nodes[cluster.followers[0].raft_id].receiver
    assert receiver is not None

    receiver.peer_disconnected(cluster.leader.raft_id, Channel.CONTROL)

    assert READ_LEASE_TICKS < driver._raft.randomized_election_ticks < ELECTION_TICKS
    await cluster.stop()


@on_loop
async def test_readers_that_wait_when_a_node_stops_hear_of_it() -> None:
    cluster = await Cluster().found("a", "b", "c")
    follower = cluster.followers[0]
    cluster.network.isolate(follower.raft_id)
    reader = asyncio.ensure_future(follower.node.read_barrier())
    await asyncio.sleep(0)

    await follower.node.stop()

    with pytest.raises(NoQuorum):
        await reader
    await cluster.stop()


@on_loop
async def test_a_lease_does_not_cover_a_revealed_commit_that_is_not_applied() -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader = cluster.leader
    await until(leader.node.has_read_lease)
    driver = driver_of(leader)

    driver._raft.log.committed += 1
    driver._send_frame(cluster.followers[0].raft_id, Channel.CONTROL, Messages([]))

    assert not leader.node.has_read_lease()
    driver._raft.log.committed -= 1
    await cluster.stop()


@on_loop
async def test_a_change_of_the_membership_voids_the_lease_until_the_new_quorum_confirms() -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader = cluster.leader
    await until(leader.node.has_read_lease)
    lease = driver_of(leader)._read_lease

    await leader.node.remove(cluster.followers[0].name)

    assert lease.until == 0.0
    await until(leader.node.has_read_lease)
    await cluster.stop()


@on_loop
async def test_while_it_hands_over_a_node_neither_takes_proposals_nor_reads_by_its_lease() -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader = cluster.leader
    await until(leader.node.has_read_lease)

    driver_of(leader).transfer(cluster.followers[0].raft_id)

    assert leader.node.node_state is NodeState.FOLLOWER
    assert not leader.node.has_read_lease()
    await until(lambda: len(cluster.leaders()) == 1)
    await commit(cluster.leader, b"after")
    await cluster.stop()


@on_loop
async def test_a_leader_whose_transfer_failed_leads_on_when_all_it_proposed_is_applied() -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader, target = cluster.leader, cluster.followers[0]
    cluster.network.cut(leader.raft_id, target.raft_id)
    leader.node.propose(b"in flight")

    driver_of(leader).transfer(target.raft_id)
    node_state = leader.node.node_state
    await until(lambda: bool(cluster.leaders()))

    assert node_state is NodeState.FOLLOWER
    assert cluster.leader.machine.datas == [b"in flight"]
    await cluster.stop()


def sent_by(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> list[Message]:
    """Return a list that from now on gets the messages of a driver, instead of its peers."""
    sent: list[Message] = []

    def send(_peer: int, _channel: Channel, frame: Frame) -> bool:
        assert isinstance(frame, Messages)
        sent.extend(frame.messages)
        return True

    monkeypatch.setattr(driver, "_send", send)
    return sent


@on_loop
async def test_a_leader_with_a_lease_answers_a_follower_s_read_without_asking_anybody(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader, follower, driver = cluster.leader, cluster.followers[0].raft_id, driver_of(cluster.leader)
    await until(lambda: leader.node.has_read_lease() and not driver._inbox)
    sent = sent_by(driver, monkeypatch)

    driver.receive(follower, [Message(MessageKind.READ_INDEX, leader.raft_id, follower, sequence=7)])

    kind, index = MessageKind.READ_INDEX_RESPONSE, driver.commit_index
    assert sent[-1] == Message(kind, follower, leader.raft_id, driver.term, index=index, sequence=7)
    assert not driver._inbox
    await cluster.stop()


@on_loop
async def test_a_leader_without_a_lease_asks_a_quorum_before_it_answers_a_read(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader, follower, driver = cluster.leader, cluster.followers[0].raft_id, driver_of(cluster.leader)
    await until(leader.node.has_read_lease)
    driver._read_lease.until = 0.0
    sent = sent_by(driver, monkeypatch)

    driver.receive(follower, [Message(MessageKind.READ_INDEX, leader.raft_id, follower, sequence=7)])
    driver._iterate()

    kinds = {message.kind for message in sent}
    assert MessageKind.HEARTBEAT in kinds
    assert MessageKind.READ_INDEX_RESPONSE not in kinds
    await cluster.stop()


@on_loop
async def test_a_follower_takes_no_read_index_of_an_earlier_term(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader, follower = cluster.leader.raft_id, cluster.followers[0]
    driver = driver_of(follower)
    sent = sent_by(driver, monkeypatch)
    read = driver._rounds.join()
    driver._rounds.advance()
    (request,) = sent

    for term in (driver.term - 1, driver.term):
        kind = MessageKind.READ_INDEX_RESPONSE
        driver.receive(leader, [Message(kind, follower.raft_id, leader, term, index=term, sequence=request.sequence)])

    assert read.result() == driver.term
    await cluster.stop()


@on_loop
async def test_the_response_to_an_rpc_tells_a_follower_what_is_committed(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader, follower = cluster.leader, cluster.followers[0]
    send = driver_of(leader)._send

    def without_commits(peer: int, channel: Channel, frame: Frame) -> bool:
        assert isinstance(frame, Messages)
        return send(peer, channel, Messages([structs.replace(message, commit=0) for message in frame.messages]))

    async def write(body: bytes, _sender: str) -> bytes:
        await commit(leader, body)
        await until(lambda: driver_of(follower).last_entry == driver_of(leader).last_entry)
        return b""

    monkeypatch.setattr(driver_of(leader), "_send", without_commits)
    leader.node.serve(write)

    await follower.node.call_leader(b"forwarded", timeout_seconds=10)

    await until(lambda: b"forwarded" in follower.machine.datas)
    assert b"forwarded" not in cluster.followers[1].machine.datas
    await cluster.stop()


@on_loop
async def test_the_commit_of_an_entry_that_a_follower_lacks_counts_for_nothing() -> None:
    cluster = await Cluster().found("a", "b", "c")
    follower, driver = cluster.followers[0], driver_of(cluster.followers[0])
    last, leader = driver.last_entry, cluster.leader.raft_id
    entry = Entry(last.term, last.index + 1, data=b"uncommitted")
    append = Message(MessageKind.APPEND, follower.raft_id, leader, last.term, last.term, last.index, entries=(entry,))
    driver._raft.step(append)

    driver.learn_commit(LogPosition(entry.term + 1, entry.index))
    driver.learn_commit(LogPosition(entry.term, entry.index + 1))

    assert driver.commit_index < entry.index == driver.last_entry.index
    await cluster.stop()


@pytest.mark.parametrize("end", [lambda driver: driver.halt("the test says so"), Driver.close])
@on_loop
async def test_a_node_that_takes_no_part_any_more_lets_out_nothing_that_waits(end: Callable[[Driver], None]) -> None:
    cluster = await Cluster().found("a", "b", "c")
    driver, sent = driver_of(cluster.leader), list[Message]()
    peer = cluster.followers[0].raft_id
    progress = driver._raft.tracker.progress[peer]
    await until(lambda: driver.may_change and progress.state is ProgressState.REPLICATE)

    def send(_peer: int, _lane: Channel, frame: Frame) -> bool:
        assert isinstance(frame, Messages)
        sent.extend(frame.messages)
        return True

    driver._outbox._send = send
    committed = driver.commit_index
    driver._outbox.send_all([Message(MessageKind.APPEND, peer, 1, term=driver.term, index=committed)])
    assert driver._outbox._notices

    end(driver)
    driver._outbox._send_notices()
    driver._durable([Message(MessageKind.APPEND_RESPONSE, peer, 1, term=driver.term)])

    assert {message.kind for message in sent} <= {MessageKind.RESIGNED}
    await cluster.stop()


@on_loop
async def test_a_node_that_leads_no_more_tells_no_commits() -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader = cluster.leader
    driver = driver_of(leader)
    driver._outbox._notices[cluster.followers[0].raft_id] = Message(MessageKind.APPEND, 2, 1)

    driver.resign()
    await until(lambda: leader.node.leader is not None and leader.node.leader.raft_id != leader.raft_id)

    assert driver._outbox._notices == {}
    await cluster.stop()


@on_loop
async def test_who_decides_alone_stands_once_and_waits_for_its_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = await Cluster().found("a")
    leader = cluster.leader
    driver, held = driver_of(leader), list[tuple[Job, Done]]()
    submit = driver._writer.submit

    def submit_slowly(job: Job, done: Done) -> None:
        if held or not isinstance(job, Append) or job.entries or job.hard_state is not None:
            held.append((job, done))
        else:
            done()  # there is nothing to write

    monkeypatch.setattr(driver._writer, "submit", submit_slowly)
    driver.resign()
    term = driver.term

    for _ in range(ELECTION_TICKS - 1):  # not yet T, when it would stand again
        driver.tick(0.0)
        await asyncio.sleep(0)
    assert leader.node.node_state is NodeState.FOLLOWER
    monkeypatch.undo()
    for job, done in held:
        submit(job, done)
    await until(lambda: leader.node.node_state is NodeState.LEADER)

    assert driver.term == term + 1
    await cluster.stop()


def batches_of(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> list[list[bytes]]:
    """Return a list that from now on gets each batch that the core is given. Time stands still for batches."""
    monkeypatch.setattr(driver._proposals, "_clock", lambda: 0.0)
    batches: list[list[bytes]] = []
    propose = driver._raft.propose

    def note(datas: list[bytes]) -> tuple[int, int]:
        batches.append(list(datas))
        return propose(datas)

    monkeypatch.setattr(driver._raft, "propose", note)
    return batches


@on_loop
async def test_proposals_of_the_next_turn_join_a_growing_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = await Cluster().found("a", "b", "c")
    driver = driver_of(cluster.leader)
    batches = batches_of(driver, monkeypatch)

    driver.propose(b"1")
    driver.propose(b"2")
    await asyncio.sleep(0)
    driver.propose(b"3")
    await until(lambda: b"3" in cluster.leader.machine.datas)

    assert batches == [[b"1", b"2", b"3"]]
    await cluster.stop()


@on_loop
async def test_earlier_entries_are_committed_while_a_batch_grows(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader, driver = cluster.leader, driver_of(cluster.leader)
    batches = batches_of(driver, monkeypatch)
    driver.propose(b"first")
    driver._proposals.flush()

    while b"first" not in leader.machine.datas:  # `Overloaded` bounds this loop
        driver.propose(b"more")
        driver.propose(b"more")
        await asyncio.sleep(0)

    assert batches == [[b"first"]]
    await cluster.stop()


@on_loop
async def test_a_growing_batch_is_appended_before_a_later_term_begins(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader, other, driver = cluster.leader, cluster.followers[0].raft_id, driver_of(cluster.leader)
    batches_of(driver, monkeypatch)

    tickets = [driver.propose(data) for data in (b"1", b"2")]
    driver.receive(other, [Message(MessageKind.HEARTBEAT, leader.raft_id, other, term=driver.term + 1)])
    await asyncio.sleep(0)

    assert (driver.is_leader, driver.last_entry) == (False, tickets[-1])
    await cluster.stop()


@on_loop
async def test_a_growing_batch_causes_no_turns_of_the_core(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = await Cluster().found("a", "b", "c")
    driver = driver_of(cluster.leader)
    await until(lambda: not driver._is_scheduled)
    batches = batches_of(driver, monkeypatch)
    turns: list[None] = []

    with monkeypatch.context() as patch:
        patch.setattr(driver, "schedule", lambda: None)  # by ticks and messages
        patch.setattr(driver, "_iterate", lambda: turns.append(None))
        for _ in range(5):
            driver.propose(b"1")
            driver.propose(b"2")
            await asyncio.sleep(0)
    await until(lambda: bool(batches))

    assert (turns, batches) == ([], [[b"1", b"2"] * 5])
    await cluster.stop()


@on_loop
async def test_an_old_batch_waits_for_no_further_proposals(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = await Cluster().found("a", "b", "c")
    driver = driver_of(cluster.leader)
    await until(lambda: not driver._is_scheduled)
    batches = batches_of(driver, monkeypatch)

    driver.propose(b"1")
    driver.propose(b"2")
    driver._proposals._clock = lambda: BATCH_SECONDS_MAX
    await asyncio.sleep(0)

    assert batches == [[b"1", b"2"]]
    await cluster.stop()


@on_loop
async def test_a_proposal_that_comes_alone_waits_for_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = await Cluster().found("a", "b", "c")
    driver = driver_of(cluster.leader)
    await until(lambda: not driver._is_scheduled)
    batches = batches_of(driver, monkeypatch)

    for data in (b"1", b"2"):
        driver.propose(data)
        await asyncio.sleep(0)
        assert batches[-1] == [data]

    await cluster.stop()
