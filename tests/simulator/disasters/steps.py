"""The steps of which a seed is composed. Each gets a cluster, and may leave the world in any condition."""

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from conclave.sdk.engine import Response
from tests.simulator.clusters.commands import CONFIG, DR
from tests.simulator.clusters.regions import INSIST_SECONDS_MAX
from tests.simulator.disasters import commands, disturbances, offers, writes
from tests.simulator.disasters.disturbances import crash, cut_off, freeze, reconnect, revive
from tests.simulator.disasters.old_disks import start_on_old_disks
from tests.simulator.disasters.sites import NEVER, Site
from tests.simulator.disasters.world import DisasterWorld

CLUSTERS_MAX: Final = 3


async def fail(world: DisasterWorld, site: Site) -> None:
    """A cluster crashes, freezes or loses the bucket."""
    world.draw({crash: 3, freeze: 1, cut_off: 2})(world, site)


async def come_back(world: DisasterWorld, site: Site) -> None:
    """A cluster returns. It often has its nodes before it has a network."""
    if not site.is_running:
        if site.machines[0].is_up and world.chance(0.5):
            await world.wait(disturbances.LONG_FREEZE_SECONDS)
        if world.chance(0.4):
            cut_off(world, site)
        await revive(world, site)
        if site.is_primary and world.chance(0.5):
            await writes.lease_account(world, site)
        if not site.is_connected:
            await world.wait(world.random.uniform(0.5, 7.0))
    if world.chance(0.8):
        reconnect(world, site)


async def elect(world: DisasterWorld, site: Site) -> None:
    """The leader of three nodes steps down, or restarts."""
    site.connected_seconds = NEVER
    if site.leader and world.chance(0.5):
        site.leader.crash(loses_power=False)
    else:
        await world.write(site, "sys/step-down")
    await world.wait(0.5)
    await revive(world, site)


async def go_back(world: DisasterWorld, site: Site) -> None:
    """A cluster starts with an older state."""
    await disturbances.set_back(world, site)
    await come_back(world, site)


async def lose_objects(world: DisasterWorld, site: Site) -> None:
    """The bucket loses objects. Sometimes nothing else happens until the status shows that."""
    disturbances.lose_objects(world)
    if site.is_primary and site.is_connected and world.chance(0.3):
        await writes.write_secret(world, site)
        while not await offers.check_offers(world, site, is_thorough=True):
            await world.wait(5.0)


async def return_objects(world: DisasterWorld, _site: Site) -> None:
    """Somebody restores the lost objects."""
    disturbances.return_objects(world)


async def lose_region(world: DisasterWorld, site: Site) -> None:
    """A primary fails, perhaps with objects of the bucket, and a secondary is promoted."""
    await fail(world, site)
    if world.chance(0.45):
        disturbances.lose_objects(world)
    await world.wait(world.random.uniform(0.0, 2.0))
    if world.secondaries:
        await promote(world, world.random.choice(world.secondaries))


async def promote(world: DisasterWorld, site: Site) -> None:
    """Promote a secondary, whatever the primary does, and with more force after each rejection."""
    for flags in ({}, {"force": True}, {"force": True, "ignore_claim": True})[world.chance(0.2) :]:
        if await commands.promote(world, site, **flags) or world.chance(0.1):
            return


async def switch_over(world: DisasterWorld, site: Site) -> None:
    """Make a following secondary the primary."""
    await commands.switch_over(world, world.primaries[0], site)


async def demote(world: DisasterWorld, site: Site) -> None:
    """Demote a primary, and leave it at that."""
    await commands.demote(world, site, force=world.chance(0.5))


async def pair(world: DisasterWorld, site: Site) -> None:
    """Pair a secondary with any cluster that says that it is the primary."""
    await commands.pair(world, world.random.choice(world.primaries), site)


async def change_settings(world: DisasterWorld, site: Site) -> None:
    """Change the archive's retention, interval or credentials."""
    key = f"key{world.random.randrange(1000)}"
    changes = [
        {"retain": world.random.choice([1, 3, 1000])},
        {"interval": world.random.choice(["12s", "2h"])},
        {"append_only": world.chance(0.7)},
        {"aws_access_key_id": key, "aws_secret_access_key": f"secret of {key}"},
    ]
    await commands.send(world, site, CONFIG, world.random.choice(changes))


async def change_keys(world: DisasterWorld, site: Site) -> None:
    """Rotate some or all keys, or revoke a secondary. The primary may be lost at once."""
    if (names := site.status.get("known_secondaries")) and world.chance(0.3):
        await commands.send(world, site, DR + "primary/revoke-secondary", {"id": world.random.choice(names)})
    else:
        path = world.draw({"sys/rotate": 1, "sys/rotate/root": 1, "sys/rotate/all": 3})
        fields = {"revoke_batch_tokens": True} if path != "sys/rotate/all" and world.chance(0.5) else None
        await commands.send(world, site, path, fields)
    if world.chance(0.2):
        await lose_region(world, site)


async def enable_again(world: DisasterWorld, site: Site) -> None:
    """End the replication, and begin it anew."""
    if isinstance(await world.write(site, DR + "primary/disable"), Response):
        await world.insist(site, DR + "primary/enable", {"archive": "main"})


async def override(world: DisasterWorld, site: Site) -> None:
    """Tell a primary to go on, with or without a good reason."""
    if world.chance(0.5):
        await commands.resume(world, site)
    else:
        await commands.take_over(world, site, force=world.chance(0.5))


async def drill(world: DisasterWorld, site: Site) -> None:
    """Restore a copy with `pause_jobs` beside a working primary, and try to claim the archive there."""
    if copy := await commands.restore_elsewhere(world, is_drill=True):
        await writes.lease_account(world, copy)
        await writes.write_secret(world, site)
        await world.write(copy, CONFIG, {"take_over": True})
        await world.wait(2.0)
        crash(world, copy)


async def rebuild(world: DisasterWorld, site: Site) -> None:
    """Replace a primary by a new cluster from its archive. The old one may still come back."""
    crash(world, site)
    await world.wait(0.1)
    if copy := await commands.restore_elsewhere(world, is_drill=False):
        deadline = world.now + INSIST_SECONDS_MAX
        while (await world.observe(copy)).get("mode") != "primary":
            await commands.take_over(world, copy, force=True)
            outcome = await world.write(copy, DR + "primary/enable", {"archive": "main"})
            await world.pause_before(deadline, f"{copy.name} cannot become a primary: {outcome!r}")


def _running(_world: DisasterWorld, site: Site) -> bool:
    return site.is_running


def _primary(world: DisasterWorld, site: Site) -> bool:
    return site in world.primaries


def _undisputed(world: DisasterWorld, site: Site) -> bool:
    is_alone = [each for each in world.clusters if each.is_primary or each.candidate] == [site]
    is_well = site.is_connected and site.status.get("reason") == "" and not (world.loss_seconds or site.may_wait)
    return is_alone and is_well and not world.ownership.is_superseded(site)


def _following(world: DisasterWorld, site: Site) -> bool:
    return any(commands.follows(site, it) and not it.status["reason"] for it in world.primaries[:1])


def _stray(world: DisasterWorld, site: Site) -> bool:
    return site in world.secondaries and any(not commands.follows(site, each) for each in world.primaries)


class Step(NamedTuple):
    """Something that happens, its weight, and the clusters to which it can happen."""

    run: Callable[[DisasterWorld, Site], Awaitable[object]]
    weight: int
    applies: Callable[[DisasterWorld, Site], object]


STEPS: Final = (
    Step(fail, 4, _running),
    Step(come_back, 16, lambda _, site: not site.is_connected),
    Step(elect, 10, lambda _, site: site.is_running and site.size > 1),
    Step(go_back, 2, _primary),
    Step(go_back, 1, _following),
    Step(go_back, 10, lambda world, site: _primary(world, site) and site.size > 1),
    Step(lose_objects, 3, lambda world, site: site.is_primary or not world.primaries),
    Step(return_objects, 3, lambda world, _: world.lost_objects),
    Step(lose_region, 8, lambda world, site: _primary(world, site) and world.secondaries),
    Step(promote, 3, lambda world, site: site in world.secondaries),
    Step(switch_over, 8, _following),
    Step(demote, 1, _primary),
    Step(pair, 10, _stray),
    Step(change_settings, 4, _primary),
    Step(change_keys, 6, _primary),
    Step(enable_again, 1, _undisputed),
    Step(override, 2, _primary),
    Step(commands.restore, 3, _primary),
    Step(drill, 2, _undisputed),
    Step(rebuild, 1, lambda world, site: _primary(world, site) and len(world.clusters) < CLUSTERS_MAX),
)
OLD_DISKS: Final = Step(start_on_old_disks, 40, _undisputed)
"""It takes long, so only every fourth seed has it."""
