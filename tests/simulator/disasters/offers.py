"""Each time that a status offers can be fetched. After a loss of objects, the status has a minute to say so."""

from typing import Any, Final

from conclave.formats.timestamps import parse_rfc3339, rfc3339
from conclave.storage.archive import bundle
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.segment import Header
from conclave.storage.errors import StorageError
from tests.simulator.clusters.bucket import FILE_PREFIX, Bucket
from tests.simulator.disasters.sites import Site
from tests.simulator.disasters.world import DisasterWorld

LOSS_SECONDS_MAX: Final = 60.0
STATUS: Final = "sys/storage/raft/snapshot-auto/status/main"


async def fetch(bucket: Bucket, date_ns: int | None) -> tuple[bytes, Header]:
    """Return the file of `snapshot fetch`, and its last segment; raises `StorageError`."""
    archive = Archive(bucket, FILE_PREFIX)
    plan = await archive.find(date_ns)
    return b"".join([piece async for piece in bundle.fetch(archive, plan)]), plan.last


def offered_dates(world: DisasterWorld, status: dict[str, Any]) -> list[int]:
    """Return the ends of the offered ranges, and an offered date of each segment that was ever stored; in order."""
    if not (status.get("oldest_time") and status.get("newest_time")):
        return []
    oldest_ns, newest_ns = parse_rfc3339(status["oldest_time"]), parse_rfc3339(status["newest_time"])
    gaps = [(parse_rfc3339(gap["from"]), parse_rfc3339(gap["until"])) for gap in status["gaps"]]
    dates = {oldest_ns, newest_ns, *(end for gap in gaps for end in gap)}
    dates.update((each.header.since_ns + each.header.until_ns) // 2 for each in world.ownership.stored.values())
    return sorted(
        it for it in dates if oldest_ns <= it <= newest_ns and not any(start < it < end for start, end in gaps)
    )


async def check_offers(world: DisasterWorld, site: Site, *, is_thorough: bool = False) -> bool:
    """Fetch some of the times that a primary offers, or all; return False if it has yet to notice a loss."""
    ownership, before = world.ownership, dict(world.bucket.objects)
    status = await world.read(site, STATUS)
    bucket = world.bucket.copy()
    bucket.objects = before | bucket.objects  # Retention may have run since the response.
    if status.get("state") == "running" and ownership.is_behind(site) and ownership.must_know(site):
        world.checkers.fail(f"{site.name} has lost archived writes, and its status does not report that")
    if ownership.is_superseded(site):  # Its successor's retention deletes what it offers.
        return True
    dates = offered_dates(world, status)
    for date_ns in dates if is_thorough or not dates else (world.random.choice(dates), dates[-1]):
        try:
            world.happened["fetch"] += 1
            await fetch(bucket, date_ns)
        except StorageError as error:
            if not world.loss_seconds or world.now > max(world.loss_seconds, site.connected_seconds) + LOSS_SECONDS_MAX:
                world.checkers.fail(
                    f"the {status['state']} archive of {site.name} offers {rfc3339(date_ns)}, but: {error}"
                )
            return False
    return True
