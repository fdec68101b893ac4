"""A checkpoint that no member has matched is compared with the store. The only node has the real state machine."""

import asyncio
import contextlib
from random import Random

import pytest

from conclave.cluster.external import compaction, verification
from conclave.cluster.external.node import ExternalNode, StoreSettings
from conclave.cluster.external.records import batch_key, chunk_key
from conclave.cluster.replica import NodeState
from conclave.core.state.state_machine import ReplicatedState
from conclave.storage.archive import sorting
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.writeset import Stage, WriteSet
from tests.cluster.external.nodes import StoreCluster
from tests.support.fakes import on_loop, until
from tests.support.loops import loop_runtime

OLD, CHANGED, DELETED, NEW = KEYS = [bytes([number]) * 32 for number in range(4)]
RECORDS = {OLD: b"1", CHANGED: b"2", NEW: b"2"}


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(compaction, "LOG_BYTES_MIN", 1)
    monkeypatch.setattr(sorting, "RUN_BYTES", 100)
    monkeypatch.setattr(verification, "STEP_BYTES", 200)


class Alone:
    def __init__(self, directory):
        self.cluster, self.state, runtime = StoreCluster(), MemoryState(), loop_runtime()
        self.machine = ReplicatedState(Overlay(self.state), wall_clock_ns=lambda: 1, monotonic_seconds=runtime.clock)
        self.node = ExternalNode(
            node_id="a",
            cluster_address="127.0.0.1:1",
            store=self.cluster.memory,
            state=self.state,
            machine=self.machine,
            connect=None,
            settings=StoreSettings(directory=directory),
            runtime=runtime,
        )
        self.machine.connect(self.node)
        self.node.set_record_check(lambda _index, _pairs: True)

    async def commit(self, *write_sets):
        await until(lambda: self.node.node_state is NodeState.LEADER)
        *_, last = (self.node.propose(each.encode()) for each in write_sets)
        await until(lambda: self.state.applied[0] >= last.index)

    async def compact(self):
        await asyncio.sleep(30)
        assert self.cluster.head.trimmed_index == self.cluster.head.index

    async def stored_records(self):
        return dict((await self.cluster.start()).state.open_reader().pairs())


@contextlib.asynccontextmanager
async def alone(directory):
    """Yield a leader whose `RECORDS` come from a checkpoint and one later entry."""
    it = Alone(directory)
    it.machine.start()
    await it.node.start()
    await it.node.bootstrap("cluster")
    it.node.announce(is_sealed=False, api_address="", version="", hostname="")
    await it.node.finish_bootstrap()
    await it.commit(WriteSet(1, [(OLD, b"1"), (CHANGED, b"1"), (DELETED, b"1")]))
    await it.compact()
    await it.commit(WriteSet(1, [(CHANGED, b"2"), (NEW, b"2")], [DELETED]))
    yield it
    await it.node.stop()
    await it.machine.stop()


@pytest.mark.parametrize("damage", [{OLD: None}, {NEW: None}, {CHANGED: b"1"}, {DELETED: b"1"}])
@on_loop
async def test_a_wrong_record_of_the_cache_is_repaired_and_never_reaches_the_store(tmp_path, caplog, damage):
    async with alone(tmp_path) as it:
        it.state.flush(damage, it.state.applied_record)

        await it.compact()

        assert await it.stored_records() == dict(it.state.open_reader().pairs()) == RECORDS
        assert caplog.messages.count("the state is corrupt") == 1


@pytest.mark.parametrize("seed", range(5))
@on_loop
async def test_an_intact_cache_agrees_after_complete_and_interrupted_restores(tmp_path, caplog, seed):
    random = Random(seed)

    def restore():
        puts = [(random.randbytes(32), b"restored"), (random.choice(KEYS), random.randbytes(4))]
        yield WriteSet(1, stage=Stage.BEGIN)
        yield from (WriteSet(1, [pair], stage=Stage.PUTS) for pair in puts)
        yield WriteSet(1, [(random.randbytes(32), b"live")], [random.choice(KEYS)])
        yield WriteSet(1, stage=Stage.SWAP, stage_count=2)

    async with alone(tmp_path) as it:
        for _ in range(4):
            entries = [each for _ in range(3) for each in restore() if random.random() < 0.8]
            await it.commit(*entries, WriteSet(1, stage=Stage.ABANDON))
            await it.compact()

        assert not [message for message in caplog.messages if message.startswith("cannot")]


@pytest.mark.parametrize("key", [chunk_key(1), batch_key(3)])
@pytest.mark.parametrize("damage", [dict.pop, lambda values, key: values.update({key: values[key][:-1]})])
@on_loop
async def test_a_checkpoint_replaces_damaged_records_of_the_store(tmp_path, caplog, key, damage):
    async with alone(tmp_path) as it:
        damage(it.cluster.memory.values, key)

        await it.compact()

        assert await it.stored_records() == RECORDS
        assert "cannot compare a checkpoint with the store" in caplog.messages


@on_loop
async def test_a_checkpoint_waits_until_the_temporary_file_can_be_written(tmp_path):
    async with alone(tmp_path) as it:
        before = it.cluster.head.checkpoint
        tmp_path.rmdir()

        await asyncio.sleep(10)

        assert (it.cluster.head.checkpoint, it.machine.is_corrupt) == (before, False)
        tmp_path.mkdir()
        await it.compact()
