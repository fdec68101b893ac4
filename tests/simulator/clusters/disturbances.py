"""What goes wrong in one cluster. Each disturbance ends by itself. Those of one kind take turns, by a lock of the cluster.

They stay within what a cluster survives: one damaged state of three, and never a majority of clocks that are ahead.
"""

import asyncio
import datetime as dt
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Final

from conclave.cluster.clocks import KEPT_NS
from conclave.storage.barrier.seal import CLEAR_KEYS
from tests.simulator.clusters.cluster import Cluster, Machine
from tests.simulator.clusters.world import ClusterWorld

CLOCK_ERRORS_SECONDS: Final = (8.0, 45.0, 600.0, 7200.0, 1000 * 86_400.0)
"""Beyond the tolerance of the members; the first two are small enough for the cluster's time to follow."""


async def _pause(world: ClusterWorld, shortest: float, longest: float) -> None:
    await asyncio.sleep(world.random.uniform(shortest, longest))


def _any_machine(world: ClusterWorld, cluster: Cluster) -> Machine:
    """Return any machine, the leader's more often than others."""
    return world.random.choice([*cluster.machines, *filter(None, [cluster.leader])])


# -- processes --


@asynccontextmanager
async def _stopped(world: ClusterWorld, cluster: Cluster, machines: Sequence[Machine]) -> AsyncIterator[None]:
    async with cluster.processes:
        cluster.stopped_seconds = world.now if len(machines) == len(cluster.machines) else None
        yield
        cluster.stopped_seconds = None


@asynccontextmanager
async def all_down(world: ClusterWorld, cluster: Cluster, only: Machine | None = None) -> AsyncIterator[None]:
    """Crash the nodes, and restart them after the block. The check of their states may then take a while."""
    machines = [only] if only else cluster.machines
    async with _stopped(world, cluster, machines):
        for machine in machines:
            machine.crash(loses_power=world.random.random() < 0.3)
        yield
        check_seconds = world.random.choice([0.0, 0.4, 1.5])
        for machine in machines:
            machine.check_seconds = check_seconds
            machine.restart()
        await asyncio.sleep(0.01)  # Nothing but the next crash may interrupt a start.


@asynccontextmanager
async def all_frozen(world: ClusterWorld, cluster: Cluster, only: Machine | None = None) -> AsyncIterator[None]:
    """Freeze the nodes during the block, as SIGSTOP does."""
    machines = [only] if only else cluster.machines
    async with _stopped(world, cluster, machines):
        for machine in machines:
            world.note("freeze", machine.name)
            machine.was_frozen = True
            machine.process.freeze()
        yield
        for machine in machines:
            world.note("thaw", machine.name)
            machine.process.thaw()


async def restart_node(world: ClusterWorld, cluster: Cluster) -> None:
    """One node crashes."""
    async with all_down(world, cluster, _any_machine(world, cluster)):
        await _pause(world, 0.05, 2.0)


async def restart_cluster(world: ClusterWorld, cluster: Cluster) -> None:
    """All nodes crash at once."""
    async with all_down(world, cluster):
        await _pause(world, 0.05, 3.0)


async def freeze_node(world: ClusterWorld, cluster: Cluster) -> None:
    """One node stands still."""
    async with all_frozen(world, cluster, _any_machine(world, cluster)):
        await _pause(world, 0.1, 3.0)


# -- clocks --


@asynccontextmanager
async def _wrong_clocks(world: ClusterWorld, machines: Sequence[Machine], sign: int) -> AsyncIterator[None]:
    cluster = machines[0].cluster
    async with cluster.clocks:
        if world.now < cluster.ahead_seconds:  # With an old reading, two clocks that are ahead make a majority.
            sign = -1
        error_seconds = sign * world.random.choice(CLOCK_ERRORS_SECONDS)
        if sign < 0:
            world.times.clock_set_back()
        for machine in machines:
            world.note("wrong clock", f"{machine.name} {error_seconds:+.0f} s")
            machine.date_offset = dt.timedelta(seconds=error_seconds)
        yield
        await _pause(world, 1.0, 6.0)
        for machine in machines:
            world.note("right clock", machine.name)
            machine.date_offset = dt.timedelta()
        if sign > 0:
            cluster.ahead_seconds = world.now + KEPT_NS / 1e9


async def one_wrong_clock(world: ClusterWorld, cluster: Cluster) -> None:
    """One clock is wrong, and its node may restart meanwhile."""
    machine = _any_machine(world, cluster)
    async with _wrong_clocks(world, [machine], world.random.choice([1, 1, -1]) if len(cluster.machines) > 1 else -1):
        if world.random.random() < 0.5:
            async with all_down(world, cluster, machine):
                await _pause(world, 0.05, 1.0)


async def start_with_slow_clocks(world: ClusterWorld, cluster: Cluster) -> None:
    """All nodes restart with clocks that are behind."""
    async with _wrong_clocks(world, cluster.machines, -1):
        await restart_cluster(world, cluster)


# -- states --


async def damage_state(world: ClusterWorld, cluster: Cluster) -> None:
    """A record of one node gets a flipped bit, for the scrubber; or a spare one vanishes, for the comparison."""
    machine = _any_machine(world, cluster)
    state, random = machine.disk.state, world.random
    # A repair is complete when the copy has matched the others. Before that, new damage is a tie (ADR 0036).
    if len(cluster.machines) < 3 or any(each.is_damaged or each.disk.state.is_copy for each in cluster.machines):
        return
    if random.random() < 0.5:
        key, value = random.choice(world.spare_keys), None
    else:
        key = random.choice([each for each in state.keys(b"") if each not in CLEAR_KEYS and state.get(each)])
        stored = state.get(key) or b""
        value = stored[:-1] + bytes([stored[-1] ^ 1])
    world.note("damaged", f"{machine.name} {'lacks a' if value is None else 'has a changed'} record")
    for each in cluster.machines:
        each.damage = None
    machine.damage_record(key, value)


# -- networks --


async def isolate_node(world: ClusterWorld, cluster: Cluster) -> None:
    """One node is cut off from its peers."""
    name = _any_machine(world, cluster).name
    ways = [way for each in cluster.machines if each.name != name for way in ((name, each.name), (each.name, name))]
    async with cluster.network:
        for way in ways:
            world.note("cut", ">".join(way))
            world.network.cut(*way)
        await _pause(world, 0.2, 4.0)
        for way in ways:
            world.network.mend(*way)


async def lose_bucket(world: ClusterWorld, cluster: Cluster) -> None:
    """The bucket refuses the cluster's connections."""
    world.note("outage", cluster.name)
    cluster.outages += 1
    await _pause(world, 0.2, 4.0)
    cluster.outages -= 1
    cluster.outage_seconds = world.now


DISTURBANCES: Final[dict[Callable[[ClusterWorld, Cluster], Awaitable[None]], int]] = {
    restart_node: 2,
    restart_cluster: 1,
    freeze_node: 2,
    one_wrong_clock: 2,
    start_with_slow_clocks: 2,
    damage_state: 3,
    isolate_node: 2,
    lose_bucket: 1,
}
"""With their weights. Each seed leaves some out."""
