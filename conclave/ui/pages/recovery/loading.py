"""The first page of a recovery, on which a person chooses the earlier state from which to get secrets back.

An *archive* is a backup in an object store, from which the server can rebuild the state at a chosen time. The server keeps
that state beside the live one, for reading: a *loaded snapshot*. The page lists the archives, each with a form that loads a
time, and the loaded snapshots. Both belong to the root namespace, so all requests go there.

The query's `path` is a secret or folder that the person has come from. Each snapshot then opens there.
"""

import datetime as dt
from contextlib import suppress
from time import time_ns
from typing import Any, Final

from starlette.responses import Response

from conclave.formats.text import clean_value
from conclave.formats.timestamps import parse_moment, parse_rfc3339, rfc3339
from conclave.sdk.errors import InvalidRequest
from conclave.ui.context import PageContext
from conclave.ui.navigation import ARCHIVES, LOADED_SNAPSHOTS, NEW_ARCHIVE, RECOVERY_PATH
from conclave.ui.routing import action, page

ARCHIVE_STATUS: Final = "sys/storage/raft/snapshot-auto/status/"
ARCHIVE_LOAD: Final = "sys/storage/raft/snapshot-auto/snapshot-load/"
_USUAL_TIME: Final = "10 minutes ago"


@page(RECOVERY_PATH)
async def choose_time(ctx: PageContext) -> Response:
    api = ctx.api.using(namespace="")
    loaded = (await api.listing(LOADED_SNAPSHOTS)).info  # the status of each, by its id
    may_list = (await api.permissions([ARCHIVES])).allows_with_sudo(ARCHIVES, "list")
    names = (await api.listing(ARCHIVES)).names if may_list else []
    # Ask once for the permissions on all paths that the page may read, or offer as a button.
    paths = [NEW_ARCHIVE]
    for name in names:
        paths += [ARCHIVE_STATUS + name, ARCHIVE_LOAD + name]
    paths += [LOADED_SNAPSHOTS + snapshot_id for snapshot_id in loaded]
    permissions = await api.permissions(paths)
    statuses: dict[str, dict[str, Any] | None] = {}
    for name in names:
        may_read = permissions.allows_with_sudo(ARCHIVE_STATUS + name, "read")
        statuses[name] = await api.try_read(ARCHIVE_STATUS + name) if may_read else None
    loadable = [name for name in names if permissions.allows_with_sudo(ARCHIVE_LOAD + name, "update")]
    return ctx.render(
        "recovery/start.html",
        path=_wanted_path(ctx),
        may_list=may_list,
        may_set_up=permissions.allows_with_sudo(NEW_ARCHIVE, "update"),
        archives=statuses,
        loadable={name: _proposed_time(statuses[name]) for name in loadable},
        loaded=sorted(loaded.values(), key=lambda each: each["created_at"]),
        unloadable=[each for each in loaded if permissions.allows_with_sudo(LOADED_SNAPSHOTS + each, "delete")],
    )


def _wanted_path(ctx: PageContext) -> str:
    path = ctx.query.get("path", "")
    if not {".", ".."}.isdisjoint(path.split("/")):
        raise InvalidRequest('a path cannot have a segment "." or ".."')
    return path


def _proposed_time(status: dict[str, Any] | None) -> str:
    """Return the time that the form proposes: `_USUAL_TIME`, or a time near it if the archive cannot restore that one."""
    if not (status and status["oldest_time"] and status["newest_time"]):
        return _USUAL_TIME
    date_ns = parse_moment(_USUAL_TIME, time_ns())
    if date_ns < parse_rfc3339(status["oldest_time"]):
        return str(status["oldest_time"])
    if date_ns > parse_rfc3339(status["newest_time"]):
        return str(status["newest_time"])
    for gap in status["gaps"]:
        if parse_rfc3339(gap["from"]) < date_ns < parse_rfc3339(gap["until"]):
            return str(gap["from"])
    return _USUAL_TIME


@action(RECOVERY_PATH, "load")
async def load(ctx: PageContext) -> Response:
    typed = clean_value(ctx.form.get("time", ""))
    path = _wanted_path(ctx)
    fields = {"time": _exact_time(typed)} if typed else {}
    reply = await ctx.api.using(namespace="").write(ARCHIVE_LOAD + ctx.form.get("archive", ""), fields)
    return ctx.redirect(ctx.url(f"{RECOVERY_PATH}/{reply.data['snapshot_id']}/{path}"))


def _exact_time(typed: str) -> str:
    """Return a typed time, such as "2030-01-02 03:04 UTC" or "10 minutes ago", in the form of RFC 3339."""
    # The pages show dates in UTC, so that is the zone of a date without one. `parse_moment` reads all other forms.
    with suppress(ValueError):
        if (date := dt.datetime.fromisoformat(typed.removesuffix(" UTC"))).tzinfo is None:
            return date.replace(tzinfo=dt.UTC).isoformat()
    try:
        return rfc3339(parse_moment(typed, time_ns()))
    except ValueError as error:
        raise InvalidRequest(f"invalid time: {error}") from None


@action(RECOVERY_PATH, "unload")
async def unload(ctx: PageContext) -> Response:
    await ctx.api.using(namespace="").delete(LOADED_SNAPSHOTS + ctx.form.get("snapshot", ""))
    return ctx.redirect(ctx.url(RECOVERY_PATH, path=_wanted_path(ctx)), "The snapshot is unloaded.")


async def status_of(ctx: PageContext, snapshot_id: str) -> dict[str, Any] | None:
    """Return the status of a loaded snapshot; None if there is none, or the token may not read it."""
    api = ctx.api.using(namespace="")
    path = LOADED_SNAPSHOTS + snapshot_id
    is_in_root = ctx.session is not None and ctx.session.reaches("")
    may_read = is_in_root and (await api.permissions([path])).allows_with_sudo(path, "read")
    return await api.try_read(path) if may_read else None
