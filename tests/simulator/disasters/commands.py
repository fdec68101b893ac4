"""What the operator does. Each command is one attempt, which may be rejected or interrupted, and judges its own report."""

import asyncio
from functools import partial
from typing import Any, Final

from conclave.core.request.outcomes import Outcome
from conclave.formats.timestamps import parse_rfc3339
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import InvalidRequest
from conclave.storage.errors import StorageError
from tests.simulator.clusters.commands import CONFIG, DR, try_to_pair
from tests.simulator.disasters import disturbances, offers, writes
from tests.simulator.disasters.sites import NEVER, Generation, Site, seconds_of
from tests.simulator.disasters.world import DisasterWorld
from tests.support.fakes import data_of

SNAPSHOT: Final = "sys/storage/raft/snapshot"
TAKE_OVER: Final = "sys/take-over"
CATCH_UP_SECONDS_MAX: Final = 5


async def send(world: DisasterWorld, site: Site, path: str, body: Any = None) -> Outcome | None:
    """Send one request, during which its cluster may restart, or lose the bucket."""
    if not world.chance(world.interruptions):
        return await world.write(site, path, body)
    request = asyncio.ensure_future(world.write(site, path, body))
    await asyncio.wait([request], timeout=world.random.uniform(0.0, world.random.choice([0.02, 0.1, 0.3])))
    world.note("interruption", f"{site.name} {path}")
    if world.chance(0.5):
        disturbances.cut_off(world, site)
        await world.wait(world.random.uniform(0.1, 4.0))
        disturbances.reconnect(world, site)
        return await request
    disturbances.crash(world, site)
    await disturbances.revive(world, site)
    return None if request.cancel() else request.result()


def follows(secondary: Site, primary: Site) -> bool:
    """Tell whether the last status of both shows a working pairing."""
    is_known = secondary.status.get("secondary_id") in primary.status.get("known_secondaries", ())
    return is_known and secondary.status["connection_state"] == "ready"


async def pair(world: DisasterWorld, primary: Site, secondary: Site) -> None:
    """Let a cluster follow a primary. It must report the writes that it discards."""
    kept = await writes.list_secrets(world, primary)
    outcome = await try_to_pair(partial(send, world), primary, secondary, "update-primary")
    if isinstance(outcome, InvalidRequest):
        return
    own = secondary.generation
    if not isinstance(outcome, Response):
        secondary.followed = None
        return
    if kept is not None and secondary.has_own_writes and (lost := own.secrets.keys() - kept - world.reported):
        # This also has the report of an earlier attempt, whose response was lost.
        report = await world.request(secondary, Operation.READ, DR + "secondary/discarded")
        world.report(writes.judge_report(report if isinstance(report, Response) else outcome, lost, "a failback"))
    secondary.followed, secondary.candidate, secondary.has_own_writes = primary.generation, None, False


async def promote(world: DisasterWorld, site: Site, *, is_planned: bool = False, **flags: bool) -> bool:
    """Promote a secondary. It must have all writes until the time that it reports; after a demotion, all."""
    if (await world.observe(site)).get("mode") != "secondary" or site.is_primary:
        return False
    followed, earlier = site.followed, site.candidate
    site.candidate = generation = Generation(
        site.name, site.generation.lineage | (followed.lineage if followed else set())
    )
    site.may_wait |= bool(flags)
    outcome = await send(world, site, DR + "secondary/promote", flags)
    await world.observe(site)
    if isinstance(outcome, InvalidRequest) and not earlier:
        site.candidate = None
    if not isinstance(outcome, Response):
        return False
    if followed and (time := data_of(outcome)["last_remote_time"]):
        until_seconds = NEVER if is_planned else seconds_of(parse_rfc3339(time))
        generation.secrets.update(followed.secrets_until(until_seconds))
    return True


async def demote(world: DisasterWorld, site: Site, **flags: bool) -> int:
    """Demote a primary while a client writes; return its last segment, or 0."""
    site.may_step_down = True
    _, outcome = await asyncio.gather(writes.write_secret(world, site), send(world, site, DR + "primary/demote", flags))
    await world.observe(site)
    return data_of(outcome)["last_dr_wal"] if isinstance(outcome, Response) else 0


async def switch_over(world: DisasterWorld, old: Site, new: Site) -> None:
    """Swap the roles, which keeps all writes and the archive's settings. The operator may stop after each part."""
    settings = await world.read(old, CONFIG)
    if not (last := await demote(world, old)) or world.chance(world.interruptions):
        return
    for _ in range(CATCH_UP_SECONDS_MAX):
        await world.wait(1.0)
        if (await world.observe(new)).get("last_remote_wal", 0) >= last:
            break
    else:
        return
    if not await promote(world, new, is_planned=True):
        return
    found = await world.read(new, CONFIG)
    if changed := [f"{key} from {it} to {found[key]}" for key, it in settings.items() if found.get(key, it) != it]:
        world.checkers.fail(f"a switchover has changed the archive's {', '.join(changed)}")
    if not world.chance(world.interruptions):
        await pair(world, new, old)


async def take_over(world: DisasterWorld, site: Site, shown_id: str = "", **flags: bool) -> None:
    """Claim the archive. Unless that is rejected, it begins a generation, which gives up the writes that it lacks."""
    world.note("override", f"{site.name} takes over {flags}")
    old, before = site.generation, (site.forgotten, site.may_call, site.may_step_down)
    world.ownership.begin(site, Generation(site.name, old.lineage, old.secrets))
    path, fields = (TAKE_OVER, {"id": shown_id}) if shown_id else (CONFIG, {"take_over": True})
    if isinstance(await send(world, site, path, fields | flags), InvalidRequest):
        world.ownership.revert(site, old)
        site.forgotten, site.may_call, site.may_step_down = before
        world.ownership.review()


async def decide(world: DisasterWorld, site: Site) -> None:
    """Run `operator take-over -force`."""
    shown = await world.read(site, TAKE_OVER)
    if any("the archive" in each for each in shown.get("effects", ())):
        await take_over(world, site, shown["id"], force=True)
    elif shown.get("id"):
        site.may_call, site.is_recovered = True, False
        await send(world, site, TAKE_OVER, {"id": shown["id"]})


async def resume(world: DisasterWorld, site: Site) -> None:
    """Let a primary act without having read its archive."""
    world.note("override", f"{site.name} resumes")
    before, site.may_call, site.is_recovered = site.may_call, True, False
    if isinstance(await send(world, site, DR + "primary/resume"), InvalidRequest):
        site.may_call = before
        world.ownership.review()


async def restore(world: DisasterWorld, site: Site) -> None:
    """Set a primary to one of the times that it offers, or to the archive's end. It must report the writes that it loses."""
    dates = offers.offered_dates(world, await world.read(site, offers.STATUS))
    try:
        file, last = await offers.fetch(world.bucket.copy(), world.random.choice([*dates, None]))
    except StorageError:
        return
    forgotten = site.forgotten
    if all(each.header.last.time_ns <= last.last.time_ns for each in world.ownership.segments()):
        site.forgotten, site.is_recovered = None, False  # The newest state brings the lost writes back.
    outcome = await send(world, site, SNAPSHOT, file)
    if isinstance(outcome, InvalidRequest):
        site.forgotten = forgotten
        if "forged" in str(outcome):
            world.checkers.fail(f"{site.name} rejects a real backup: {outcome}")
        return
    secrets, kept = site.generation.secrets, await writes.list_secrets(world, site)
    lost = secrets.keys() - (kept or ())
    if isinstance(outcome, Response) and kept is not None:
        world.report(writes.judge_report(outcome, lost, "a restore"))
    world.reported |= lost
    for name in lost:
        del secrets[name]


async def restore_elsewhere(world: DisasterWorld, *, is_drill: bool) -> Site | None:
    """Found a cluster from the archive's end; None if that cannot be fetched. It must have the writes until then."""
    try:
        file, last = await offers.fetch(world.bucket.copy(), None)
    except StorageError:
        return None
    site = Site(f"copy{len(world.servers)}", is_drill=is_drill)
    source = next(each for each in world.ownership.stored.values() if each.header.base.name == last.base.name)
    machine = await world.new_machine(site)
    if not isinstance(outcome := await world.write(site, SNAPSHOT, file), Response):
        world.checkers.fail(f"a fetched file cannot be restored: {outcome!r}")
    site.id, site.may_wait = machine.node.cluster_id, True
    site.share = next(each.share for each in world.clusters if each.id == source.header.owner)
    site.generation.secrets = source.generation.secrets_until(seconds_of(last.until_ns))
    if not is_drill:
        world.clusters.append(site)
        world.ownership.begin(site, site.generation)
    await disturbances.revive(world, site)
    await writes.check_secrets(world, site)
    return site
