"""A node that cannot trust its state serves no read, takes no write and sends no snapshot."""

from unittest.mock import Mock

import pytest

from conclave.cluster.errors import NoQuorum, NotLeader
from conclave.cluster.raft import SnapshotTemporarilyUnavailable
from conclave.cluster.replication.snapshot_transfer import SILENCE_SECONDS_MAX, SnapshotSender, TransferFailed
from conclave.storage.errors import Corrupt
from conclave.storage.state.memory import MemoryState
from tests.cluster.cluster_of_nodes import Cluster
from tests.cluster.replication.snapshot_wire import MACHINE, SENDER, Clock, Wire, content, filled, inline, write
from tests.support.fakes import on_loop, until


@on_loop
async def test_a_leader_that_cannot_apply_an_entry_halts_and_applies_it_after_a_restart():
    cluster = await Cluster().found("a")
    await until(cluster.leaders)
    member = cluster.leader
    member.machine.apply = Mock(side_effect=MemoryError)

    member.node.propose(b"committed")
    await until(lambda: not cluster.leaders())

    with pytest.raises(NoQuorum):
        await member.node.read_barrier()
    with pytest.raises(NotLeader):
        member.node.propose(b"later")
    await member.node.stop()
    await member.restart()
    await until(lambda: member.machine.datas == [b"committed"])
    await cluster.stop()


@on_loop
async def test_a_read_fails_while_a_committed_entry_is_not_applied(monkeypatch):
    cluster = await Cluster().found("a")
    await until(cluster.leaders)
    member = cluster.leader
    running = member.node._part.driver
    running.applied.hold()
    position = member.node.propose(b"committed")
    await until(lambda: running._raft.log.committed >= position.index)
    monkeypatch.setattr(running, "has_read_lease", lambda: False)

    with pytest.raises(NoQuorum, match="has not applied"):
        await member.node.read_barrier()
    await cluster.stop()


@on_loop
async def test_a_state_that_comes_into_doubt_is_neither_sent_nor_offered_again():
    target = MemoryState()
    wire = Wire(filled(), target)
    wire.sender = SnapshotSender(filled(), MACHINE, inline, wire.clock, is_in_doubt=lambda: len(wire.requests) > 1)

    with pytest.raises(TransferFailed):
        await wire.receiver.fetch(SENDER, wire.sender.take())

    assert (content(target), wire.sender.pinned_index) == ({}, None)
    with pytest.raises(SnapshotTemporarilyUnavailable, match="may be corrupt"):
        wire.sender.take()


@on_loop
async def test_a_corrupt_record_ends_the_transfer_and_is_reported(monkeypatch):
    damage, noted = Corrupt("a record does not open"), []
    monkeypatch.setattr(MACHINE, "check_records", Mock(side_effect=damage))
    monkeypatch.setattr(MACHINE, "note_corruption", noted.append)
    wire = Wire(filled(), MemoryState())

    with pytest.raises(TransferFailed):
        await wire.receiver.fetch(SENDER, wire.sender.take())

    assert damage in noted


def test_a_repair_replaces_the_snapshot_of_another_member_only_after_its_silence():
    source, clock = filled(), Clock()
    sender = SnapshotSender(source, MACHINE, inline, clock)
    sender.take()
    write(source, index=9)

    with pytest.raises(SnapshotTemporarilyUnavailable, match="another member"):
        sender.take_for_repair(9)
    clock.now += SILENCE_SECONDS_MAX + 1

    assert sender.take_for_repair(9).meta.index == 9
