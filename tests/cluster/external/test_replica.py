"""Claims and terms at awkward moments. `tests/cluster/test_replica.py` has what holds for every replica."""

import asyncio

import pytest

from conclave.cluster.errors import NoQuorum
from conclave.cluster.external.records import HEAD_KEY
from conclave.cluster.replica import NodeState
from tests.cluster.external.nodes import StoreCluster, read
from tests.support.fakes import on_loop, until


def hold_next_response(member):
    """Delay the response to the member's next write of the head; return the events that it has begun, and may end."""
    is_held, is_released = asyncio.Event(), asyncio.Event()

    async def hold(change):
        if change.key == HEAD_KEY:
            is_held.set()
            await is_released.wait()

    member.connection.after_swap = hold
    return is_held, is_released


def has_led(member):
    return any(node_state is NodeState.LEADER for node_state, _ in member.machine.standings)


@on_loop
async def test_a_killed_leader_is_replaced_within_a_second():
    cluster = StoreCluster()
    leader, *others = await cluster.found(3)
    await asyncio.sleep(10)

    cluster.kill(leader)

    await until(lambda: any(member.leads for member in others), seconds=1.0)


@on_loop
async def test_sealed_nodes_commit_the_last_batch_of_a_dead_leader_and_do_not_lead():
    cluster = StoreCluster()
    (leader,) = await cluster.found()
    sealed = [await cluster.start(), await cluster.start()]
    await leader.commit(b"new unseal keys")
    cluster.kill(leader)
    assert cluster.head.committed < cluster.head.index

    await asyncio.sleep(30)

    assert [member.machine.datas for member in sealed] == [[b"new unseal keys"]] * 2
    assert (cluster.head.leader, cluster.head.term.number) == (0, 2)
    assert not any(map(has_led, sealed))


@on_loop
async def test_a_node_that_stops_during_its_claim_resigns_without_leading():
    cluster = StoreCluster()
    leader, follower = await cluster.found(2)
    is_held, is_released = hold_next_response(follower)
    cluster.kill(leader)
    await is_held.wait()

    asyncio.get_running_loop().call_later(0.1, is_released.set)
    await follower.node.stop()

    assert (cluster.head.leader, cluster.head.term.number, has_led(follower)) == (0, 2, False)


@on_loop
async def test_a_stopping_leader_does_not_claim_again():
    cluster = StoreCluster()
    (leader,) = await cluster.found()
    leader.node.propose(b"in flight")

    await leader.node.stop()

    assert (cluster.head.leader, cluster.head.term.number, leader.machine.datas) == (0, 1, [b"in flight"])
    assert not any(key.startswith("node/") for key in cluster.memory.values)


@on_loop
async def test_a_claim_that_was_overtaken_does_not_lead():
    cluster = StoreCluster()
    leader, slow, fast = await cluster.found(3)
    is_held, is_released = hold_next_response(slow)
    fast.announce(is_sealed=True)
    await asyncio.sleep(2)
    cluster.kill(leader)
    await is_held.wait()
    fast.announce(is_sealed=False)
    await until(lambda: fast.leads)
    await fast.commit(b"later")

    is_released.set()
    await read(slow)

    assert (has_led(slow), slow.machine.datas) == (False, [b"later"])


@on_loop
async def test_a_node_that_cannot_apply_an_entry_leaves_the_lead_to_others_and_marks_no_loss(monkeypatch):
    cluster = StoreCluster()
    leader, broken = await cluster.found(2)

    def fail(*_):
        raise MemoryError

    monkeypatch.setattr(broken.machine, "apply", fail)
    await leader.node.step_down()
    await until(lambda: "cannot continue" in broken.node.health.fault)
    await until(lambda: leader.leads)
    term = leader.node.term
    await asyncio.sleep(30)

    assert (cluster.head.term.number, cluster.head.lost_index, leader.leads) == (term, 0, True)
    monkeypatch.undo()
    assert await read(broken) == cluster.head.index


@on_loop
async def test_nodes_report_an_unreachable_store_and_resume():
    cluster = StoreCluster()
    members = await cluster.found(2)

    for member in members:
        member.connection.is_open.clear()
    await until(lambda: all("no response within 3 s" in member.node.health.fault for member in members))
    with pytest.raises(NoQuorum, match="no response"):
        await members[0].node.read_barrier()
    for member in members:
        member.connection.is_open.set()

    await until(lambda: any(member.leads for member in members) and not any(each.node.health.fault for each in members))


@on_loop
async def test_an_idle_cluster_hardly_calls_its_store():
    cluster = StoreCluster()
    members = await cluster.found(3)
    await asyncio.sleep(10)
    before = sum(member.connection.calls for member in members)

    await asyncio.sleep(60)

    assert sum(member.connection.calls for member in members) - before < 60 * 10
