"""Plays one seed: set-up; a few steps, each followed by requests and checks; then the operator repairs everything."""

from collections.abc import Callable
from typing import Any, Final

from conclave.cluster.node import housekeeping
from conclave.core.request.outcomes import Outcome as Reply
from conclave.core.standing import EMPTIED
from conclave.sdk.engine import Operation
from conclave.system.backup.archiving.archiver import INHERITED
from conclave.system.backup.archiving.upkeep import OLDER_LOST
from tests.simulator.clusters.checkers import ErrorWatch
from tests.simulator.clusters.commands import ARCHIVE, CONFIG, make_primary, mount_engines, try_to_pair
from tests.simulator.disasters import commands, disturbances, offers, writes
from tests.simulator.disasters.sites import Site
from tests.simulator.disasters.steps import OLD_DISKS, STEPS, Step
from tests.simulator.disasters.world import DisasterWorld
from tests.simulator.mutations import replaced
from tests.simulator.nodes.loop import Stuck
from tests.simulator.nodes.world import Broken
from tests.simulator.play import Outcome

STEP_COUNTS: Final = (3, 4, 5, 7)
REPAIR_SECONDS_MAX: Final = 150.0
"""A minute to notice a loss, and then time for the operator's commands."""


def play(seed: int, *, trace: Callable[[str], None] | None = None) -> Outcome:
    """Play one seed."""
    world, failure = DisasterWorld(seed, trace), ""
    world.watch = ErrorWatch(world, lambda *_: True)  # On such days, only an exception is a surprise.
    try:
        with replaced(housekeeping, "ROUND_SECONDS", 1.0):  # as coarse as the ticks
            world.run(_story(world, (*STEPS, OLD_DISKS) if seed % 4 == 3 else STEPS))
    except (Broken, Stuck) as error:
        failure = str(error)
    counts = world.checkers.writes, world.checkers.reads, len(world.ownership.generations)
    return Outcome(seed, failure, world.hash, 1000 * world.now, *counts, dict(world.happened), world.option)


async def _story(world: DisasterWorld, steps: tuple[Step, ...]) -> None:
    await _set_up(world)
    world.interruptions = world.random.choice([0.0, 0.1, 0.3])
    weights = {step: step.weight * world.random.choice([1, 1, 1, 6]) for step in steps}  # Each seed has its themes.
    await _use_and_check(world)
    for _ in range(world.random.choice(STEP_COUNTS)):
        sites = {step: [site for site in world.clusters if step.applies(world, site)] for step in steps}
        step = world.draw({step: weights[step] for step in steps if sites[step]})
        site = world.random.choice(sites[step])
        world.note("step", f"{step.run.__name__} {site.name}")
        await step.run(world, site)
        await _use_and_check(world)
    await _repair(world)


async def _set_up(world: DisasterWorld) -> None:
    east, *others = world.clusters
    tokens = {site: await world.found_cluster(site) for site in world.clusters}
    world.token = tokens[east]

    async def send(site: Site, path: str, fields: Any) -> Reply | None:
        return await world.request(site, Operation.UPDATE, path, fields, tokens[site])

    world.ownership.begin(east, east.generation)
    await mount_engines(world, east)
    await make_primary(world, east, ARCHIVE | {"interval": world.random.choice(["8s", "1h", "1h"])})
    for site in others:
        await try_to_pair(send, east, site, "enable")
        site.followed = east.generation
    for site in world.clusters:
        await world.grow(site, site.size)
    if world.chance(0.25):  # The first primary is special: it has replaced no claim.
        await commands.switch_over(world, east, others[0])


async def _use_and_check(world: DisasterWorld) -> None:
    for site in world.primaries:
        if await writes.write_secret(world, site) and world.chance(0.4):
            await writes.lease_account(world, site)
    await world.wait(world.random.uniform(0.0, world.random.choice([0.3, 2.0, 4.0])))
    for site in world.clusters:
        await world.observe(site)
    for site in world.primaries:
        await writes.check_secrets(world, site)
        await offers.check_offers(world, site)
    world.check()


async def _repair(world: DisasterWorld) -> None:
    world.note("heal", "")
    world.interruptions = 0.0
    for site in world.random.sample(world.clusters, len(world.clusters)):
        disturbances.reconnect(world, site)
        if not site.is_running:
            await disturbances.revive(world, site)
            if site.is_primary:  # Expiry waits after a start, so only a request shows whether it would call.
                await writes.lease_account(world, site)
    deadline, pause_seconds = world.now + REPAIR_SECONDS_MAX, 1.0
    while fault := await _repair_primary(world) or await _repair_secondaries(world):
        if world.now > deadline:
            states = {site.name: site.status.get("reason") for site in world.clusters}
            raise Broken(f"{REPAIR_SECONDS_MAX:.0f} s after the last step, {fault}: {states}")
        await world.wait(pause_seconds := min(1.3 * pause_seconds, 10.0))
    primary = world.primaries[0]
    if not (await writes.write_secret(world, primary) and await writes.lease_account(world, primary)):
        raise Broken(f"{primary.name} reports no fault, but does not serve")
    await writes.check_secrets(world, primary)
    world.check()


async def _repair_primary(world: DisasterWorld) -> str:
    """Take the next step towards one primary with a sound archive; return what is still wrong."""
    if not all([await world.observe(site) for site in world.clusters]):
        return "a cluster has no status"
    if not world.primaries:
        await commands.promote(world, world.random.choice(world.clusters), force=True, ignore_claim=True)
        return "no cluster can be promoted"
    primary, *others = world.primaries
    status = await world.read(primary, offers.STATUS)
    advice = f"{primary.status['reason']} {status.get('reason')}"
    if (primary.may_wait or world.loss_seconds) and ("take-over" in advice or primary.is_recovered):
        await commands.decide(world, primary)
    for site in others:
        # A promotion with `ignore_claim`, or after a revocation, has left the archive, and has said so.
        has_left = site.may_wait and (await world.read(site, offers.STATUS)).get("reason") == INHERITED
        # Of two promotions that know nothing of each other, the one without its segments leaves the choice to the operator.
        is_undecided = EMPTIED in site.status["reason"] and not world.ownership.is_superseded(site)
        if has_left or (is_undecided and world.now > site.connected_seconds + offers.LOSS_SECONDS_MAX):
            await commands.demote(world, site, force=True)
    if others:
        return "there are several primaries"
    # The alarm about a loss lasts for an interval, while the archive works.
    is_alarm = world.loss_seconds and ("new base" in advice or OLDER_LOST in advice)
    if status.get("state") != "running" and not is_alarm:
        return f"the archive of {primary.name} does not run: {status.get('reason')}"
    return f"the external calls of {primary.name} wait" if primary.status.get("external_calls_wait") else ""


async def _repair_secondaries(world: DisasterWorld) -> str:
    """Likewise, towards secondaries that have caught up."""
    primary = world.primaries[0]
    for site in world.secondaries:
        if not commands.follows(site, primary):
            await commands.pair(world, primary, site)
            return f"{site.name} cannot be paired"
        if site.status["last_remote_wal"] != primary.status["last_dr_wal"]:
            return f"{site.name} does not catch up"
        if await world.read(site, CONFIG) != await world.read(primary, CONFIG):
            return f"{site.name} has other settings of the archive"
    return (
        ""
        if await offers.check_offers(world, primary, is_thorough=world.loss_seconds > 0)
        else "the status offers lost times"
    )
