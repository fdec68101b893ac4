"""What the operator does, as docs/guides/operate/replication.md describes it: one command at a time, beside all disturbances.

Each step is repeated until it has its effect. Each command ends with a primary, and a secondary that is paired with it.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Operation, Response
from tests.clients import auth_of
from tests.simulator.clusters.bucket import FILE_PREFIX
from tests.simulator.clusters.cluster import Cluster
from tests.simulator.clusters.disturbances import all_down, all_frozen
from tests.simulator.clusters.regions import INSIST_SECONDS_MAX, Regions
from tests.simulator.clusters.world import ClusterWorld
from tests.support.fakes import data_of

CONFIG: Final = "sys/storage/raft/snapshot-auto/config/main"
DR: Final = "sys/replication/dr/"
ARCHIVE: Final = {
    "storage_type": "aws-s3",
    "aws_s3_bucket": "bucket",
    "file_prefix": FILE_PREFIX,
    "interval": "20s",
    "retain": 2,
}
STANDSTILL_SECONDS_MIN: Final = 1.5
"""A primary need not notice a freeze of less than a second."""


async def set_up(world: ClusterWorld) -> None:
    """Found both clusters, and pair them."""
    east, west = world.clusters
    world.token, west_token = await asyncio.gather(world.found_cluster(east), world.found_cluster(west))
    await mount_engines(world, east)
    await _write_spare_records(world)
    world.counted_token = auth_of(await world.insist(east, "auth/token/create", {"num_uses": 10**6})).client_token
    await make_primary(world, east, ARCHIVE)
    await pair(world, "enable", west_token)
    await asyncio.gather(*map(world.grow, world.clusters, world.sizes, strict=False))


async def mount_engines(world: Regions, cluster: Cluster) -> None:
    """Give a new cluster the mounts that clients use."""
    await world.insist(cluster, "sys/mounts/secret", {"type": "kv"})
    await world.insist(cluster, "sys/mounts/accounts", {"type": "accounts"})


async def make_primary(world: Regions, cluster: Cluster, archive: dict[str, Any]) -> None:
    """Give a new cluster its archive and its role."""
    await world.insist(cluster, CONFIG, archive)
    await world.insist(cluster, DR + "primary/enable", {"archive": "main"})


async def _write_spare_records(world: ClusterWorld) -> None:
    machine = world.primary.machines[0]
    await world.insist(world.primary, "secret/spare/first", {"v": 0})  # with the records of its folder
    before = machine.records()
    for number in range(3):
        await world.insist(world.primary, f"secret/spare/{number}", {"v": number})
    world.spare_keys = sorted(machine.records().keys() - before)


async def pair(world: ClusterWorld, route: str = "update-primary", token: str = "") -> None:
    """Let the secondary follow the primary."""
    deadline, secondary = world.now + INSIST_SECONDS_MAX, world.secondary

    async def send(cluster: Cluster, path: str, fields: Any) -> Outcome | None:
        if cluster is secondary:
            return await world.request(cluster, Operation.UPDATE, path, fields, token)
        return await world.insist(cluster, path, fields)

    while not isinstance(outcome := await try_to_pair(send, world.primary, secondary, route), Response):
        await world.pause_before(deadline, f"{secondary.name} cannot be paired: {outcome!r}")


async def try_to_pair[C: Cluster](
    send: Callable[[C, str, Any], Awaitable[Outcome | None]], primary: C, secondary: C, route: str
) -> Outcome | None:
    """Send the writes of a pairing until one fails, and return the last outcome."""
    outcome = await send(secondary, DR + "secondary/generate-public-key", None)
    if isinstance(outcome, Response):
        outcome = await send(primary, DR + "primary/secondary-token", {"id": secondary.name, **data_of(outcome)})
    if isinstance(outcome, Response):
        outcome = await send(secondary, f"{DR}secondary/{route}", {"token": data_of(outcome)["token"]})
    return outcome


async def _until(world: ClusterWorld, cluster: Cluster, is_done: Callable[[Any], object], route: str = "") -> None:
    """Wait for a status of replication, and meanwhile repeat the request that leads to it."""
    deadline = world.now + INSIST_SECONDS_MAX
    while True:
        outcome = await world.request(cluster, Operation.UPDATE, DR + route) if route else None
        if (status := await world.status(cluster)) and is_done(status):
            return
        await world.pause_before(deadline, f"{cluster.name} keeps the status {status}; {route} {outcome!r}")


async def _promote(world: ClusterWorld) -> None:
    await _until(world, world.secondary, lambda it: it["mode"] == "primary", "secondary/promote")


async def _fail_back(world: ClusterWorld) -> None:
    await _until(world, world.secondary, lambda it: it["mode"] == "secondary")
    await pair(world)


async def switch_over(world: ClusterWorld) -> None:
    """Demote the primary, and promote the secondary."""
    world.ledger.is_planned = True
    await _until(world, world.primary, lambda it: it["mode"] == "secondary" and it["last_dr_wal"], "primary/demote")
    await _promote(world)
    await pair(world)


async def replace_frozen_primary(world: ClusterWorld) -> None:
    """Promote the secondary while all processes of the primary are frozen; perhaps during its look for a claim."""
    if world.random.random() < 0.3:
        async with all_frozen(world, world.primary):
            await asyncio.sleep(STANDSTILL_SECONDS_MIN)
        await asyncio.sleep(world.random.uniform(0.0, 0.04))
    async with all_frozen(world, world.primary):
        await asyncio.sleep(world.random.uniform(STANDSTILL_SECONDS_MIN, world.random.choice([3.0, 14.0])))
        await _promote(world)
    await _fail_back(world)


async def replace_lost_primary(world: ClusterWorld) -> None:
    """Promote the secondary while the primary is down."""
    async with all_down(world, world.primary):
        await asyncio.sleep(world.random.uniform(0.0, 3.0))
        await _promote(world)
    await _fail_back(world)


async def replace_running_primary(world: ClusterWorld) -> None:
    """Promote the secondary without a demotion."""
    await _promote(world)
    await _fail_back(world)


async def rotate_key(world: ClusterWorld) -> None:
    """Add a key term."""
    await world.insist(world.primary, "sys/rotate")


async def step_down(world: ClusterWorld) -> None:
    """Ask the leader of a cluster to hand over."""
    await world.request(world.random.choice(world.clusters), Operation.UPDATE, "sys/step-down")


COMMANDS: Final[dict[Callable[[ClusterWorld], Awaitable[None]], int]] = {
    switch_over: 2,
    replace_frozen_primary: 3,
    replace_lost_primary: 1,
    replace_running_primary: 1,
    rotate_key: 1,
    step_down: 1,
}
"""With their weights."""
