"""The world of `standbys.py` with two real workers on each node, which get most requests.

A worker's messages are late, now and then by more than a prepared write may be old. It freezes or dies while they are under
way, and it runs on while its main process is frozen or dead. Sockets and audit devices are left out. So are pauses within an
iteration of the event loop, which only `nodes/with_workers.py` can play. A seed of `--workers` plays both worlds.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from types import SimpleNamespace
from typing import Any, Final, cast

from msgspec import structs

from conclave.core.levels import Level
from conclave.core.local_node import Event
from conclave.core.request.outcomes import Done, Outcome
from conclave.sdk.engine import Request
from conclave.sdk.errors import Unavailable
from conclave.workers.ipc.channel import Channel
from conclave.workers.ipc.config_sync import rules_of
from conclave.workers.pool.feed import Feed
from conclave.workers.pool.host import Host
from conclave.workers.worker import local_state, serving
from conclave.workers.worker.mirror import Mirror
from tests.simulator.mutations import replaced
from tests.simulator.nodes import with_workers
from tests.simulator.nodes.loop import Process
from tests.simulator.nodes.sharing import Directory, GuestState
from tests.simulator.play import Outcome as Played
from tests.simulator.prepared import standbys
from tests.simulator.prepared.standbys import PLAY_SECONDS, StandbyServer, StandbyWorld
from tests.workers.harness import local_state_of

WORKERS: Final = 2
MAIN_SHARE: Final = 0.15
"""Of the moments at which requests arrive. All requests of one moment go to one process, so that they are a burst."""
RING_BYTES: Final = (60_000, 1 << 20)
"""A burst can overtake a worker in the smaller ring."""
LATE_CHANCE: Final = 0.03
FREEZE_CHANCE: Final = 0.005
DEATH_CHANCE: Final = 0.01
"""Each for one frame."""
LATE_SECONDS_MAX: Final = 0.5

_machine: ContextVar[WorkerServer] = ContextVar("machine")
_TIME: Final = SimpleNamespace(
    monotonic=lambda: asyncio.get_running_loop().time(),
    time_ns=lambda: int(_machine.get().runtime.utc_now().timestamp() * 1e9),
)
"""Takes the place of the module `time` in a worker."""


class Wire:
    """One direction of a worker's channel. Frames arrive in order, also after the death of their sender."""

    def __init__(self, worker: Worker, process: Process, receiver: Channel) -> None:
        self._worker = worker
        self._process = process
        self._receiver = receiver
        self._frames = b""

    def is_closing(self) -> bool:
        """See `asyncio.Transport`."""
        return self._receiver.closed.is_set()

    def write(self, frame: bytes) -> None:
        """See `asyncio.Transport`."""
        world = self._worker.world
        if not self._frames:
            is_late = world.happens(LATE_CHANCE, "late frame")
            world.loop.in_world(world.random.uniform(0.0, LATE_SECONDS_MAX if is_late else 0.002), self._deliver)
        self._frames += frame
        world.loop.in_world(0, self._worker.disturb)

    def _deliver(self) -> None:
        frames, self._frames = self._frames, b""
        self._process.post(self._receiver.data_received, frames)

    def close(self) -> None:
        """Let the receiver get the last frames, and then the end."""
        self._deliver()
        self._process.post(self._receiver.connection_lost, None)


class Worker:
    """One life of a worker, with its host in the main process."""

    def __init__(self, server: WorkerServer) -> None:
        self.world, self._server, self._main = server.world, server, server.process
        self._process = Process(self.world.loop)
        self._process.context.run(_machine.set, server)
        server.lives.append(self._process)
        self._open: dict[str, Done] = {}
        ours, theirs = Channel(), Channel()
        self._to_main, self.from_main = Wire(self, self._main, theirs), Wire(self, self._process, ours)
        ours.connection_made(cast("Any", self._to_main))
        theirs.connection_made(cast("Any", self.from_main))
        Host(server.vault, server.feed, theirs, cast("Any", None))
        directory = Directory(server.disk.state)
        directory.flushed = server.disk.state  # Each flush, as soon as the main process sees it.
        mirror, rules = Mirror(server.memory, lambda: GuestState(directory)), server.rules
        local = local_state_of(server.vault, mirror, partial(_boot_ns, self._main), lambda: rules[-1], slots=None)
        self._serving = serving.Serving(local, ours)
        self.world.watch_pacer(self._serving.pacer, lambda: "worker")
        self._process.start(local.keep_up(), name="worker")

    def take(self, request: Request, done: Done) -> None:
        """Take in a client's request."""

        def respond(outcome: Outcome) -> None:
            self._open.pop(request.id)(outcome)  # A second response fails the seed.

        self._open[request.id] = done
        self._process.post(self._serving.handle, request, respond)

    def disturb(self) -> None:
        """Now and then freeze it for a moment, or replace it."""
        world, workers = self.world, self._server.workers
        if self not in workers or self._process.is_frozen:
            return
        if world.happens(FREEZE_CHANCE, "frozen worker"):
            self._process.freeze()
            world.loop.in_world(world.random.uniform(0.0, LATE_SECONDS_MAX), self._process.thaw)
        elif world.happens(DEATH_CHANCE, "lost worker"):
            self.kill()
            workers[workers.index(self)] = Worker(self._server)

    def kill(self) -> None:
        """End the process, and the connections of its clients."""
        self._process.kill()
        self._to_main.close()
        while self._open:
            self._open.popitem()[1](Unavailable("connection reset"))


def _boot_ns(process: Process) -> int:
    return int(process.boot_seconds() * 1e9)


class WorkerServer(StandbyServer):
    """One machine whose vault has workers, connected as `server/assembly.py` and `Pool` do it.

    Attributes:
        rules: each configuration of its present process.
    """

    def _assemble(self) -> None:
        super()._assemble()
        vault, store, boot_ns = self.vault, self.store, partial(_boot_ns, self.process)
        self.memory = bytearray(self._random.choice(RING_BYTES))
        self.feed = Feed(
            self.memory, store.overlay, lambda: (store.now_ns() - boot_ns(), store.ahead_ns, store.clock_gate.origin_ns)
        )
        self.rules: list[Any] = []
        self.node.on_read_lease = self.feed.show_read_lease
        store.follow_entries(self._applied, self.feed.reloaded)
        vault.subscribe(vault.scope(Level.CREATED), Event.RULES_CHANGED, self._sync_config)
        vault.subscribe(vault.scope(Level.CREATED), Event.CLOCK_STEERED, self.feed.publish)
        self._sync_config()
        self.workers = [Worker(self) for _ in range(WORKERS)]
        self._chosen: tuple[float, int | None] = (-1.0, None)

    def _applied(self, index: int, data: bytes) -> None:
        self.feed.applied(index, data)
        if not data:
            self._sync_config()

    def _sync_config(self) -> None:
        if [rules := rules_of(self.vault)] != self.rules[-1:]:
            self.rules.append(rules)
            self.feed.generation += 1
            self.feed.publish()

    def take(self, request: Request, done: Done) -> None:
        """Take in a client's request, mostly at a worker."""
        if self._chosen[0] != (now := self._loop.world_time()):
            self._chosen = now, None if self._random.random() < MAIN_SHARE else self._random.randrange(WORKERS)
        if (number := self._chosen[1]) is None:
            super().take(request, done)
        else:
            self.workers[number].take(request, done)

    def crash(self, *, loses_power: bool) -> None:
        """End the main process; its workers finish their requests."""
        super().crash(loses_power=loses_power)
        while self.workers:
            worker = self.workers.pop()
            worker.from_main.close()
            self._loop.in_world(LATE_SECONDS_MAX, worker.kill)


class WorkerWorld(StandbyWorld):
    """Most bursts go to the leader, because only its workers have their writes committed without an RPC."""

    machines = WorkerServer
    option = "--workers "
    leader_share = 0.6


def play_writes(seed: int, *, play_seconds: float = PLAY_SECONDS, trace: Callable[[str], None] | None = None) -> Played:
    """Play one seed of this world."""
    with replaced(serving, "time", _TIME), replaced(local_state, "time", _TIME):
        return standbys.play(seed, play_seconds=play_seconds, trace=trace, kind=WorkerWorld)


def play(seed: int, *, trace: Callable[[str], None] | None = None) -> Played:
    """Play one seed in both worlds with workers: first the reads, then the writes."""
    reads = with_workers.play(seed, trace=trace)
    if reads.failure:
        return reads
    writes = play_writes(seed, trace=trace)
    return structs.replace(
        writes,
        hash=reads.hash ^ writes.hash,
        simulated_ms=reads.simulated_ms + writes.simulated_ms,
        writes=reads.writes + writes.writes,
        reads=reads.reads + writes.reads,
        leaders=reads.leaders + writes.leaders,
        happened=dict(Counter(reads.happened) + Counter(writes.happened)),
    )
