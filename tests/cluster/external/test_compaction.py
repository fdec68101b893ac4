"""Checkpoints that fail or are interrupted. The simulator checks the size of the store."""

import asyncio

import pytest

from conclave.cluster.external import compaction
from conclave.cluster.external.records import chunk_key
from conclave.cluster.external.stores.store import StoreError
from conclave.storage.state.memory import _MemoryReader
from conclave.storage.state.store import LmdbState
from tests.cluster.external.nodes import TIMING, StoreCluster
from tests.support.fakes import on_loop, until


async def due(monkeypatch):
    """Return a cluster and its leader, whose next round writes a checkpoint."""
    monkeypatch.setattr(compaction, "LOG_BYTES_MIN", 1)
    cluster = StoreCluster()
    (leader,) = await cluster.found()
    await leader.commit(b"secret")
    leader.machine.flush()
    return cluster, leader


@pytest.mark.parametrize("check", [lambda: False, lambda: 1 / 0])
@on_loop
async def test_a_failed_checkpoint_is_logged_and_repeated_ever_less_often(monkeypatch, caplog, check):
    cluster, leader = await due(monkeypatch)
    leader.node.set_record_check(lambda _index, _pairs: check() if leader.machine.datas == [b"secret"] else True)
    await leader.node.step_down()  # A term keeps its check.
    await until(lambda: leader.leads)
    leader.machine.flush()

    await asyncio.sleep(200)

    assert caplog.messages.count("cannot write a checkpoint") == 5
    assert (cluster.head.checkpoint.index, cluster.head.trimmed_index) == (0, 0)
    await leader.commit(b"repaired")
    leader.machine.flush()
    await asyncio.sleep(120)
    assert cluster.head.checkpoint.index > 0


@on_loop
async def test_a_state_with_a_wrong_count_gives_no_checkpoint_and_is_reported(monkeypatch):
    cluster, leader = await due(monkeypatch)
    findings = []
    monkeypatch.setattr(leader.machine, "note_corruption", findings.append)
    monkeypatch.setattr(_MemoryReader, "pairs", lambda *_: iter(()))

    await asyncio.sleep(60)

    assert "ends after 0" in str(findings[0])
    assert cluster.head.checkpoint.index == 0


@on_loop
async def test_a_state_that_the_members_do_not_confirm_replaces_no_log(monkeypatch):
    cluster, leader = await due(monkeypatch)
    monkeypatch.setattr(leader.machine, "confirm_state", lambda **_: asyncio.sleep(0, result=False))

    await asyncio.sleep(60)

    assert (cluster.head.checkpoint.index, cluster.head.trimmed_index) == (0, 0)


@on_loop
async def test_an_interrupted_checkpoint_closes_its_reader_and_is_not_used(monkeypatch, tmp_path):
    cluster, leader = await due(monkeypatch)
    state = LmdbState(tmp_path / "state")
    state.flush({bytes(32): b"secret"}, leader.state.applied_record)
    monkeypatch.setattr(leader.state, "open_reader", state.open_reader)

    async def fail(change):
        if chunk_key(1) in dict(change.puts):
            raise StoreError("the connection was reset")

    leader.connection.after_swap = fail
    await until(lambda: cluster.head.term.number > 1)

    assert chunk_key(1) in cluster.memory.values
    assert (state.has_readers, cluster.head.checkpoint.index) == (False, 0)
    state.close()


@pytest.mark.parametrize(("size_bytes", "is_trimmed"), [(10, False), (2000, True)])
@on_loop
async def test_heavy_writes_shorten_the_rounds(monkeypatch, size_bytes, is_trimmed):
    monkeypatch.setattr(compaction, "ROUND_BYTES_MAX", 2000)
    cluster, leader = await due(monkeypatch)

    for _ in range(8):
        await leader.commit(bytes(size_bytes))
        leader.machine.flush()
        await asyncio.sleep(TIMING.retention_seconds / 10)

    assert (cluster.head.trimmed_index > 0) is is_trimmed
