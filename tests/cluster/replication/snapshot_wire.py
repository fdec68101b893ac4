"""A sender and a receiver of snapshots, and states to send."""

import asyncio
from collections.abc import Callable, Container, Coroutine

from conclave.cluster.membership.records import Member, MembershipRecord, encode_record
from conclave.cluster.raft import ConfState
from conclave.cluster.replication.snapshot_transfer import SnapshotReceiver, SnapshotSender
from conclave.cluster.transport.frames import ChunkReply, ChunkRequest
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.store import Applied, StateStore
from tests.cluster.cluster_of_nodes import FakeMachine
from tests.support.loops import run_on_loop

MAP_BYTES = 1 << 28
CONF_STATE = ConfState(voters=(1, 2))
MEMBERSHIP = encode_record(MembershipRecord(conf_state=CONF_STATE, members=(Member(1, "a", "x:1", "", bytes(16)),)))
MACHINE = FakeMachine(MemoryState())
SENDER = 1
TAKER, OTHER = 2, 3


def filled(*, count: int = 40, index: int = 7) -> MemoryState:
    state = MemoryState()
    write(state, count=count, index=index)
    return state


def write(state: StateStore, *, count: int = 40, index: int = 7) -> None:
    records = {number.to_bytes(32, "big"): bytes([number % 256]) * 20_000 for number in range(count)}
    state.flush(records, Applied(index, 3, 5, MEMBERSHIP))
    state.refresh()


def content(state: StateStore) -> dict[bytes, bytes]:
    reader = state.open_reader()
    pairs = dict(reader.pairs())
    reader.close()
    return pairs


async def inline[T](function: Callable[[], T]) -> T:
    return function()


async def in_thread[T](function: Callable[[], T]) -> T:
    return await asyncio.to_thread(function)


class Clock:
    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


class Wire:
    """Sender and receiver, and what happens to the frames between them."""

    def __init__(self, source: StateStore, target: StateStore, *, reply_seconds_max: float = 5.0) -> None:
        self.clock = Clock()
        self.sender = SnapshotSender(source, MACHINE, inline, self.clock)
        self.receiver = SnapshotReceiver(target, self.ask, in_thread, reply_seconds_max=reply_seconds_max)
        self.requests: list[ChunkRequest] = []
        self.lost: Container[int] = ()  # numbers of questions
        self.changed: Callable[[int, ChunkReply], ChunkReply] = lambda _, reply: reply
        self.arrival = asyncio.Event()

    def ask(self, peer: int, request: ChunkRequest) -> bool:
        number = len(self.requests)
        self.requests.append(request)
        self.arrival.set()
        if number not in self.lost:
            self.sender.requested(TAKER, request, lambda reply: self.respond(peer, number, reply))
        return True

    def respond(self, peer: int, number: int, reply: ChunkReply) -> None:
        asyncio.get_running_loop().call_soon(self.receiver.reply_received, peer, self.changed(number, reply))

    async def asked(self, count: int) -> None:
        while len(self.requests) < count:
            self.arrival.clear()
            await self.arrival.wait()


def run[T](test: Coroutine[None, None, T]) -> T:
    return run_on_loop(test)
