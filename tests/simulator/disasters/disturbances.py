"""What goes wrong. Unlike those of `clusters/`, most of these last until a later step ends them."""

import asyncio
import copy
from typing import Final

from conclave.server.recover import recover_stores
from conclave.storage.archive.objects import STEP_SECONDS_MAX
from tests.simulator.clusters.bucket import Link
from tests.simulator.disasters import writes
from tests.simulator.disasters.sites import NEVER, Site
from tests.simulator.disasters.world import DisasterWorld

LONG_FREEZE_SECONDS: Final = 10.5
"""After this, a primary must read the archive before it calls an external system."""
ELECTION_SECONDS_MAX: Final = 60.0

# -- clusters --


def crash(world: DisasterWorld, site: Site) -> None:
    """All nodes of a cluster end."""
    site.stopped_seconds, site.connected_seconds, site.may_call = world.now, NEVER, False
    for machine in site.machines:
        machine.crash(loses_power=False)


def freeze(world: DisasterWorld, site: Site) -> None:
    """All nodes of a cluster stand still."""
    world.note("freeze", site.name)
    site.stopped_seconds, site.connected_seconds = world.now, NEVER
    for machine in site.machines:
        machine.process.freeze()


async def revive(world: DisasterWorld, site: Site) -> None:
    """Thaw the nodes of a cluster, or start and unseal them."""
    world.note("revive", site.name)
    if site.stopped_seconds is not None and world.now - site.stopped_seconds > LONG_FREEZE_SECONDS:
        site.may_call = False
    site.stopped_seconds, site.connected_seconds = None, NEVER
    world.ownership.review()
    for machine in site.machines:
        if machine.is_up:
            machine.process.thaw()
        else:
            await machine.restart()
    await asyncio.gather(*map(world.unseal, site.machines))
    await world.wait_until(lambda: site.is_whole, ELECTION_SECONDS_MAX, f"{site.name} has no active node")
    _note_connection(world, site)


def cut_off(world: DisasterWorld, site: Site) -> None:
    """A cluster loses its way to the bucket."""
    if site.link is Link.WORKING:
        site.link, site.connected_seconds = world.draw({Link.REFUSED: 5, Link.STALLED: 1, Link.ONE_WAY: 2}), NEVER
        world.note("outage", f"{site.name} {site.link.value}")


def reconnect(world: DisasterWorld, site: Site) -> None:
    """A cluster reaches the bucket again. Requests that have vanished still take their time."""
    if site.link is not Link.WORKING:
        world.note("reconnect", site.name)
        site.outage_seconds = max(site.outage_seconds, world.now + STEP_SECONDS_MAX * (site.link is Link.STALLED))
        site.link = Link.WORKING
        _note_connection(world, site)


def _note_connection(world: DisasterWorld, site: Site) -> None:
    site.connected_seconds = max(world.now, site.outage_seconds) if site.is_connected else NEVER
    world.ownership.review()


async def set_back(world: DisasterWorld, site: Site) -> None:
    """A cluster forgets its last writes: by `raft recover` on a member that lags, or by an old copy of its only disk."""
    survivor = next((each for each in site.machines if each is not site.leader), site.machines[0])
    log, state = copy.deepcopy(survivor.disk.log), copy.copy(survivor.disk.state)
    secrets = site.generation.secrets
    before = set(secrets)
    for _ in range(world.random.randint(1, 2)):
        await writes.write_secret(world, site if site.is_primary else world.primaries[0])
        await world.wait(world.random.uniform(0.0, 2.0))
    crash(world, site)
    await world.wait(0.1)
    world.note("old state", survivor.name)
    survivor.disk.log, survivor.disk.state = log, state
    site.has_secondaries = bool(site.status.get("known_secondaries"))  # It may have lost its first pairing.
    if site.size > 1:
        state.refresh()
        recover_stores(log, state, is_dry=False)
        site.machines, site.size = [survivor], 1
        site.is_recovered = site.is_primary
    # `raft recover` says that later writes are lost. Those in the archive must survive until the operator gives them up.
    if lost := secrets.keys() - before:
        first_seconds = min(secrets.pop(name) for name in lost)
        site.forgotten = site.forgotten or (first_seconds, world.now)
        world.reported |= lost
    site.may_wait = True


# -- the bucket --


def lose_objects(world: DisasterWorld) -> None:
    """The bucket is emptied, goes back to an earlier time, or loses one object."""
    names = list(world.bucket.objects)  # in the order of their creation
    one = world.random.sample(names, min(1, len(names)))
    lost = world.random.choice([names, names, names[-world.random.randint(1, 5) :], one])
    world.note("lost objects", "all" if lost == names else " ".join(lost))
    world.lost_objects = {name: world.bucket.objects.pop(name) for name in lost}
    world.loss_seconds = world.now
    world.ownership.review()


def return_objects(world: DisasterWorld) -> None:
    """The objects of the last loss come back, unless their names are in use again."""
    world.note("found objects", "")
    for name, content in world.lost_objects.items():
        if name not in world.bucket.objects:
            world.bucket.put(name, content)
    world.lost_objects, world.loss_seconds = {}, world.now
    world.ownership.review()
