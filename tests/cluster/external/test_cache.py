"""Loading the state: from checkpoint and log, also damaged ones."""

import asyncio

import pytest

from conclave.cluster.errors import NoQuorum
from conclave.cluster.external import cache
from conclave.cluster.external.records import HEAD_KEY, batch_key, chunk_key
from conclave.cluster.health import Check
from conclave.storage.state.writeset import WriteSet
from tests.cluster.external.nodes import StoreCluster, read
from tests.support.fakes import on_loop, until

KEYS = [HEAD_KEY, chunk_key(0), chunk_key(1), chunk_key(2), batch_key(7), batch_key(8)]


async def stopped_with_checkpoint():
    """Return a cluster whose store has a checkpoint up to entry 6, and two batches."""
    cluster = StoreCluster()
    (leader,) = await cluster.found()
    for _ in range(5):
        await leader.commit(bytes(900_000))
    leader.machine.flush()
    await until(lambda: cluster.head.trimmed_index == 6)
    await leader.commit(b"7")
    await leader.commit(b"8")
    await cluster.stop()
    return cluster


@on_loop
async def test_a_new_node_loads_the_checkpoint_and_replays_the_rest():
    cluster = await stopped_with_checkpoint()

    new = await cluster.start()

    assert await read(new) == 8
    assert (new.state.get((6).to_bytes(32)), new.machine.datas) == (bytes(900_000), [b"7", b"8"])


@pytest.mark.parametrize(
    ("key", "value"), [*((key, b"damaged") for key in KEYS), *((key, None) for key in KEYS if key != HEAD_KEY)]
)
@on_loop
async def test_a_damaged_or_missing_record_stops_a_node_until_it_is_back(key, value):
    cluster = await stopped_with_checkpoint()
    intact = dict(cluster.memory.values)
    cluster.memory.values = {name: found for name, found in {**intact, key: value}.items() if found is not None}

    new = await cluster.start()
    new.unseal(cluster.authority_key)
    await asyncio.sleep(10)

    assert not new.leads
    assert new.connection.calls < 60
    with pytest.raises(NoQuorum, match="cannot load the state"):
        await new.node.read_barrier()
    cluster.memory.values = intact
    await read(new)
    assert new.machine.datas == [b"7", b"8"]


@on_loop
async def test_a_long_replay_waits_for_the_flush_but_not_for_ever(monkeypatch):
    monkeypatch.setattr(cache, "REPLAYED_BYTES", 100)
    cluster = StoreCluster()
    (leader,) = await cluster.found()
    for _ in range(4):
        await leader.commit(bytes(100))
    await cluster.stop()

    new = await cluster.start()
    unflushed = len(new.machine.datas)
    new.machine.flush()
    await asyncio.sleep(1)

    assert (unflushed, len(new.machine.datas)) == (2, 4)
    await until(lambda: not new.node.health.fault)


async def corrupt_leader():
    """Return a cluster and its only node, which has applied a checkpoint's entries and one more write."""
    cluster = StoreCluster()
    (leader,) = await cluster.found()
    for _ in range(5):
        await leader.commit(bytes(900_000))
    leader.machine.flush()
    await until(lambda: cluster.head.trimmed_index == 6)
    await leader.commit(WriteSet(1, [(b"k" * 32, b"newest")]).encode())
    leader.node.health.report(Check.STATE, "corrupt")
    return cluster, leader


@on_loop
async def test_the_only_node_repairs_its_state_up_to_its_last_entry_and_leads_again():
    _, leader = await corrupt_leader()

    await until(lambda: leader.machine.replacements and leader.leads)

    assert (leader.state.get((6).to_bytes(32)), leader.state.get(b"k" * 32)) == (bytes(900_000), b"newest")


@pytest.mark.parametrize("key", [chunk_key(1), batch_key(7)])
@on_loop
async def test_a_repair_from_a_damaged_store_replaces_nothing(key):
    cluster, leader = await corrupt_leader()
    del cluster.memory.values[key]

    await asyncio.sleep(20)

    assert (leader.machine.replacements, leader.node.health.message(Check.STATE)) == (0, "corrupt")
