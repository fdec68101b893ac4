"""A cluster of real nodes: elections, proposals, reads, handing over."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from conclave.cluster.errors import NoQuorum, NotLeader, Overloaded, Unreachable
from conclave.cluster.features import PROTOCOL
from conclave.cluster.membership.records import change_for
from conclave.cluster.raft import ConfChangeKind
from conclave.cluster.replica import NodeState, Peer
from conclave.cluster.transport.frames import Announce
from tests.cluster.cluster_of_nodes import Cluster, commit, commit_somewhere
from tests.support.fakes import on_loop, until


@on_loop
async def test_a_founder_leads_its_cluster_and_applies_what_it_proposes() -> None:
    cluster = await Cluster().found("a")

    await commit(cluster.leader, b"one")

    assert cluster.leader.machine.datas == [b"one"]
    assert cluster.leader.node.has_read_lease()
    assert [peer.node_id for peer in cluster.leader.node.peers()] == ["a"]
    await cluster.stop()


@on_loop
async def test_three_nodes_apply_what_their_leader_proposes() -> None:
    cluster = await Cluster().found("a", "b", "c")

    for number in range(20):
        await commit(cluster.leader, b"%d" % number)

    expected = [b"%d" % number for number in range(20)]
    await until(lambda: all(m.machine.datas == expected for m in cluster.members))
    assert [m.node.node_state for m in cluster.members] == [
        NodeState.LEADER,
        NodeState.FOLLOWER,
        NodeState.FOLLOWER,
    ]
    await cluster.stop()


@on_loop
async def test_a_proposal_on_a_follower_is_rejected() -> None:
    cluster = await Cluster().found("a", "b")

    with pytest.raises(NotLeader):
        cluster.followers[0].node.propose(b"no")

    await cluster.stop()


@on_loop
async def test_proposals_of_one_turn_get_the_indexes_that_they_were_promised() -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader = cluster.leader

    tickets = [leader.node.propose(b"%d" % number) for number in range(100)]

    await until(lambda: leader.machine.applied[0] >= tickets[-1].index)
    expected = [(ticket.index, ticket.term, b"%d" % number) for number, ticket in enumerate(tickets)]
    assert [entry for entry in leader.machine.entries if entry[2]] == expected
    await cluster.stop()


@on_loop
async def test_more_than_the_cluster_takes_is_rejected() -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader = cluster.leader
    cluster.network.isolate(leader.raft_id)

    for _ in range(63):
        leader.node.propose(bytes(1 << 20))

    with pytest.raises(Overloaded):
        leader.node.propose(bytes((1 << 20) + 1))

    await cluster.stop()


@on_loop
async def test_a_new_leader_comes_when_the_old_one_dies() -> None:
    cluster = await Cluster().found("a", "b", "c")
    await commit(cluster.leader, b"before")
    old = cluster.leader
    await until(lambda: all(m.machine.datas == [b"before"] for m in cluster.members))

    await old.node.stop(hand_over=False)
    cluster.members.remove(old)
    await commit_somewhere(cluster, b"after")

    await until(lambda: all(m.machine.datas == [b"before", b"after"] for m in cluster.members))
    await cluster.stop()


@on_loop
async def test_an_isolated_leader_loses_its_lease_and_then_its_standing() -> None:
    cluster = await Cluster().found("a", "b", "c")
    old = cluster.leader
    await until(old.node.has_read_lease)

    cluster.network.isolate(old.raft_id)
    await until(lambda: not old.node.has_read_lease())

    assert cluster.leaders() == [old]  # the others have kept their promise for as long as the lease lasted
    with pytest.raises(NoQuorum):
        await old.node.read_barrier()
    await until(lambda: old.node.node_state is NodeState.FOLLOWER)
    assert old.machine.standings[-1][0] is NodeState.FOLLOWER
    await cluster.stop()


@on_loop
async def test_what_an_isolated_leader_proposed_is_replaced_by_what_the_others_commit() -> None:
    cluster = await Cluster().found("a", "b", "c")
    old = cluster.leader
    cluster.network.isolate(old.raft_id)
    ticket = old.node.propose(b"lost")
    await until(lambda: any(leader is not old for leader in cluster.leaders()))
    await commit(next(leader for leader in cluster.leaders() if leader is not old), b"kept")

    cluster.network.heal()

    await until(lambda: old.machine.applied[0] >= ticket.index)
    assert old.machine.datas == [b"kept"]
    assert old.machine.entries[-1][1] > ticket.term or old.machine.applied[1] > ticket.term
    await cluster.stop()


@on_loop
async def test_a_read_barrier_on_a_follower_waits_for_all_that_was_acknowledged() -> None:
    cluster = await Cluster().found("a", "b", "c")
    for number in range(10):
        ticket = await commit(cluster.leader, b"%d" % number)

        for follower in cluster.followers:
            index = await follower.node.read_barrier()

            assert index >= ticket.index
            assert follower.machine.datas[number] == b"%d" % number
    await cluster.stop()


@on_loop
async def test_many_readers_share_a_barrier() -> None:
    cluster = await Cluster().found("a", "b", "c")
    ticket = await commit(cluster.leader, b"one")

    indexes = await asyncio.gather(*[cluster.followers[0].node.read_barrier() for _ in range(200)])

    assert min(indexes) >= ticket.index
    await cluster.stop()


@on_loop
async def test_stepping_down_hands_leadership_to_another_node() -> None:
    cluster = await Cluster().found("a", "b", "c")
    old = cluster.leader

    await old.node.step_down()

    await until(lambda: len(cluster.leaders()) == 1)
    assert cluster.leader is not old
    assert not old.node.has_read_lease()
    await commit(cluster.leader, b"after")
    await cluster.stop()


@on_loop
async def test_a_leader_that_cannot_hand_over_gives_up_leadership_all_the_same() -> None:
    cluster = await Cluster().found("a", "b", "c")
    old = cluster.leader
    cluster.network.isolate(old.raft_id)

    await old.node.step_down()

    assert old.node.node_state is NodeState.FOLLOWER
    await cluster.stop()


@on_loop
async def test_a_stopping_leader_hands_over_first() -> None:
    cluster = await Cluster().found("a", "b", "c")
    old = cluster.leader

    await old.node.stop(hand_over=True)
    cluster.members.remove(old)

    await until(lambda: len(cluster.leaders()) == 1, seconds=0.3)  # no timeout had to pass
    await cluster.stop()


@on_loop
async def test_a_sealed_leader_hands_over_to_an_unsealed_node() -> None:
    cluster = await Cluster().found("a", "b", "c")
    sealed = cluster.leader

    sealed.announce(is_sealed=True)

    await until(lambda: bool(cluster.leaders()) and cluster.leader is not sealed)
    assert cluster.leader.node.node_state is NodeState.LEADER
    await cluster.stop()


@on_loop
async def test_members_tell_one_unsealing_of_a_node_from_the_next() -> None:
    cluster = await Cluster().found("a", "b", "c")
    leader, member = cluster.leader, cluster.followers[0]

    async def heard(*, is_sealed: bool) -> int:
        member.announce(is_sealed=is_sealed)

        def peer() -> Peer:
            return next(peer for peer in leader.node.peers() if peer.node_id == member.name)

        await until(lambda: peer().is_sealed is is_sealed)
        return peer().unsealing

    first = await heard(is_sealed=False)
    assert first == await heard(is_sealed=False) == await heard(is_sealed=True) != 0
    assert await heard(is_sealed=False) not in (0, first)
    await cluster.stop()


@on_loop
async def test_a_sealed_leader_stays_while_nobody_is_unsealed() -> None:
    cluster = await Cluster().found("a", "b", "c")
    for member in cluster.members:
        member.announce(is_sealed=True)
    term = cluster.leader.node.term

    await commit(cluster.leader, b"one")

    assert cluster.leader.node.term == term
    await cluster.stop()


@on_loop
async def test_the_leader_is_asked_by_others_and_answers() -> None:
    cluster = await Cluster().found("a", "b", "c")

    async def respond(body: bytes, asker: str) -> bytes:
        return asker.encode() + b" asks " + body

    cluster.leader.node.serve(respond)
    follower = cluster.followers[0]

    assert await follower.node.call_leader(b"this", timeout_seconds=5) == follower.name.encode() + b" asks this"
    with pytest.raises(NotLeader):
        await cluster.leader.node.call_leader(b"itself", timeout_seconds=5)
    await cluster.stop()


@on_loop
async def test_a_question_to_a_leader_that_dies_has_an_unknown_outcome() -> None:
    cluster = await Cluster().found("a", "b", "c")
    asked = asyncio.Event()

    async def respond(_body: bytes, _asker: str) -> bytes:
        asked.set()
        await asyncio.Event().wait()
        return b"never"

    old = cluster.leader
    old.node.serve(respond)
    question = asyncio.ensure_future(cluster.followers[0].node.call_leader(b"this", timeout_seconds=30))
    await asked.wait()

    await old.node.stop(hand_over=False)
    cluster.members.remove(old)

    with pytest.raises(Unreachable):
        await question
    await cluster.stop()


@on_loop
async def test_any_member_answers_another_whether_it_leads_or_not() -> None:
    cluster = await Cluster().found("a", "b", "c")
    for member in cluster.members:
        member.node.serve_members(respond_to_as(member.name))
    await until(lambda: all(peer.protocol for member in cluster.members for peer in member.node.peers()))

    responses = [
        await asking.node.call_member(asked.name, b"this", timeout_seconds=5)
        for asking in cluster.members
        for asked in cluster.members
        if asking is not asked
    ]

    assert responses == [b"b to a", b"c to a", b"a to b", b"c to b", b"a to c", b"b to c"]
    with pytest.raises(NotLeader):
        await cluster.leader.node.call_member(cluster.leader.name, b"itself", timeout_seconds=5)
    with pytest.raises(NotLeader):
        await cluster.leader.node.call_member("stranger", b"this", timeout_seconds=5)
    await cluster.stop()


@on_loop
async def test_a_member_of_an_earlier_protocol_does_not_lower_the_cluster_version() -> None:
    cluster = await Cluster().found("a", "b")
    leader, other = cluster.leader, cluster.followers[0]
    part = leader.node._part
    assert part is not None
    await until(lambda: leader.node.cluster_version() == PROTOCOL)

    said = Announce(other.name, other.address, "", "", "", False, 0, 0, 0, protocol=PROTOCOL - 1)
    part.roster.announced(other.raft_id, said)

    assert leader.node.cluster_version() == PROTOCOL
    await cluster.stop()


@on_loop
async def test_a_node_halts_before_it_applies_the_entry_of_a_newer_version():
    cluster = await Cluster().found("a")
    node = cluster.leader.node
    driver = node._part.driver
    await until(lambda: driver.may_change)

    driver.propose_change(change_for(ConfChangeKind.UPDATE, driver.record.members[0], version=PROTOCOL + 1))

    await until(lambda: driver.is_halted)
    assert ("upgrade this node" in node.health.fault, node.cluster_version()) == (True, PROTOCOL)
    await cluster.stop()


def respond_to_as(name: str) -> Callable[[bytes, str], Awaitable[bytes]]:
    async def respond(body: bytes, asker: str) -> bytes:
        assert body == b"this"
        return f"{name} to {asker}".encode()

    return respond
