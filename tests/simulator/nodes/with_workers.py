"""Whole nodes with lagging workers: the reads of `python -m tests.simulator --workers`; `prepared/` has the writes.

Workers keep running while their main process is frozen, and it may freeze in the middle of an iteration. That cannot be
suspended here. Instead, its remaining frames, responses and writes to shared memory are held back until the process
continues.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec import structs

from conclave.cluster.membership.records import Identity
from conclave.cluster.raft import MessageKind
from conclave.cluster.replica import StateMachine
from conclave.cluster.transport.frames import Frame, Messages
from conclave.cluster.transport.tls import Transport
from tests.simulator.linearizability import Kind
from tests.simulator.nodes import play as nodes
from tests.simulator.nodes.faults import Faults
from tests.simulator.nodes.loop import Process, current_process
from tests.simulator.nodes.machine import Reply, Request
from tests.simulator.nodes.server import Door, Server
from tests.simulator.nodes.sharing import FedRegister
from tests.simulator.nodes.worker import Read, Worker
from tests.simulator.nodes.world import World
from tests.simulator.play import Outcome

PLAY_SECONDS: Final = 6.0
WORKERS: Final = 2
WORKER_SHARE: Final = 0.8
"""Of the reads; the main process answers the others."""
LIFE_SECONDS: Final = 8.0
"""The average time until a worker is killed and replaced."""
STALL_CHANCES: Final = {"memory": 0.0004, "frame": 0.0004, "answer": 0.005, "release": 0.5, "snapshot": 0.4}
"""Of a freeze directly after an effect of each kind."""
RELEASES: Final = (MessageKind.TIMEOUT_NOW, MessageKind.RESIGNED)
"""These messages allow an election before the lease has expired."""


class WorkerServer(Server):
    """A machine whose node has workers."""

    machine: FedRegister

    def _new_machine(self) -> StateMachine:
        self.machine = FedRegister(self.name, self.disk.state, self._checkers, self._random, self._emit)
        return self.machine

    def _build(self) -> None:
        super()._build()
        self.node.on_read_lease = self.machine.feed.show_read_lease
        self._workers: dict[int, Worker] = {}
        self._children = Process(self._loop)
        self.lives.append(self._children)
        for number in range(WORKERS):
            self._children.start(self._keep_worker(number), name="worker")

    async def _keep_worker(self, number: int) -> None:
        while True:
            self._workers[number] = Worker(self, self.machine, self._checkers, self._random, self._network.note)
            try:
                async with asyncio.timeout(
                    None if self.faults.is_quiet else self._random.expovariate(1 / LIFE_SECONDS)
                ):
                    await self._workers[number].run()
            except TimeoutError:
                self._network.note("new worker", self.name)

    def crash(self, *, loses_power: bool) -> None:
        super().crash(loses_power=loses_power)
        self._children.kill()

    def door(self) -> Door:
        to_main, worker = super().door(), self._workers.get(self._random.randrange(WORKERS))
        if worker is None or self.is_sealed or self._random.random() > WORKER_SHARE:
            return to_main

        def to_worker(request: Request, answered: Callable[[Reply], None]) -> None:
            if request.kind in (Kind.READ, Kind.LIST):
                worker.reads.put_nowait(Read(request, answered, self._checkers.revealed_index))
            else:
                to_main(request, answered)

        return to_worker

    # -- freezing in the middle of a turn --

    def _connect(self, identity: Identity) -> Transport:
        super()._connect(identity)
        assert self._transport is not None
        self._transport.emit = self._emit_frame
        return self._transport

    def _emit_frame(self, frame: Frame, send: Callable[[], bool]) -> bool:
        is_release = isinstance(frame, Messages) and any(message.kind in RELEASES for message in frame.messages)
        results: list[bool] = []
        self._emit("release" if is_release else "frame", lambda: results.append(send()))
        return all(results)

    def _emit(self, kind: str, effect: Callable[[], None]) -> None:
        process = self.process
        if process.is_frozen:
            process.held.append(effect)
            return
        effect()
        is_disturbed = not self.disk.faults.is_quiet  # neither founding nor healing
        if is_disturbed and current_process() is process and self._random.random() < STALL_CHANCES[kind]:
            self._network.note("stall", f"{self.name} after {kind}")
            process.freeze()
            self._loop.in_world(self._random.uniform(0.01, self._random.choice([0.1, 0.1, 0.8])), process.thaw)


class WorkerWorld(World):
    """Rarer faults, so that leases hold and rings fill up; but more changes of the leader, and more snapshots."""

    machines = WorkerServer
    option = "--workers "

    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, trace)
        if not self.faults.is_quiet:
            self.faults = structs.replace(
                self.faults,
                latency_seconds_max=self.random.choice([0.001, 0.003, 0.01]),
                sync_seconds_max=self.random.choice([0.002, 0.005]),
                heavy_delay=self.faults.heavy_delay / 10,
                slow_sync=self.faults.slow_sync / 10,
                trailing_entries=self.random.choice([2, 10]),
                disturb_seconds=self.random.choice([0.5, 1.0]),
                transfer=0.8,
                depose=0.5,
            )

    async def found(self, count: int, faults: Faults) -> None:
        """Sometimes start with a single voter, whose lease needs no heartbeats; others join during the faults."""
        if faults.is_quiet or self.random.random() > 0.15:
            await super().found(count, faults)
        else:
            await super().found(1, faults)
            await self.server(faults).boot()
            self.faults = structs.replace(faults, add=3.0, vote=0.0)


def play(seed: int, *, trace: Callable[[str], None] | None = None) -> Outcome:
    """Play one seed."""
    return nodes.play(seed, play_seconds=PLAY_SECONDS, trace=trace, kind=WorkerWorld)
