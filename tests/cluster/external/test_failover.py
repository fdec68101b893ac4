"""Leadership on a store moves when it must, without delay, and at no other time."""

import asyncio

import pytest

from conclave.cluster.external.stores.store import StoreError
from conclave.cluster.health import Check
from tests.cluster.external.nodes import TIMING
from tests.cluster.external.test_renewals import idle_cluster
from tests.support.fakes import on_loop


def slow_down(member, write_seconds):
    member.connection.before_swap = member.connection.after_swap = lambda _: asyncio.sleep(write_seconds / 2)


@pytest.mark.parametrize("write_seconds", [0.8, 1.2])
@on_loop
async def test_a_leader_with_slow_renewals_keeps_its_term(write_seconds):
    async with idle_cluster() as cluster:
        term = cluster.head.term

        slow_down(cluster.members[0], write_seconds)
        await asyncio.sleep(30)

        assert cluster.head.term == term


@pytest.mark.parametrize("sealed_seconds", [5.0, 5.25])
@on_loop
async def test_unsealing_a_node_does_not_depose_a_slow_leader(sealed_seconds):
    async with idle_cluster() as cluster:
        term, new = cluster.head.term, await cluster.start()
        await asyncio.sleep(sealed_seconds)

        slow_down(cluster.members[0], 0.8)
        new.unseal(cluster.authority_key)
        await asyncio.sleep(5)

        assert cluster.head.term == term


@on_loop
async def test_a_leader_resumes_at_once_after_one_failed_write():
    async with idle_cluster() as cluster:
        leader, term = cluster.members[0], cluster.head.term.number

        async def fail_once(_change):
            leader.connection.before_swap = leader.connection.after_swap
            raise StoreError("the connection was reset")

        await asyncio.sleep(TIMING.round_seconds / 3)  # Housekeeping would end the fault.
        leader.connection.before_swap = fail_once
        leader.node.propose(b"entry")
        await asyncio.sleep(TIMING.fast_poll_seconds)

        assert (leader.leads, leader.node.term) == (True, term + 1)


@on_loop
async def test_unhealthy_followers_do_not_leave_the_next_term_to_a_dead_leader():
    async with idle_cluster() as cluster:
        leader, *others = cluster.members
        for member in others:
            member.node.health.report(Check.DATA_DISK, "full")

        cluster.kill(leader)
        await asyncio.sleep(TIMING.lease_seconds + 2 * TIMING.fast_poll_seconds)

        assert any(member.leads for member in others)
