"""The last step of setting up backups: an archive's status, and a test that loads its newest state and unloads it again.

An *archive* is a continuous backup. Its *bases* are full snapshots: one is written at each `interval`, and `retain` are kept.
The test loads a snapshot beside the live state, so it restores nothing.
"""

import asyncio
import math
from collections.abc import Sequence
from typing import Any, Final, Literal, NamedTuple

from starlette.responses import Response

from conclave.formats.retention import kept_seconds
from conclave.formats.timestamps import SECONDS_OF_A_DAY
from conclave.sdk.errors import NotFound, RequestError
from conclave.ui import filters, session
from conclave.ui.context import PageContext
from conclave.ui.navigation import ARCHIVES, BACKUPS_PATH, LOADED_SNAPSHOTS
from conclave.ui.pages.recovery.loading import ARCHIVE_LOAD, ARCHIVE_STATUS
from conclave.ui.routing import action, page

PAUSES_SECONDS: Final = (0.05, 0.2, 0.5, 1, 2, 3, 4)
"""The pause before each poll of a loading snapshot. There are few polls, because each is audited, and a proxy waits only so
long for the page. After the last one, the page offers to keep waiting."""
_ARCHIVE: Final = BACKUPS_PATH + "/{name}"
_ANY_SNAPSHOT: Final = LOADED_SNAPSHOTS + "ID"
"""Stands in for the snapshot's path when permissions are checked, because its id is not known yet."""


class Trial(NamedTuple):
    """The outcome of a test. It is "early" while the first base is being uploaded."""

    outcome: Literal["passed", "failed", "loading", "early"]
    time: str = ""
    error: str = ""
    snapshot_id: str = ""  # of the one that is still loading


def require_root(ctx: PageContext) -> None:
    if ctx.namespace:
        raise NotFound("backups cover the whole cluster; switch to the root namespace")


@page(_ARCHIVE)
@action(_ARCHIVE, "test")
async def show_archive(ctx: PageContext, name: str, *, warnings: Sequence[str] = (), is_new: bool = False) -> Response:
    """Show an archive, and test it in a POST.

    `backups.py` also calls this after it has saved an archive, with `is_new` and the warnings of that write. A failure is
    then shown as a failed test, because an error page would hide that the archive is saved, and its warnings.
    """
    require_root(ctx)
    needs = [
        (ARCHIVE_STATUS + name, "read"),
        (ARCHIVE_LOAD + name, "update"),
        (_ANY_SNAPSHOT, "read"),
        (_ANY_SNAPSHOT, "delete"),
    ]
    permissions = await ctx.api.permissions([ARCHIVES + name, *(path for path, _ in needs)])
    missing = [(path, capability) for path, capability in needs if not permissions.allows_with_sudo(path, capability)]
    settings = status = trial = None
    try:
        if permissions.allows_with_sudo(ARCHIVES + name, "read"):
            settings = await ctx.api.try_read(ARCHIVES + name)
        if permissions.allows_with_sudo(ARCHIVE_STATUS + name, "read"):
            reply = await ctx.api.call("GET", ARCHIVE_STATUS + name)
            status = reply.data
            warnings = [*warnings, *reply.warnings]
        if ctx.is_post and status and not missing:
            trial = await _try_restore(ctx, name, status)
    except RequestError as error:
        has_something_to_show = is_new or bool(status)
        if not has_something_to_show or session.is_invalid_token(error):
            raise
        trial = Trial("failed", error=filters.message(error))
    return ctx.render(
        "guides/backup_trial.html",
        name=name,
        is_new=is_new,
        warnings=dict.fromkeys(warnings),
        settings=settings,
        settings_path=ARCHIVES + name,
        kept_seconds=kept_seconds(settings["interval"], settings["retain"]) if settings else 0,
        expiry_days=_expiry_days(settings) if settings else 0,
        archive=status,
        trial=trial,
        missing=missing,
    )


def _expiry_days(settings: dict[str, Any]) -> int:
    """Return how many days a bucket's lifecycle rule must keep the objects of an append-only archive."""
    # One interval is added, because restoring the oldest retained time needs the base before that time.
    seconds: int = (settings["retain"] + 1) * settings["interval"]
    return math.ceil(seconds / SECONDS_OF_A_DAY)


async def _try_restore(ctx: PageContext, name: str, status: dict[str, Any]) -> Trial:
    """Load the newest state, wait for the result, and unload it. If the form names a `snapshot`, wait for that one."""
    snapshot_id = ctx.form.get("snapshot")
    if not snapshot_id:
        if status["state"] != "running":
            return Trial("failed", error=f"the archive is {status['state']}")
        if not status["newest_time"]:
            return Trial("early")
        snapshot_id = (await ctx.api.write(ARCHIVE_LOAD + name)).data["snapshot_id"]
    for seconds in PAUSES_SECONDS:
        await asyncio.sleep(seconds)
        snapshot = await ctx.api.read(LOADED_SNAPSHOTS + snapshot_id)
        if snapshot["status"] != "loading":
            await ctx.api.delete(LOADED_SNAPSHOTS + snapshot_id)
            return Trial("failed" if snapshot["error"] else "passed", time=snapshot["time"], error=snapshot["error"])
    return Trial("loading", snapshot_id=snapshot_id)
