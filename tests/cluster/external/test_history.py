"""A store that has gone back in time, and a host that only seems to."""

import asyncio
import logging

import pytest
from msgspec import structs

from conclave.cluster.errors import JoinRejected, NoQuorum
from conclave.cluster.external import history, records
from conclave.cluster.external.records import HEAD_KEY
from conclave.cluster.external.stores.store import StoreError
from conclave.cluster.features import PROTOCOL
from tests.cluster.external.nodes import StoreCluster, read
from tests.support.fakes import on_loop, until
from tests.support.memory_store import MemoryStore


async def with_backup():
    """Return a cluster, and its store's values before the last write."""
    cluster = StoreCluster()
    leader, follower = await cluster.found(2)
    await leader.commit(b"kept")
    backup = dict(cluster.memory.values)
    await leader.commit(b"lost")
    await read(follower)
    return cluster, backup


async def rewound():
    cluster, cluster.memory.values = await with_backup()
    await until(lambda: all("up to entry 3;" in member.node.health.fault for member in cluster.members))
    return cluster


@on_loop
async def test_nodes_mark_a_store_that_has_lost_a_write_and_stop():
    cluster = await rewound()

    await asyncio.sleep(30)

    assert cluster.head.lost_index == 3
    for member in cluster.members:
        assert not member.leads
        with pytest.raises(NoQuorum, match="gone back in time"):
            await member.node.read_barrier()


@pytest.mark.parametrize("accepted_index", [0, 2, 4])
@on_loop
async def test_a_mark_stops_new_nodes_unless_they_accept_exactly_this_loss(accepted_index):
    cluster = await rewound()
    await cluster.stop()

    new = await cluster.start(accepted_index=accepted_index)
    new.unseal(cluster.authority_key)
    await asyncio.sleep(30)

    assert "up to entry 3;" in new.node.health.fault
    assert (new.leads, new.machine.entries) == (False, [])
    with pytest.raises(JoinRejected):
        await new.node.bootstrap("another")


@on_loop
async def test_an_accepted_loss_starts_a_history_that_old_nodes_neither_follow_nor_mark(caplog):
    cluster = await rewound()
    old = list(cluster.members)
    caplog.clear()

    new = await cluster.start(accepted_index=3)
    new.unseal(cluster.authority_key)
    await until(lambda: new.leads)
    await new.commit(b"new")
    await asyncio.sleep(30)

    assert (new.machine.datas, new.node.health.fault, cluster.head.lost_index) == ([b"kept", b"new"], "", 0)
    assert [member.node.health.fault for member in old] == [history.REPLACED] * 2
    assert {record.reason for record in caplog.records if record.levelno == logging.CRITICAL} == {history.REPLACED}


@on_loop
async def test_nodes_resume_when_the_newer_data_is_back():
    cluster, backup = await with_backup()
    newer, cluster.memory.values = cluster.memory.values, backup
    await until(lambda: cluster.head.lost_index > 0)

    cluster.memory.values = newer

    for member in cluster.members:
        await read(member)
        assert member.machine.datas == [b"kept", b"lost"]


@on_loop
async def test_a_loss_is_noticed_even_if_another_leader_has_written_past_it():
    cluster, backup = await with_backup()
    old = list(cluster.members)
    for member in old:
        cluster.kill(member)
    cluster.memory.values = backup
    new = await cluster.add()
    await new.commit(b"other")

    old[1].connection.is_open.set()

    await until(lambda: "gone back in time" in new.node.health.fault)


@on_loop
async def test_a_former_primary_stops_a_node_only_while_it_reads_there(caplog):
    cluster, backup = await with_backup()
    follower, stale = cluster.members[1], MemoryStore()
    stale.values = backup

    async def cannot_commit(_change):
        raise StoreError("no standby")

    working = follower.connection.before_swap
    follower.connection.store, follower.connection.before_swap = stale, cannot_commit
    await asyncio.sleep(10)
    with pytest.raises(NoQuorum):
        await follower.node.read_barrier()
    follower.connection.store, follower.connection.before_swap = cluster.memory, working
    await read(follower)

    assert cluster.head.lost_index == 0
    assert all(record.levelno < logging.CRITICAL for record in caplog.records)


@on_loop
async def test_a_new_node_leaves_a_former_primary_that_shows_an_uncommitted_mark():
    cluster, _ = await with_backup()
    primary, stale = cluster.memory, MemoryStore()
    stale.values = {HEAD_KEY: records.encode(structs.replace(cluster.head, lost_index=9))}
    cluster.memory = stale
    new = await cluster.start()

    async def change_host(_change):
        if new.connection.store is stale:
            new.connection.store = primary
            raise StoreError("no standby")

    new.connection.before_swap = change_host
    assert "operator take-over" in new.node.health.fault

    assert await read(new) == 3


@on_loop
async def test_a_mark_that_keeps_failing_is_no_tight_loop():
    cluster, backup = await with_backup()
    follower, stale = cluster.members[1], MemoryStore()
    stale.values, stale.swap = backup, cluster.memory.swap  # Only reads are stale.
    follower.connection.store, follower.connection.calls = stale, 0

    await asyncio.sleep(10)

    assert follower.node.health.fault == history.BEHIND
    assert follower.connection.calls < 500
    assert cluster.head.lost_index == 0


@on_loop
async def test_an_emptied_store_stops_its_nodes():
    cluster = StoreCluster()
    (member,) = await cluster.found()

    cluster.memory.values = {}

    await until(lambda: member.node.health.fault == history.REPLACED)
    with pytest.raises(JoinRejected):
        await member.node.bootstrap("another")


@on_loop
async def test_a_node_neither_follows_nor_changes_the_head_of_a_newer_version():
    cluster, backup = await with_backup()
    cluster.memory.values = backup
    backup[HEAD_KEY] = stored = records.encode(structs.replace(cluster.head, version=PROTOCOL + 1))

    await asyncio.sleep(10)

    assert [member.node.health.fault for member in cluster.members] == [history.NEWER] * 2
    assert cluster.memory.values[HEAD_KEY] == stored
