"""Snapshots from node to node, over a wire that loses, repeats and corrupts."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from conclave.cluster.membership.records import MembershipRecord, encode_record
from conclave.cluster.raft import ConfState, Snapshot, SnapshotMeta, SnapshotTemporarilyUnavailable
from conclave.cluster.replication import snapshot_transfer
from conclave.cluster.replication.snapshot_transfer import (
    ATTEMPTS_MAX,
    Descriptor,
    SnapshotReceiver,
    SnapshotSender,
    TransferFailed,
)
from conclave.cluster.transport.frames import ChunkReply, ChunkRequest
from conclave.storage.errors import Full
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.store import Applied, LmdbState, Staging, StateInstaller
from tests.cluster.replication.snapshot_wire import (
    CONF_STATE,
    MACHINE,
    MAP_BYTES,
    MEMBERSHIP,
    SENDER,
    Clock,
    Wire,
    content,
    filled,
    in_thread,
    inline,
    run,
    write,
)

# -- the whole way --


def test_a_follower_gets_the_whole_state() -> None:
    source, target = filled(), MemoryState()

    async def scenario() -> None:
        wire = Wire(source, target)
        await wire.receiver.fetch(SENDER, wire.sender.take())
        await wire.sender.close()

    run(scenario())
    target.install()

    assert content(target) == content(source)
    assert target.applied_record == source.applied_record


def test_a_state_on_disk_travels_to_a_state_on_disk(tmp_path: Path) -> None:
    source = LmdbState(tmp_path / "source", map_bytes=MAP_BYTES)
    target = LmdbState(tmp_path / "target", map_bytes=MAP_BYTES)
    write(source)

    async def scenario() -> None:
        wire = Wire(source, target)
        wire.sender = SnapshotSender(source, MACHINE, in_thread, wire.clock)
        await wire.receiver.fetch(SENDER, wire.sender.take())
        await wire.sender.close()

    run(scenario())
    target.install()

    assert content(target) == content(source)
    source.close()
    target.close()


def test_the_descriptor_names_the_place_in_the_log_and_the_configuration() -> None:
    sender = SnapshotSender(filled(), MACHINE, inline, Clock())

    snapshot = sender.take()

    assert snapshot.meta == SnapshotMeta(7, 3, CONF_STATE)
    assert len(snapshot.data) < 32


def test_bug_b48_a_snapshot_names_the_members_as_of_its_own_index_whatever_changes_while_it_is_sent() -> None:
    source, target = filled(), MemoryState()
    later = encode_record(MembershipRecord(conf_state=ConfState(voters=(1, 2, 3))))

    async def scenario() -> None:
        wire = Wire(source, target)
        snapshot = wire.sender.take()

        def change(number: int, reply: ChunkReply) -> ChunkReply:
            source.flush({}, Applied(8 + number, 3, 5, later))
            source.refresh()
            return reply

        wire.changed = change
        await wire.receiver.fetch(SENDER, snapshot)
        assert wire.sender.take() == snapshot
        await wire.sender.close()

    run(scenario())
    target.install()

    assert target.applied_record == Applied(7, 3, 5, MEMBERSHIP)
    assert source.membership == later


def test_lost_questions_are_repeated() -> None:
    source, target = filled(), MemoryState()

    async def scenario() -> None:
        wire = Wire(source, target, reply_seconds_max=0.005)
        wire.lost = range(1, 1000, 3)
        await wire.receiver.fetch(SENDER, wire.sender.take())
        await wire.sender.close()

    run(scenario())
    target.install()

    assert content(target) == content(source)


def test_a_corrupt_chunk_is_asked_for_again() -> None:
    source, target = filled(), MemoryState()

    def corruption_one(number: int, reply: ChunkReply) -> ChunkReply:
        return ChunkReply(reply.snapshot_id, reply.progress, reply.chunk[:-1] + b"x") if number == 2 else reply

    async def scenario() -> list[ChunkRequest]:
        wire = Wire(source, target)
        wire.changed = corruption_one
        await wire.receiver.fetch(SENDER, wire.sender.take())
        await wire.sender.close()
        return wire.requests

    requests = run(scenario())
    target.install()

    assert requests[2] == requests[3]
    assert content(target) == content(source)


def test_a_transfer_goes_on_after_it_was_cut_off(tmp_path: Path) -> None:
    source = filled(count=100)
    target = LmdbState(tmp_path / "state", map_bytes=MAP_BYTES)

    async def scenario() -> tuple[int, int]:
        wire = Wire(source, target, reply_seconds_max=0.05)  # enough for a busy machine
        snapshot = wire.sender.take()
        wire.lost = range(5, 1000)
        with pytest.raises(TransferFailed, match="does not respond"):
            await wire.receiver.fetch(SENDER, snapshot)
        before = len(wire.requests)
        wire.lost = ()
        again = wire.sender.take()
        await wire.receiver.fetch(SENDER, again)
        await wire.sender.close()
        return before - ATTEMPTS_MAX, len(wire.requests) - before

    first, second = run(scenario())
    target.install()

    assert (first, first + second) == (5, 2 + 8)
    assert content(target) == content(source)
    target.close()


# -- the receiver --


def test_a_snapshot_that_the_sender_has_dropped_fails() -> None:
    async def scenario() -> None:
        wire = Wire(filled(), MemoryState())
        snapshot = wire.sender.take()
        await wire.sender.close()
        await wire.receiver.fetch(SENDER, snapshot)

    with pytest.raises(TransferFailed, match="no longer has this snapshot"):
        run(scenario())


def test_a_chunk_that_keeps_being_corrupt_fails() -> None:
    async def scenario() -> None:
        wire = Wire(filled(), MemoryState())
        wire.changed = lambda _, reply: ChunkReply(reply.snapshot_id, reply.progress, b"junk" * 10)
        await wire.receiver.fetch(SENDER, wire.sender.take())

    with pytest.raises(TransferFailed, match="keeps being corrupt"):
        run(scenario())


def test_chunks_of_another_snapshot_fail() -> None:
    other = SnapshotSender(filled(), MACHINE, inline, Clock())

    async def scenario() -> None:
        wire = Wire(filled(), MemoryState())
        other.take()
        assert other._offer is not None
        strange = other._offer.stream.chunk(b"")
        wire.changed = lambda _, reply: ChunkReply(reply.snapshot_id, reply.progress, strange)
        await wire.receiver.fetch(SENDER, wire.sender.take())

    with pytest.raises(TransferFailed, match="do not match"):
        run(scenario())


def test_a_snapshot_of_another_place_than_promised_fails() -> None:
    async def scenario() -> None:
        wire = Wire(filled(), MemoryState())
        snapshot = wire.sender.take()
        await wire.receiver.fetch(SENDER, Snapshot(SnapshotMeta(99, 3, CONF_STATE), snapshot.data))

    with pytest.raises(TransferFailed, match="another log position"):
        run(scenario())


def test_a_descriptor_of_junk_fails() -> None:
    async def scenario() -> None:
        wire = Wire(filled(), MemoryState())
        await wire.receiver.fetch(SENDER, Snapshot(SnapshotMeta(7, 3), b"\xc1"))

    with pytest.raises(TransferFailed):
        run(scenario())


def test_a_response_of_another_peer_is_dropped() -> None:
    async def scenario() -> None:
        wire = Wire(filled(), MemoryState(), reply_seconds_max=0.002)
        snapshot = wire.sender.take()
        wire.receiver._send = lambda peer, request: wire.ask(peer + 1, request)
        await wire.receiver.fetch(SENDER, snapshot)

    with pytest.raises(TransferFailed, match="does not respond"):
        run(scenario())


def test_a_full_disk_fails_the_transfer_and_closes_the_installer(monkeypatch: pytest.MonkeyPatch) -> None:
    target = MemoryState()
    closed: list[StateInstaller] = []

    def put(*_: object) -> None:
        raise Full("no space left on the device")

    async def scenario() -> None:
        wire = Wire(filled(), target)
        installer = target.open_installer()
        monkeypatch.setattr(installer, "put", put)
        monkeypatch.setattr(installer, "close", lambda: closed.append(installer))
        await wire.receiver.fetch(SENDER, wire.sender.take())

    with pytest.raises(TransferFailed, match="no space left"):
        run(scenario())

    assert closed == [target.open_installer()]


def test_a_cancelled_fetch_leaves_nothing_open(tmp_path: Path) -> None:
    target = LmdbState(tmp_path / "state", map_bytes=MAP_BYTES)

    async def scenario() -> None:
        wire = Wire(filled(), target)
        wire.lost = range(2, 1000)
        fetching = asyncio.create_task(wire.receiver.fetch(SENDER, wire.sender.take()))
        await wire.asked(3)
        fetching.cancel()
        await asyncio.wait([fetching])
        await wire.sender.close()

    run(scenario())

    target.open_installer().close()  # InUse, if the first were still open
    target.close()


def test_a_fetch_that_is_cancelled_while_it_opens_the_installer_closes_it(tmp_path: Path) -> None:
    target = LmdbState(tmp_path / "state", map_bytes=MAP_BYTES)

    async def scenario() -> None:
        started, go_on = asyncio.Event(), asyncio.Event()

        async def slow[T](function: Callable[[], T]) -> T:
            started.set()
            await go_on.wait()
            return function()

        sender = SnapshotSender(filled(), MACHINE, inline, Clock())
        receiver = SnapshotReceiver(target, lambda *_: True, slow)
        fetching = asyncio.create_task(receiver.fetch(SENDER, sender.take()))
        await started.wait()
        fetching.cancel()
        await asyncio.sleep(0)
        go_on.set()
        await asyncio.wait([fetching])
        assert fetching.cancelled()

    run(scenario())

    target.open_installer().close()
    target.close()


def test_closing_ends_a_fetch_that_waits() -> None:
    async def scenario() -> None:
        wire = Wire(filled(), MemoryState())
        wire.lost = range(1000)
        fetching = asyncio.create_task(wire.receiver.fetch(SENDER, wire.sender.take()))
        await wire.asked(1)
        wire.receiver.close()
        await fetching

    with pytest.raises(TransferFailed, match="is stopping"):
        run(scenario())


def test_the_descriptor_has_this_layout() -> None:
    assert snapshot_transfer._encode(Descriptor(b"0123")).hex() == "91c40430313233"


def test_nothing_is_offered_while_a_state_is_staged_that_it_would_lack() -> None:
    async def scenario() -> None:
        state = filled()
        staging = Staging({bytes(32): b"staged"}, clears_live=False, clears_staged=True)
        state.flush({}, Applied(8, 3, 5, MEMBERSHIP, staging_since=8, staged_count=1), staging)
        sender = SnapshotSender(state, MACHINE, inline, Clock())

        with pytest.raises(SnapshotTemporarilyUnavailable):
            sender.take()
        state.flush({}, Applied(9, 3, 5, MEMBERSHIP), Staging({}, clears_live=False, clears_staged=True))

        assert sender.take().meta.index == 9
        await sender.close()

    run(scenario())


# -- the comparison with a third member --


async def fetch_compared(*, seconds: float, is_confirmed: bool) -> None:
    source = filled()
    wire = Wire(source, MemoryState())
    machine: Any = SimpleNamespace(
        check_records=lambda *_: None, confirm_state=lambda _: asyncio.sleep(seconds, is_confirmed)
    )
    wire.sender = SnapshotSender(source, machine, inline, wire.clock)
    try:
        await wire.receiver.fetch(SENDER, wire.sender.take())
    finally:
        await wire.sender.close()


def test_a_snapshot_that_is_not_confirmed_has_no_end() -> None:
    with pytest.raises(TransferFailed, match="no longer has"):
        run(fetch_compared(seconds=0.05, is_confirmed=False))


def test_a_slow_comparison_only_delays_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_transfer, "CONFIRMATION_SECONDS_MAX", 0.01)

    run(fetch_compared(seconds=3600, is_confirmed=True))
