"""The upgrade of a kv mount from version 1 to 2, in place: each secret becomes version 1.

The mount serves version 2 from the first moment, because `records.py` also reads unconverted secrets. A task converts them
in small steps. Each step is atomic and starts from whatever is left, so the next leader simply continues.

The unconverted secrets are in the directory `UNVERSIONED`, from which `convert` removes them. The mount's setting
`upgrade_ns` is the time at which the upgrade began, and 0 once it is complete.
"""

from functools import partial
from typing import Final

from msgspec import structs

from conclave.engines.kv.records import UNVERSIONED, convert, load_config
from conclave.sdk import MountContext, all_paths
from conclave.sdk.formats import NANOSECONDS

TASK: Final = "upgrade"
STEP_RECORDS_MAX: Final = 24
"""Records, including those of directories, after which a step ends: about 5 ms."""
STEP_BYTES_MAX: Final = 512 << 10
"""Data after which a step ends."""
RUN_SECONDS: Final = 5
"""After this time the task schedules itself again, well before its time limit."""


def begin(ctx: MountContext) -> None:
    """Start the upgrade, in the step that changes the mount's version."""
    if ctx.storage.exists(UNVERSIONED):
        ctx.storage.put("config", structs.replace(load_config(ctx), upgrade_ns=ctx.wall_ns))
        ctx.schedule(TASK, ctx.now_ns)


async def run(ctx: MountContext) -> None:
    """Convert secrets for a while."""
    step = partial(_convert_some, ctx.now_ns + RUN_SECONDS * NANOSECONDS)
    while await ctx.atomically(step):
        pass


def _convert_some(until_ns: int, ctx: MountContext) -> bool:
    """Convert some secrets, and tell whether this run continues."""
    config = load_config(ctx)
    if not config.upgrade_ns:  # the mount was disabled, and its records are being deleted
        return False
    records = size_bytes = 0
    for path in all_paths(ctx.storage, UNVERSIONED):
        size_bytes += len(ctx.storage.get(UNVERSIONED + path) or b"")
        records += 1 + path.count("/")  # the secret, and each directory above it
        convert(ctx, path)
        if records >= STEP_RECORDS_MAX or size_bytes >= STEP_BYTES_MAX:
            break
    if not records:  # Nothing is left, so the upgrade is complete.
        ctx.storage.put("config", structs.replace(config, upgrade_ns=0))
        return False
    if ctx.now_ns >= until_ns:
        ctx.schedule(TASK, ctx.now_ns)
        return False
    return True
