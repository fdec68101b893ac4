"""Leadership on a store with a history: renewals and challenges."""

import asyncio
import contextlib

import pytest

from conclave.cluster.external import records
from conclave.cluster.external.offline import OfflineStore, Unusable
from conclave.cluster.external.records import HEAD_KEY
from tests.cluster.external.nodes import TIMING, StoreCluster, read
from tests.support.fakes import on_loop


@contextlib.asynccontextmanager
async def idle_cluster(*, has_history=True):
    cluster = StoreCluster()
    cluster.memory.has_history = has_history
    await cluster.found(3)
    await asyncio.sleep(10)
    try:
        yield cluster
    finally:
        await cluster.stop()


async def keys_changed_by_reads(cluster):
    before = dict(cluster.memory.values)
    for member in cluster.members * 20:
        await read(member)
        await asyncio.sleep(0.5)
    return {key for key, value in cluster.memory.values.items() if before.get(key) != value}


@on_loop
async def test_only_the_registration_of_the_leader_changes_without_writes():
    async with idle_cluster() as cluster:
        assert await keys_changed_by_reads(cluster) == {records.node_key("127.0.0.1:21001")}
        assert cluster.members[0].node.has_read_lease()
        assert [peer.keeps_up for member in cluster.members for peer in member.node.peers()] == [True] * 9


@on_loop
async def test_heartbeats_change_the_head_on_postgresql():
    async with idle_cluster(has_history=False) as cluster:
        assert HEAD_KEY in await keys_changed_by_reads(cluster)
        assert not cluster.head.is_renewable


@on_loop
async def test_a_leader_that_reaches_only_the_store_keeps_its_term():
    async with idle_cluster() as cluster:
        before = cluster.head

        cluster.network.isolate(cluster.members[0].raft_id)
        await asyncio.sleep(60)

        assert cluster.head.serial > before.serial
        assert cluster.head.term == before.term


@on_loop
async def test_a_write_succeeds_after_a_challenge():
    async with idle_cluster() as cluster:
        before = cluster.head
        cluster.memory.values[HEAD_KEY] = records.encode(before.challenged())

        await cluster.members[0].commit(b"entry")

        assert cluster.head.term == before.term


@pytest.mark.parametrize(
    ("fail", "seconds"),
    [
        (StoreCluster.kill, TIMING.lease_seconds),
        (lambda _, member: member.connection.is_open.clear(), TIMING.silence_seconds),
    ],
)
@on_loop
async def test_a_challenge_neither_delays_a_failover_nor_shortens_the_read_lease(fail, seconds):
    async with idle_cluster() as cluster:
        leader, *others = cluster.members

        fail(cluster, leader)

        await asyncio.sleep(TIMING.read_lease_seconds)
        assert not any(member.leads for member in others)
        await asyncio.sleep(seconds - TIMING.read_lease_seconds + 2 * TIMING.fast_poll_seconds)
        assert any(member.leads for member in others)


@on_loop
async def test_an_idle_cluster_is_not_taken_for_a_stopped_one():
    async with idle_cluster() as cluster:
        with pytest.raises(Unusable, match="still running"):
            await OfflineStore(cluster.memory, TIMING).require_stopped(cluster.head)
