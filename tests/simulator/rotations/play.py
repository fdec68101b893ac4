"""Plays one seed: a rotation with clients and faults; the return of an absent member; perhaps a restore and a restart."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import product
from typing import Final

from msgspec import Struct

from conclave.sdk.errors import RequestError
from tests.simulator.clusters.checkers import ErrorWatch
from tests.simulator.clusters.cluster import Machine
from tests.simulator.nodes.loop import Stuck
from tests.simulator.nodes.world import Broken
from tests.simulator.play import SYMPTOMS, Outcome
from tests.simulator.rotations import checkers, clients, commands
from tests.simulator.rotations.faults import FAULTS, SLOW_RESTORE
from tests.simulator.rotations.steps import REPEATED, STEPS, observed
from tests.simulator.rotations.world import LOOK_SECONDS, ROOT, RotationWorld
from tests.system.snapshot_files import PATH

PAIRS: Final = list(product(STEPS, FAULTS))
FURTHER_FAULTS: Final = (1, 5)
"""Consecutive seeds go through all pairs. Each adds between so many random ones."""
HEAL_SECONDS_MAX: Final = 120.0
REQUEST_PAUSE_SECONDS: Final = 0.6
DELAYS_SECONDS_MAX: Final = (0.0, 0.005, 0.02, 0.1)
"""From a step to its fault: before its messages leave, or until they are synced, committed, or applied everywhere."""
COUNTED: Final = ("on a store", "automatic seal", "member down", "rotated", "rekeyed", "restored", "joined again")

_UNREADABLE: tuple[type[BaseException], ...] = (RequestError, *SYMPTOMS)


class Aim(Struct):
    """A fault that waits until a step has been taken `count` times."""

    step: str
    fault: str
    count: int


def play(seed: int, *, trace: Callable[[str], None] | None = None) -> Outcome:
    """Play one seed."""
    world, failure = RotationWorld(seed, trace), ""
    world.watch = ErrorWatch(world, checkers.is_explained)
    with observed(world):
        try:
            world.run(_story(world, seed))
        except (Broken, Stuck) as error:
            failure = str(error)
        except _UNREADABLE as error:  # A checker cannot read a node's state.
            failure = world.checkers.failure or repr(error)
    counts = world.checkers.writes, world.checkers.reads, max(each.node.term for each in world.servers)
    return Outcome(seed, failure, world.hash, 1000 * world.now, *counts, dict(world.happened), world.option)


def coverage(outcomes: Sequence[Outcome]) -> str:
    """Return a table of how often each fault has met each step."""
    happened = sum((Counter(outcome.happened) for outcome in outcomes), Counter[str]())
    rows = [" " * 16 + "  ".join(STEPS)]
    for fault in FAULTS:
        counts = (str(happened[f"{fault} at {step}"]).rjust(len(step)) for step in STEPS)
        rows.append(fault.ljust(16) + "  ".join(counts))
    return "\n".join([*rows, ", ".join(f"{kind}: {happened[kind]}" for kind in COUNTED)])


async def _story(world: RotationWorld, seed: int) -> None:
    random, cluster = world.random, world.cluster
    batch_token = await commands.set_up(world)
    world.note("on a store" if cluster.database else "on Raft", str(world.faults))
    world.note("automatic seal" if cluster.has_automatic_seal else "key shares", "")
    world.network.faults = world.faults
    for machine in cluster.machines:
        machine.disk.faults = world.faults
    if absent := random.choice(cluster.machines) if random.random() < 0.25 else None:
        # A member that has not applied the last promotion counts two voters, and needs both.
        while not (cluster.database or all(peer.is_voter for it in cluster.machines for peer in it.node.peers())):
            await world.wait(LOOK_SECONDS)
        world.note("member down", absent.name)
        absent.crash(loses_power=True)
    if random.random() < 0.3:
        await commands.rekey(world, ROOT)
    await _Rotation(world, [PAIRS[seed % len(PAIRS)], *random.sample(PAIRS, random.randint(*FURTHER_FAULTS))]).run(
        batch_token
    )
    if absent:
        absent.restart()
    await _eventually(world, partial(checkers.unfinished, world, cluster.machines))
    if random.random() < 0.3:
        await _eventually(world, partial(checkers.unserved, world, await world.await_active()))
        await commands.restore(world, random.choice(world.ledger.snapshots))
    for machine in cluster.machines if random.random() < 0.4 else ():
        machine.crash(loses_power=True)
        machine.restart()
    await _must_hold(world)


class _Rotation:
    """A rotation with its faults and clients."""

    def __init__(self, world: RotationWorld, pairs: Sequence[tuple[str, str]]) -> None:
        self._world = world
        self._machines = world.running
        self._aims = [Aim(step, fault, world.random.randint(1, REPEATED.get(step, 1))) for step, fault in pairs]
        self._tasks: list[asyncio.Future[None]] = []
        self._due_count = 0  # of faults that have not ended

    async def run(self, batch_token: str) -> None:
        """Start it, and wait until it has ended by itself."""
        world = self._world
        if any(aim.fault == SLOW_RESTORE for aim in self._aims):
            world.may_stage.clear()
            await world.await_active()
            self._start(partial(commands.restore, world, world.ledger.snapshots[0]))
            await world.wait(LOOK_SECONDS)
        world.on_step, load = self._on_step, asyncio.ensure_future(self._load())
        await commands.rotate(world, [batch_token])
        await _eventually(world, self._unfinished)
        if world.active:
            world.report(checkers.old_keys_are_useless(world, world.active))
        world.on_step = lambda *_: None
        world.may_stage.set()
        load.cancel()
        await world.wait(LOOK_SECONDS)
        await asyncio.gather(*self._tasks)

    async def _unfinished(self) -> str:
        return "a fault does not end" if self._due_count else await checkers.unfinished(self._world, self._machines)

    async def _load(self) -> None:
        while True:
            self._start(partial(clients.send_any, self._world))
            await asyncio.sleep(self._world.random.expovariate(1 / REQUEST_PAUSE_SECONDS))

    def _start(self, work: Callable[[], Awaitable[None]], delay_seconds: float = 0.0) -> None:
        """Start a task outside of the calling process."""
        self._world.loop.in_world(delay_seconds, lambda: self._tasks.append(asyncio.ensure_future(work())))

    def _on_step(self, step: str, leader: Machine) -> None:
        random = self._world.random
        self._start(partial(clients.send_any, self._world))
        for aim in [aim for aim in self._aims if aim.step == step]:
            aim.count -= 1
            if aim.count == 0:
                self._due_count += 1
                self._start(partial(self._inject, aim, leader), random.uniform(0, random.choice(DELAYS_SECONDS_MAX)))

    async def _inject(self, aim: Aim, leader: Machine) -> None:
        if aim.fault != SLOW_RESTORE or (self._world.locks[PATH].locked() and not self._world.may_stage.is_set()):
            self._world.note(f"{aim.fault} at {aim.step}", leader.name)
        try:
            await FAULTS[aim.fault](self._world, leader)
        finally:
            self._due_count -= 1


async def _must_hold(world: RotationWorld) -> None:
    for machine in world.all_machines:
        await _eventually(world, partial(checkers.unserved, world, machine))
    await _eventually(world, partial(checkers.unfinished, world, world.all_machines))
    for machine in world.all_machines:
        world.report(checkers.old_keys_are_useless(world, machine))
    world.check()


async def _eventually(world: RotationWorld, attempt: Callable[[], Awaitable[str]]) -> None:
    deadline = world.now + HEAL_SECONDS_MAX
    while fault := await attempt():
        if world.now > deadline:
            raise Broken(f"after {HEAL_SECONDS_MAX:.0f} s, {fault}")
        await world.wait(LOOK_SECONDS)
