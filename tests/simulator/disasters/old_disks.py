"""All disks of a primary or a plain cluster go back, beside an intact archive.

* From its first request on, it serves nothing and drops no account; also after a restart without the bucket.
* After `raft recover` it serves, but drops no account either.
* A restore of the newest state ends that, and brings the lost writes back. So does a take-over, without them.
"""

import copy

from conclave.sdk.engine import Response
from conclave.server.recover import recover_stores
from tests.simulator.clusters.commands import DR
from tests.simulator.disasters import commands, offers, writes
from tests.simulator.disasters.disturbances import crash, cut_off, reconnect, revive
from tests.simulator.disasters.sites import Site
from tests.simulator.disasters.world import DisasterWorld


async def start_on_old_disks(world: DisasterWorld, site: Site) -> None:
    """Play the whole day, with its checks."""
    is_plain = world.chance(0.6) and isinstance(await world.write(site, DR + "primary/disable"), Response)
    if lost := await _lose_write(world, site):
        await _check_start(world, site)
        if world.chance(0.4):
            crash(world, site)
            cut_off(world, site)
            await _check_start(world, site)
            reconnect(world, site)
            await world.wait(max(0.0, site.connected_seconds - world.now))
        await _repair(world, site, lost)
    if is_plain:
        await world.insist(site, DR + "primary/enable", {"archive": "main"})


async def _lose_write(world: DisasterWorld, site: Site) -> str:
    """Return the name of an archived secret that the disks lack; empty if nothing has happened."""
    await world.wait(max(0.0, site.connected_seconds - world.now) + 4.0)
    await writes.lease_account(world, site)
    disks = [(it.disk, copy.deepcopy(it.disk.log), copy.copy(it.disk.state)) for it in site.machines]
    if world.chance(0.4):
        await world.write(site, "sys/rotate")
    if not await writes.write_secret(world, site):
        return ""
    await world.wait(3.0)
    crash(world, site)
    await world.wait(0.1)
    for disk, log, state in disks:
        disk.log, disk.state = log, state
    if site.size > 1 and world.chance(0.5):
        state.refresh()
        recover_stores(log, state, is_dry=False)
        site.machines, site.size, site.is_recovered = site.machines[-1:], 1, True
    name, seconds = site.generation.secrets.popitem()
    site.forgotten = seconds, world.now
    world.reported.add(name)
    world.note("old disks", site.name)
    return name


async def _check_start(world: DisasterWorld, site: Site) -> None:
    await revive(world, site)
    for pause_seconds in (0.0, 0.1, 6.0):  # `ownership.py` judges the calls meanwhile.
        await world.wait(pause_seconds)
        serves = await writes.list_secrets(world, site) is not None
        if serves and not site.is_recovered:
            world.checkers.fail(f"{site.name} is behind its archive, and serves secrets")
    if site.is_recovered and not serves:
        world.checkers.fail(f"{site.name} does not serve after its recovery")


async def _repair(world: DisasterWorld, site: Site, lost: str) -> None:
    interruptions, world.interruptions = world.interruptions, 0.0
    if world.chance(0.5):
        file, _ = await offers.fetch(world.bucket.copy(), None)
        site.forgotten, site.is_recovered, site.generation.secrets[lost] = None, False, world.now
        await world.write(site, commands.SNAPSHOT, file)
    else:
        await commands.decide(world, site)
    world.interruptions = interruptions
    if await writes.list_secrets(world, site) is None:
        world.checkers.fail(f"{site.name} does not serve after the operator's decision")
    await writes.check_secrets(world, site)
