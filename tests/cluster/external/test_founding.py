"""Foundings that are interrupted, or happen at the same time."""

import asyncio

import pytest

from conclave.cluster.errors import ClusterError, JoinRejected, NoQuorum
from conclave.cluster.external.records import HEAD_KEY
from conclave.cluster.external.stores.store import StoreError
from conclave.cluster.replica import NodeState
from tests.cluster.external.nodes import StoreCluster, read
from tests.support.fakes import on_loop, until


@on_loop
async def test_others_see_a_cluster_only_once_it_is_founded():
    cluster = StoreCluster()
    founder, other = await cluster.start(), await cluster.start()
    await founder.node.bootstrap("cluster")
    await founder.commit(b"keys")
    await asyncio.sleep(10)
    before = other.node.node_state, other.machine.datas

    await founder.node.finish_bootstrap()
    await read(other)

    assert before == (NodeState.DETACHED, [])
    assert other.machine.datas == [b"keys"]


@pytest.mark.parametrize("founders", [(0, 1, 2), (0, 0)])
@on_loop
async def test_one_of_several_concurrent_foundings_succeeds(founders):
    cluster = StoreCluster()
    members = [await cluster.start() for _ in range(3)]

    foundings = [members[founder].node.bootstrap(str(number)) for number, founder in enumerate(founders)]
    results = await asyncio.gather(*foundings, return_exceptions=True)

    succeeded = [str(number) for number, result in enumerate(results) if not isinstance(result, JoinRejected)]
    assert succeeded == [cluster.head.cluster_id]
    assert sum(member.leads for member in members) == 1


@pytest.mark.parametrize("is_same_node", [True, False])
@on_loop
async def test_a_founder_that_is_alive_is_not_replaced(is_same_node):
    cluster = StoreCluster()
    founder = await cluster.start()
    await founder.node.bootstrap("first")
    second = founder if is_same_node else await cluster.start()

    with pytest.raises(JoinRejected):
        await second.node.bootstrap("second")

    assert (founder.leads, cluster.head.cluster_id) == (True, "first")


@pytest.mark.parametrize("is_same_node", [True, False])
@on_loop
async def test_an_interrupted_founding_leaves_nothing_behind(is_same_node):
    cluster = StoreCluster()
    founder = await cluster.start()
    await founder.node.bootstrap("first")
    await founder.commit(b"keys that nobody has")
    founder.connection.is_open.clear()
    await until(lambda: not founder.leads)
    founder.connection.is_open.set()
    await until(lambda: founder.node.node_state is NodeState.DETACHED)

    await cluster.initialize(founder if is_same_node else await cluster.start())

    assert await read(founder) == 1
    assert not any(b"nobody" in value for value in cluster.memory.values.values())


@on_loop
async def test_a_founder_that_was_overtaken_does_not_take_the_other_cluster_for_its_own():
    cluster = StoreCluster()
    slow, fast = await cluster.start(), await cluster.start()
    is_overtaken = asyncio.Event()
    slow.announce(is_sealed=False)

    async def pause(_change):
        slow.connection.is_open.clear()
        is_overtaken.set()

    working, slow.connection.after_swap = slow.connection.after_swap, pause
    founding = asyncio.create_task(slow.node.bootstrap("slow"))
    await is_overtaken.wait()
    await cluster.initialize(fast)
    await fast.node.stop()
    slow.connection.after_swap = working
    slow.connection.is_open.set()

    with pytest.raises(ClusterError):
        await founding
    assert cluster.head.cluster_id == "cluster"


@on_loop
async def test_a_failed_founding_leaves_no_fault_and_can_be_repeated():
    cluster = StoreCluster()
    member = await cluster.start()

    async def fail(_change):
        raise StoreError("the connection was reset")

    working, member.connection.after_swap = member.connection.after_swap, fail
    with pytest.raises(NoQuorum, match="reset"):
        await member.node.bootstrap("first")
    member.connection.after_swap = working
    await until(lambda: not member.node.health.fault)
    await cluster.initialize(member)

    assert cluster.head.is_founded


@on_loop
async def test_a_founder_that_has_given_up_can_begin_again_at_once():
    cluster = StoreCluster()
    member = await cluster.start()
    await member.node.bootstrap("first")
    await member.node.step_down()

    await cluster.initialize(member)

    assert (cluster.head.cluster_id, cluster.head.is_founded) == ("cluster", True)


@on_loop
async def test_data_without_a_head_is_not_overwritten():
    cluster = StoreCluster()
    await cluster.found()
    await cluster.stop()
    del cluster.memory.values[HEAD_KEY]
    before, member = dict(cluster.memory.values), await cluster.start()

    with pytest.raises(JoinRejected, match="without its head"):
        await member.node.bootstrap("another")

    assert cluster.memory.values == before
