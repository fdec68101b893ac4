"""The read barrier of a leader, in virtual time."""

import asyncio

import pytest

from conclave.cluster.errors import NoQuorum
from tests.cluster.cluster_of_nodes import Cluster
from tests.cluster.replication.test_driver import driver_of
from tests.support.fakes import on_loop, until


async def leader_with_an_unapplied_commit(monkeypatch):
    """Return a cluster, the driver of its leader, and a function that applies the entry."""
    cluster, jobs = await Cluster().found("a", "b", "c"), []
    driver = driver_of(cluster.leader)
    now = driver._clock()
    monkeypatch.setattr(driver, "_clock", lambda: now)  # a stall must not end the lease
    await until(driver.has_read_lease)
    with monkeypatch.context() as patch:
        patch.setattr(driver, "_apply", jobs.append)
        driver.propose(b"new")
        await until(lambda: jobs)
    return cluster, driver, lambda: driver._apply(jobs.pop())


@on_loop
async def test_with_the_lease_a_barrier_waits_for_the_commit_but_for_no_peer(monkeypatch):
    cluster, driver, apply = await leader_with_an_unapplied_commit(monkeypatch)
    cluster.network.isolate(cluster.leader.raft_id)
    driver._outbox._send_notices()

    barrier = asyncio.create_task(driver.read_barrier())
    await asyncio.sleep(0)
    assert not barrier.done()
    apply()

    assert await barrier == driver.commit_index
    await cluster.stop()


@on_loop
async def test_a_barrier_fails_if_the_commit_is_not_applied_in_time(monkeypatch):
    cluster, driver, _ = await leader_with_an_unapplied_commit(monkeypatch)
    driver._outbox._send_notices()

    with pytest.raises(NoQuorum):
        await driver.read_barrier()
    await cluster.stop()


@on_loop
async def test_without_the_lease_a_barrier_needs_a_quorum():
    cluster = await Cluster().found("a", "b", "c")
    driver = driver_of(cluster.leader)
    cluster.network.isolate(cluster.leader.raft_id)
    driver._read_lease.reset()

    with pytest.raises(NoQuorum):
        await driver.read_barrier()
    await cluster.stop()


@on_loop
async def test_reads_do_not_wait_for_a_commit_that_no_other_node_knows(monkeypatch):
    cluster, driver, _ = await leader_with_an_unapplied_commit(monkeypatch)

    assert await driver.read_barrier() == driver.applied_index < driver.commit_index
    assert all(driver_of(each).commit_index <= driver.applied_index for each in cluster.followers)
    await cluster.stop()
