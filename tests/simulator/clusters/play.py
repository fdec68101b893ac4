"""Plays one seed: set-up; then clients, disturbances and commands at once; then both clusters must heal."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from conclave.core.background import comparison, scrubber
from tests.simulator.clusters import checkers, clients, commands
from tests.simulator.clusters.disturbances import DISTURBANCES
from tests.simulator.clusters.world import ClusterWorld
from tests.simulator.mutations import replaced
from tests.simulator.nodes.loop import Stuck
from tests.simulator.nodes.world import Broken
from tests.simulator.play import Outcome

PLAY_SECONDS: Final = 12.0
HEAL_SECONDS_MAX: Final = 60.0
REQUEST_PAUSE_SECONDS: Final = 0.15
CHECK_PAUSE_SECONDS: Final = 0.1
REPLACEMENTS: Final[tuple[tuple[Any, str, object], ...]] = (
    # Shorter pauses between the rounds, so that a seed need not wait for a minute until damage is found.
    (scrubber, "REST_SECONDS_MIN", 6.0),
    (comparison, "REST_SECONDS", 8.0),
)


def play(seed: int, *, play_seconds: float = PLAY_SECONDS, trace: Callable[[str], None] | None = None) -> Outcome:
    """Play one seed."""
    world, failure = ClusterWorld(seed, trace), ""
    world.watch = checkers.ErrorWatch(world, partial(checkers.is_explained, world))
    with contextlib.ExitStack() as stack:
        for replacement in REPLACEMENTS:
            stack.enter_context(replaced(*replacement))
        try:
            world.run(_story(world, play_seconds))
        except (Broken, Stuck) as error:
            failure = str(error)
    counts = world.checkers.writes, world.checkers.reads, world.ledger.generation + 1
    return Outcome(seed, failure, world.hash, 1000 * world.now, *counts, dict(world.happened), world.option)


async def _story(world: ClusterWorld, play_seconds: float) -> None:
    await commands.set_up(world)
    world.note("begin", f"with {world.sizes} nodes")
    world.keep(_check(world), "checkers")
    tasks: list[asyncio.Future[Any]] = []
    tasks += map(asyncio.ensure_future, (_request(world, tasks), _disturb(world, tasks), _operate(world)))
    await world.wait(play_seconds)
    world.is_healing = True
    world.note("heal", "")
    while tasks:
        task = tasks.pop(0)
        await world.wait_until(task.done, 10 * HEAL_SECONDS_MAX, "a command or a disturbance does not end")
        task.result()
    await _must_heal(world)


async def _check(world: ClusterWorld) -> None:
    while True:
        for checker in checkers.ALWAYS:
            world.report(checker(world))
        await asyncio.sleep(CHECK_PAUSE_SECONDS)


async def _request(world: ClusterWorld, tasks: list[asyncio.Future[Any]]) -> None:
    """Send requests without waiting for earlier ones, so that some wait for a frozen node."""
    while not world.is_healing:
        cluster = world.primary if world.random.random() < 0.8 else world.secondary
        tasks.append(asyncio.ensure_future(world.draw(clients.REQUESTS)(world, cluster)))
        await asyncio.sleep(world.random.expovariate(1 / REQUEST_PAUSE_SECONDS))


async def _disturb(world: ClusterWorld, tasks: list[asyncio.Future[Any]]) -> None:
    table = {each: weight for each, weight in DISTURBANCES.items() if world.random.random() < 0.6}
    while table:
        await asyncio.sleep(min(world.random.expovariate(1 / world.faults.disturb_seconds), PLAY_SECONDS / 2))
        if world.is_healing:
            return
        disturbance, cluster = world.draw(table), world.random.choice([world.primary, *world.clusters])
        world.note("disturb", f"{disturbance.__name__} {cluster.name}")
        tasks.append(asyncio.ensure_future(disturbance(world, cluster)))


async def _operate(world: ClusterWorld) -> None:
    while True:
        await asyncio.sleep(world.random.uniform(0.5, 6.0))
        if world.is_healing:
            return
        command = world.draw(commands.COMMANDS)
        world.note("command", command.__name__)
        await command(world)


async def _must_heal(world: ClusterWorld) -> None:
    """Raise `Broken` unless everything is well soon, and the secondary has caught up."""
    deadline = world.now + HEAL_SECONDS_MAX

    async def eventually(attempt: Callable[[], Awaitable[str]]) -> None:
        while fault := await attempt():
            if world.now > deadline:
                raise Broken(f"{HEAL_SECONDS_MAX:.0f} s after the last disturbance, {fault}")
            await world.wait(0.3)

    async def first_fault() -> str:
        return next((fault for checker in checkers.IN_THE_END for fault in checker(world)), "")

    async def serves() -> str:
        if not await clients.write_secret(world, world.primary):
            return "the primary takes no write"
        for machine in world.primary.machines:
            if not await clients.list_secrets(world, world.primary, machine):
                return f"{machine.name} serves no read"
        return ""

    async def follows() -> str:
        ours, theirs = await world.status(world.primary), await world.status(world.secondary)
        is_current = ours.get("last_dr_wal") and ours["last_dr_wal"] == theirs.get("last_remote_wal")
        is_well = is_current and not (ours["reason"] or theirs["reason"])
        return "" if is_well else f"the secondary does not follow: {ours}, {theirs}"

    for attempt in (serves, first_fault, follows):
        await eventually(attempt)
    world.check()
