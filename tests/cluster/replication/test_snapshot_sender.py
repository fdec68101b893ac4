"""When a sender opens, shares and closes a snapshot."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from conclave.cluster.raft import SnapshotTemporarilyUnavailable
from conclave.cluster.replication import snapshot_transfer
from conclave.cluster.replication.snapshot_transfer import (
    IDLE_SECONDS_MAX,
    REPEAT_SECONDS_MAX,
    REQUESTS_MAX,
    SILENCE_SECONDS_MAX,
    SnapshotSender,
)
from conclave.cluster.transport.frames import ChunkReply, ChunkRequest
from conclave.storage.snapshot.stream import Progress, advance
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.store import LmdbState
from tests.cluster.replication.snapshot_wire import (
    MACHINE,
    MAP_BYTES,
    OTHER,
    SENDER,
    TAKER,
    Clock,
    Wire,
    filled,
    inline,
    run,
    write,
)


def test_a_snapshot_is_shared_while_it_is_on_its_way() -> None:
    source = filled()
    sender = SnapshotSender(source, MACHINE, inline, Clock())
    first = sender.take()

    write(source, index=9)

    assert sender.take() == first


def test_a_snapshot_that_the_log_does_not_reach_any_more_is_replaced() -> None:
    source = filled()
    sender = SnapshotSender(source, MACHINE, inline, Clock())
    sender.take()

    write(source, index=9)

    assert sender.take(index_min=8).meta.index == 9


def test_a_state_older_than_the_log_is_no_snapshot() -> None:
    sender = SnapshotSender(filled(), MACHINE, inline, Clock())

    with pytest.raises(SnapshotTemporarilyUnavailable):
        sender.take(index_min=8)


def test_an_empty_state_is_no_snapshot() -> None:
    sender = SnapshotSender(MemoryState(), MACHINE, inline, Clock())

    with pytest.raises(SnapshotTemporarilyUnavailable):
        sender.take()


def test_a_snapshot_pins_the_log_until_it_is_dropped() -> None:
    async def scenario() -> tuple[int | None, ...]:
        wire = Wire(filled(), MemoryState())
        before = wire.sender.pinned_index
        snapshot = wire.sender.take()
        during = wire.sender.pinned_index
        await wire.receiver.fetch(SENDER, snapshot)
        being_installed = wire.sender.pinned_index
        wire.clock.now += REPEAT_SECONDS_MAX + 1
        wire.sender.expire(has_receiver=False)
        return before, during, being_installed, wire.sender.pinned_index

    assert run(scenario()) == (None, 7, 7, None)


def test_another_taker_shares_a_snapshot_that_one_is_installing() -> None:
    source = filled()

    async def scenario() -> tuple[bool, list[int | None]]:
        wire = Wire(source, MemoryState())
        first = wire.sender.take()
        await wire.receiver.fetch(SENDER, first)
        write(source, index=9)
        is_shared = wire.sender.take() == first and wire.sender.is_at_end(TAKER)
        pinned = [wire.sender.pinned_index]
        wire.sender.requested(OTHER, wire.requests[0], lambda _: None)
        await asyncio.gather(*wire.sender._tasks)
        wire.clock.now += REPEAT_SECONDS_MAX + 1
        wire.sender.expire(has_receiver=False)
        pinned.append(wire.sender.pinned_index)
        wire.clock.now += IDLE_SECONDS_MAX
        wire.sender.expire(has_receiver=True)
        return is_shared, [*pinned, wire.sender.pinned_index]

    assert run(scenario()) == (True, [7, 7, None])


def test_after_a_snapshot_that_was_taken_comes_a_new_one() -> None:
    source = filled()

    async def scenario() -> int:
        wire = Wire(source, MemoryState())
        await wire.receiver.fetch(SENDER, wire.sender.take())
        write(source, index=9)
        wire.clock.now += REPEAT_SECONDS_MAX + 1
        wire.sender.expire(has_receiver=False)
        index = wire.sender.take().meta.index
        await wire.sender.close()
        return index

    assert run(scenario()) == 9


def test_an_end_that_is_asked_for_again_and_again_does_not_keep_a_snapshot() -> None:
    async def scenario() -> int | None:
        wire = Wire(filled(), MemoryState())
        await wire.receiver.fetch(SENDER, wire.sender.take())
        for _ in range(2):
            wire.clock.now += IDLE_SECONDS_MAX / 2 + 1
            wire.sender.requested(TAKER, wire.requests[-1], lambda _: None)
            await asyncio.gather(*wire.sender._tasks)
            wire.sender.expire(has_receiver=True)
        return wire.sender.pinned_index

    assert run(scenario()) is None


def test_a_snapshot_that_nobody_asks_for_is_dropped() -> None:
    clock = Clock()
    sender = SnapshotSender(filled(), MACHINE, inline, clock)
    sender.take()

    clock.now += IDLE_SECONDS_MAX
    sender.expire(has_receiver=True)
    kept = sender.pinned_index
    clock.now += 1
    sender.expire(has_receiver=True)

    assert (kept, sender.pinned_index) == (7, None)


def test_a_snapshot_that_nobody_gets_further_in_is_dropped() -> None:
    async def scenario() -> tuple[list[int | None], int | None]:
        source = filled()
        clock = Clock()
        sender = SnapshotSender(source, MACHINE, inline, clock)

        async def ask(peer: int, progress: bytes) -> bytes:
            replies: list[ChunkReply] = []
            snapshot_id = snapshot_transfer._decode_descriptor(sender.take().data).snapshot_id
            sender.requested(peer, ChunkRequest(snapshot_id, progress), replies.append)
            await asyncio.gather(*sender._tasks)
            return replies[0].chunk

        progress, _ = advance(Progress(), await ask(TAKER, b""))
        beyond = msgspec.msgpack.encode(progress.position)
        pinned = []
        for peer, place in ((TAKER, beyond), (OTHER, b""), (OTHER, beyond)):  # each of them is further than it was
            clock.now += IDLE_SECONDS_MAX
            assert await ask(peer, place)
            sender.expire(has_receiver=True)
            pinned.append(sender.pinned_index)
        for _ in range(2):
            clock.now += IDLE_SECONDS_MAX / 2 + 1
            assert await ask(TAKER, beyond)
        sender.expire(has_receiver=True)
        return pinned, sender.pinned_index

    assert run(scenario()) == ([7, 7, 7], None)


def test_who_has_asked_for_the_end_is_known() -> None:
    async def scenario() -> list[bool]:
        wire = Wire(filled(), MemoryState())
        snapshot = wire.sender.take()
        known = [wire.sender.is_at_end(TAKER)]
        await wire.receiver.fetch(SENDER, snapshot)
        known += [wire.sender.is_at_end(TAKER), wire.sender.is_at_end(OTHER)]
        await wire.sender.close()
        return [*known, wire.sender.is_at_end(TAKER)]

    assert run(scenario()) == [False, True, False, False]


def test_a_taker_is_silent_soon_and_later_while_it_installs() -> None:
    async def scenario() -> list[bool]:
        wire = Wire(filled(), MemoryState())
        snapshot, since = wire.sender.take(), wire.clock.now
        wire.clock.now += SILENCE_SECONDS_MAX
        seen = [wire.sender.is_silent(TAKER, since)]
        wire.clock.now += 1
        seen.append(wire.sender.is_silent(TAKER, since))
        await wire.receiver.fetch(SENDER, snapshot)
        wire.clock.now += IDLE_SECONDS_MAX
        seen.append(wire.sender.is_silent(TAKER, since))
        wire.clock.now += 1
        return [*seen, wire.sender.is_silent(TAKER, since)]

    assert run(scenario()) == [False, True, False, True]


def test_a_finished_snapshot_is_dropped_soon(tmp_path: Path) -> None:
    source = LmdbState(tmp_path / "source", map_bytes=MAP_BYTES)
    write(source)

    async def scenario() -> None:
        wire = Wire(source, MemoryState())
        await wire.receiver.fetch(SENDER, wire.sender.take())
        wire.clock.now += IDLE_SECONDS_MAX + 1
        wire.sender.expire(has_receiver=True)

    run(scenario())

    assert source._reader_count == 0
    source.close()


def test_a_finished_snapshot_that_everybody_has_is_dropped_when_no_question_can_come_again(tmp_path: Path) -> None:
    source = LmdbState(tmp_path / "source", map_bytes=MAP_BYTES)
    write(source)

    async def scenario() -> list[int]:
        wire = Wire(source, MemoryState())
        snapshot = wire.sender.take()
        counts = []
        for is_fetched, seconds, has_receiver in (
            (False, REPEAT_SECONDS_MAX + 1, False),  # under way
            (True, REPEAT_SECONDS_MAX - 1, False),  # its end may have got lost
            (False, 2, True),  # somebody installs it
            (False, 0, False),
        ):
            if is_fetched:
                await wire.receiver.fetch(SENDER, snapshot)
            wire.clock.now += seconds
            wire.sender.expire(has_receiver=has_receiver)
            counts.append(source._reader_count)
        return counts

    assert run(scenario()) == [1, 1, 1, 0]
    source.close()


def test_a_question_that_waits_keeps_its_snapshot() -> None:
    async def scenario() -> bytes:
        replies: list[ChunkReply] = []
        wire = Wire(filled(), MemoryState())
        snapshot = wire.sender.take()
        await wire.receiver.fetch(SENDER, snapshot)
        last = wire.requests[-1]
        wire.sender.requested(TAKER, last, replies.append)
        wire.clock.now += IDLE_SECONDS_MAX
        wire.sender.expire(has_receiver=False)
        await asyncio.gather(*wire.sender._tasks)
        await wire.sender.close()
        return replies[0].chunk

    assert run(scenario())


def test_an_unknown_snapshot_is_not_to_be_had() -> None:
    replies: list[ChunkReply] = []
    sender = SnapshotSender(filled(), MACHINE, inline, Clock())
    sender.take()

    sender.requested(TAKER, ChunkRequest(b"another", b""), replies.append)

    assert replies == [ChunkReply(b"another", b"", b"")]


def test_a_progress_from_elsewhere_is_not_to_be_had() -> None:
    async def scenario() -> list[ChunkReply]:
        replies: list[ChunkReply] = []
        sender = SnapshotSender(filled(), MACHINE, inline, Clock())
        snapshot_id = snapshot_transfer._decode_descriptor(sender.take().data).snapshot_id
        sender.requested(TAKER, ChunkRequest(snapshot_id, b"\xc1"), replies.append)
        await sender.close()
        return replies

    assert [reply.chunk for reply in run(scenario())] == [b""]


def test_too_many_questions_at_once_are_dropped() -> None:
    async def scenario() -> int:
        replies: list[ChunkReply] = []
        sender = SnapshotSender(filled(), MACHINE, inline, Clock())
        snapshot_id = snapshot_transfer._decode_descriptor(sender.take().data).snapshot_id
        for _ in range(REQUESTS_MAX + 5):
            sender.requested(TAKER, ChunkRequest(snapshot_id, b""), replies.append)
        await asyncio.gather(*sender._tasks)
        await sender.close()
        return len(replies)

    assert run(scenario()) == REQUESTS_MAX


def test_a_closed_sender_has_closed_its_reader_only_after_the_thread_was_done(tmp_path: Path) -> None:
    source = LmdbState(tmp_path / "source", map_bytes=MAP_BYTES)
    write(source)

    async def scenario() -> tuple[int, list[bytes]]:
        started, go_on = asyncio.Event(), asyncio.Event()

        async def slow[T](function: Callable[[], T]) -> T:
            started.set()
            await go_on.wait()
            return function()

        replies: list[ChunkReply] = []
        sender = SnapshotSender(source, MACHINE, slow, Clock())
        snapshot_id = snapshot_transfer._decode_descriptor(sender.take().data).snapshot_id
        sender.requested(TAKER, ChunkRequest(snapshot_id, b""), replies.append)
        await started.wait()
        closing = asyncio.create_task(sender.close())
        await asyncio.sleep(0)
        readers_meanwhile = source._reader_count
        go_on.set()
        await closing
        return readers_meanwhile, [reply.chunk[:1] for reply in replies]

    readers_meanwhile, kinds = run(scenario())

    assert (readers_meanwhile, source._reader_count, kinds) == (1, 0, [b"\x01"])
    source.close()
