"""Registrations, which anybody with access to the store can write."""

import asyncio

import pytest

from conclave.cluster.errors import NoQuorum, NotLeader
from conclave.cluster.external import records
from conclave.cluster.external.records import Registration
from conclave.cluster.external.timing import StoreTiming
from conclave.cluster.membership.authority import Authority
from conclave.cluster.replica import SnapshotStatus
from conclave.cluster.transport.certificates import new_private_key
from conclave.cluster.transport.frames import Announce
from conclave.cluster.transport.tls import listen
from tests.cluster.external.nodes import StoreCluster, read
from tests.cluster.node.test_node_tls import over
from tests.support.fakes import on_loop, on_real_loop, until


def names(member):
    return [peer.node_id for peer in member.node.peers()]


@on_loop
async def test_a_dead_node_leaves_the_roster_and_a_sealed_one_stays():
    cluster = StoreCluster()
    leader, dead = await cluster.found(2)
    sealed = await cluster.start()

    cluster.kill(dead)
    await asyncio.sleep(60)

    assert names(leader) == names(sealed) == [leader.name, sealed.name]


@on_loop
async def test_a_registration_does_not_vouch_for_a_primary():
    cluster = StoreCluster()
    (leader,) = await cluster.found()
    leader.node.announce_snapshots(SnapshotStatus(downloaded_seconds=1, is_confirmed_primary=True))

    sealed = await cluster.start()
    await until(lambda: any(peer.snapshots.downloaded_seconds for peer in sealed.node.peers()))

    assert not any(peer.snapshots.is_confirmed_primary for peer in sealed.node.peers())


@pytest.mark.parametrize(
    "stored",
    [
        b"",
        b"damaged",
        *(
            records.encode(Registration(7, Announce("x", address, "", "", "", False, 0, 0, 0), True))
            for address in ("", "no address", "127.0.0.1:99999", "[:1")
        ),
    ],
    ids=range(6),
)
@on_loop
async def test_a_useless_registration_disturbs_nobody_and_is_removed(stored):
    cluster = StoreCluster()
    (leader,) = await cluster.found()
    cluster.memory.values["node/x"] = stored

    await cluster.add()

    await until(lambda: "node/x" not in cluster.memory.values)
    assert (leader.leads, leader.node.term) == (True, 1)


@on_loop
async def test_housekeeping_goes_on_after_an_unexpected_error(caplog):
    cluster = StoreCluster()
    await cluster.found()
    member = await cluster.start()
    member.unseal(Authority(b"not a key", 1, previous=cluster.head.authority).encode())
    await until(lambda: "housekeeping has failed" in caplog.messages)

    member.unseal(cluster.authority_key)

    assert await read(member) == 1


@on_real_loop
async def test_a_registered_node_without_the_authoritys_key_gets_no_connection():
    async def start(cluster):
        listener = listen(("127.0.0.1", 0))
        return await cluster.start(port=listener.getsockname()[1], connect=over(listener))

    async def echo(body, _asker):
        return body

    cluster = StoreCluster(timing=StoreTiming(round_seconds=0.05, read_seconds=0.5, silence_seconds=60.0))
    leader, stranger, member = [await start(cluster) for _ in range(3)]
    try:
        leader.node.serve(echo)
        stranger.node.serve_members(echo)
        await cluster.initialize(leader)
        stranger.unseal(Authority(new_private_key(), 1, previous=cluster.head.authority).encode())
        await until(lambda: stranger.name in names(leader) and stranger.node.leader is not None)
        member.unseal(cluster.authority_key)
        await read(member)

        with pytest.raises(NoQuorum):
            await stranger.node.read_barrier()
        with pytest.raises(NotLeader):
            await stranger.node.call_leader(b"request", timeout_seconds=5)
        with pytest.raises(NotLeader):
            await leader.node.call_member(stranger.name, b"secret", timeout_seconds=5)
        assert await member.node.call_leader(b"request", timeout_seconds=20) == b"request"
        assert [peer.is_sealed for peer in leader.node.peers() if peer.node_id == stranger.name] != [False]
    finally:
        await cluster.stop()
