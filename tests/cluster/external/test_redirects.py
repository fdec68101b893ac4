"""A standby without a connection redirects only to a live leader, at an address that the store cannot forge."""

import asyncio

import pytest
from msgspec import structs

from conclave.cluster.external import records
from conclave.cluster.external.records import Registration
from conclave.cluster.external.redirects import REDIRECTS, Redirects
from conclave.cluster.health import Check
from tests.cluster.external.nodes import TIMING, StoreCluster, read
from tests.support.fakes import on_loop, until


async def addresses_of(member):
    """Return each address that a member redirects to within ten seconds."""
    return {await asyncio.sleep(0.05, member.node.redirect_address) for _ in range(200)}


async def unconnected(cluster, port=0):
    member = await cluster.start(port=port)
    cluster.network.cut(member.raft_id, cluster.members[0].raft_id)
    cluster.network.cut(cluster.members[0].raft_id, member.raft_id)
    member.unseal(cluster.authority_key)
    return member


@pytest.mark.parametrize("has_history", [False, True])
@on_loop
async def test_a_standby_redirects_until_it_is_connected(has_history, caplog):
    cluster = StoreCluster()
    cluster.memory.has_history = has_history
    leader, standby = await cluster.found(2)

    cluster.network.isolate(standby.raft_id)
    await until(lambda: standby.node.redirect_address)

    assert await addresses_of(standby) == {f"http://{leader.name}"}
    assert (standby.node.health.message(Check.LEADER_CONNECTION), caplog.messages.count(REDIRECTS)) == (REDIRECTS, 1)
    cluster.network.heal()
    await read(standby)
    assert (await addresses_of(standby), standby.node.health.conditions) == ({""}, ())


@pytest.mark.parametrize("has_history", [False, True])
@on_loop
async def test_a_failover_redirects_nobody(has_history):
    cluster = StoreCluster()
    cluster.memory.has_history = has_history
    leader, *others = await cluster.found(3)
    await asyncio.sleep(5)

    cluster.kill(leader)

    assert await asyncio.gather(*map(addresses_of, others)) == [{""}, {""}]


@on_loop
async def test_after_a_slow_failover_a_standby_redirects_at_once_and_reports_it_later():
    cluster = StoreCluster()
    leader, successor, standby = await cluster.found(3)
    successor.node._replica.resign(2)  # Both have just stepped down, and hold off.
    standby.node._replica.resign(60)
    cluster.kill(leader)
    cluster.network.isolate(standby.raft_id)

    await until(lambda: standby.node.redirect_address == f"http://{successor.name}")
    standby.node.authority_changed()  # This starts a round of housekeeping.
    await asyncio.sleep(TIMING.round_seconds / 2)

    assert standby.node.health.conditions == ()
    await until(lambda: standby.node.health.message(Check.LEADER_CONNECTION) == REDIRECTS)


@pytest.mark.parametrize(("own", "expected"), [("http://other", "http://n21001"), ("http://n21001", "")])
@on_loop
async def test_nodes_with_one_cluster_address_redirect_unless_that_would_loop(own, expected):
    cluster = StoreCluster()
    await cluster.found()
    standby = await unconnected(cluster, port=21001)
    standby.node.announce(is_sealed=False, api_address=own, version="", hostname="")

    await asyncio.sleep(5)

    assert await addresses_of(standby) == {expected}


@pytest.mark.parametrize("changes", [{}, {"proof": b""}])
@on_loop
async def test_an_address_that_was_changed_in_the_store_is_not_used(changes):
    cluster = StoreCluster()
    (leader,) = await cluster.found()

    async def alter(change):
        if change.key.startswith("node/"):
            found = records.decode(cluster.memory.values[change.key], Registration)
            announce = structs.replace(found.announce, api_address="http://elsewhere")
            cluster.memory.values[change.key] = records.encode(structs.replace(found, announce=announce, **changes))

    leader.connection.after_swap = alter
    await asyncio.sleep(10)
    standby = await unconnected(cluster)

    assert (await addresses_of(standby), standby.node.leader.api_address) == ({""}, "")


def test_the_address_of_an_earlier_term_is_not_used_again():
    redirects = Redirects(TIMING, lambda _leader, term: "http://former" if term <= 1 else "")
    found = []

    for term in (1, 2, 1):
        redirects.observe(0, term, is_connected=False)
        found.append(redirects.address(5, 7, 5, "http://own"))

    assert found == ["http://former", "", ""]
