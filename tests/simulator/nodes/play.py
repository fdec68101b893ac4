"""Playing seeds of whole nodes from beginning to end."""

from collections.abc import Callable, Coroutine
from typing import Any, Final

from tests.simulator.linearizability import NotLinearizable, SearchTooLong, check
from tests.simulator.nodes.disturbances import damage_states, disturb
from tests.simulator.nodes.loop import Stuck
from tests.simulator.nodes.world import Broken, World
from tests.simulator.play import Outcome

PLAY_SECONDS: Final = 10.0
"""How long a seed is played before it is healed."""
DAMAGE_SEEDS: Final = 3
"""States are damaged in one of so many seeds."""
LIVE_SECONDS_MAX: Final = 12.0
"""How soon after healing a write must commit, and all members must hold the same."""


def play(
    seed: int,
    *,
    play_seconds: float = PLAY_SECONDS,
    trace: Callable[[str], None] | None = None,
    kind: type[World] = World,
) -> Outcome:
    """Play one seed: faults first, then healing."""
    world = kind(seed, trace=trace)
    return outcome_of(seed, world, _story(world, play_seconds, has_damage=seed % DAMAGE_SEEDS == 0))


def outcome_of(seed: int, world: World, story: Coroutine[Any, Any, None]) -> Outcome:
    """Run a story in a seed's world, and judge it."""
    failure = ""
    try:
        world.run(story)
    except (Broken, Stuck) as error:
        failure = str(error)
    if not failure:
        failure = _judge(world)
    return Outcome(
        seed,
        failure,
        world.hash,
        1000 * world.loop.world_time(),
        world.checkers.writes,
        world.checkers.reads,
        len(world.checkers.leaders),
        {**world.happened, "snapshot": world.checkers.snapshots},
        option=world.option,
    )


async def _story(world: World, play_seconds: float, *, has_damage: bool) -> None:
    await world.found(world.random.choice([3, 3, 3, 5]), world.faults)
    world.network.faults = world.faults
    for server in world.servers:
        server.disk.faults = world.faults
    world.begin_clients()
    world.keep(disturb(world), "disturb")
    if has_damage and not world.faults.is_quiet:
        world.keep(damage_states(world), "damage")
    await world.wait(play_seconds)
    if world.faults.is_quiet and len(world.checkers.leaders) != 1:
        raise Broken(f"{len(world.checkers.leaders)} leaders without any fault")
    await world.heal()
    await must_live(world)


async def must_live(world: World) -> None:
    """Raise `Broken` unless a write commits soon, and all members hold the same."""
    deadline = world.loop.time() + LIVE_SECONDS_MAX
    has_written = False
    while world.loop.time() < deadline:
        await world.wait(0.1)
        await world.settle()
        world.operations["probe"] = 0
        has_written = has_written or await world.probe.operate("probe", is_write=True)
        if has_written and world.has_converged():
            return
    state = "; ".join(
        f"{s.name} {s.node_state.name} {s.machine.applied if s.is_up else ''} {s.node.health.fault}"
        for s in world.servers
    )
    what = "the members do not converge" if has_written else "nothing can be written"
    raise Broken(f"{what} within {LIVE_SECONDS_MAX:.0f} s of healing: {state}")


def _judge(world: World) -> str:
    try:
        check([*world.checkers.history, *world.checkers.pending.values()])
    except NotLinearizable as error:
        return f"not linearizable: {error}"
    except SearchTooLong:
        world.happened["unjudged"] += 1
    return ""
