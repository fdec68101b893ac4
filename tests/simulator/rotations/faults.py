"""What meets a step of a rotation. Each fault gets the machine that takes the step, begins at once, and ends by itself."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from tests.simulator.clusters.cluster import Machine
from tests.simulator.rotations import commands
from tests.simulator.rotations.steps import PATIENCE_SECONDS
from tests.simulator.rotations.world import ROOT, SAFE, RotationWorld
from tests.simulator.stores import database

Fault = Callable[[RotationWorld, Machine], Awaitable[None]]


async def _pause(world: RotationWorld) -> None:
    """Wait briefly, for an election, or for about as long as a new authority waits for a member."""
    spans = {(0.05, 0.5): 3, (0.5, 3.0): 2, (PATIENCE_SECONDS - 1, PATIENCE_SECONDS + 4): 1}
    await asyncio.sleep(world.random.uniform(*world.draw(spans)))


def _standby(world: RotationWorld, leader: Machine) -> Machine:
    return world.random.choice([each for each in world.running if each is not leader] or [leader])


async def _crash(world: RotationWorld, machines: Sequence[Machine]) -> None:
    """End the processes. Their disks lose the unsynced part of the log, and the unflushed part of the state."""

    async def restart(machine: Machine) -> None:
        await _pause(world)
        machine.check_seconds = world.random.choice([0.0, 0.0, 0.3])
        machine.restart()

    crashed = [each for each in machines if each.is_up and not each.is_wiped]  # `--nodes` interrupts joins.
    for machine in crashed:
        machine.crash(loses_power=world.random.random() < 0.5)
    await asyncio.gather(*map(restart, crashed))


async def _isolate(world: RotationWorld, machine: Machine) -> None:
    """Cut a machine off from its peers, and perhaps from the store; sometimes in one direction only."""
    others = [each.name for each in world.all_machines if each is not machine]
    others += world.random.choice([[], [database.NAME]])
    outward, inward = [(machine.name, each) for each in others], [(each, machine.name) for each in others]
    ways = world.random.choice([outward, inward, outward + inward, outward + inward])
    world.note("cut", " ".join(map(">".join, ways)))
    for way in ways:
        world.network.cut(*way)
    await _pause(world)
    for way in ways:
        world.network.mend(*way)


async def _restore(world: RotationWorld, _leader: Machine) -> None:
    world.may_stage.set()  # A slow one would otherwise keep this one from its step.
    await commands.restore(world, world.random.choice(world.ledger.snapshots))


async def _stage(world: RotationWorld, _leader: Machine) -> None:
    world.may_stage.set()


async def _save_and_restore(world: RotationWorld, _leader: Machine) -> None:
    await commands.save(world)
    await _pause(world)
    await commands.restore(world, world.ledger.snapshots[-1])


async def _seal_namespace(world: RotationWorld, _leader: Machine) -> None:
    await world.write("sys/namespaces/safe/seal")


SLOW_RESTORE: Final = "slow restore"
"""It checks its file before the rotation, and replaces the state at the step."""
FAULTS: Final[dict[str, Fault]] = {
    "leader crashes": lambda world, leader: _crash(world, [leader]),
    "standby crashes": lambda world, leader: _crash(world, [_standby(world, leader)]),
    "all crash": lambda world, _: _crash(world, world.running),
    "leader cut off": _isolate,
    "standby cut off": lambda world, leader: _isolate(world, _standby(world, leader)),
    "restore": _restore,
    SLOW_RESTORE: _stage,
    "save, restore": _save_and_restore,
    "rotation": lambda world, _: commands.rotate(world),
    "rekey": lambda world, _: commands.rekey(world, ROOT),
    "ns rekey": lambda world, _: commands.rekey(world, SAFE),
    "ns seal": _seal_namespace,
}
