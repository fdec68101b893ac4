"""The archives, each with a form that loads a time, and the loaded snapshots. Both belong to the root namespace."""

import datetime as dt
from typing import Any, Final

from starlette.responses import Response

from conclave.api.ui.context import PageContext
from conclave.api.ui.routing import action, page
from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest

RECOVERY_PATH: Final = "sys/recovery"
_LOADED: Final = "sys/storage/raft/snapshot-load/"
_ARCHIVES: Final = "sys/storage/raft/snapshot-auto/config/"
_STATUS: Final = "sys/storage/raft/snapshot-auto/status/"
_LOAD: Final = "sys/storage/raft/snapshot-auto/snapshot-load/"


@page(RECOVERY_PATH)
async def choose_time(ctx: PageContext) -> Response:
    api = ctx.api.using(namespace="")
    loaded = (await api.listing(_LOADED)).info
    may_list = (await api.permissions([_ARCHIVES])).allows_with_sudo(_ARCHIVES, "list")
    names = (await api.listing(_ARCHIVES)).names if may_list else []
    paths = [start + name for name in names for start in (_STATUS, _LOAD)] + [_LOADED + each for each in loaded]
    may = (await api.permissions(paths)).allows_with_sudo
    return ctx.render(
        "recovery/start.html",
        may_list=may_list,
        archives={name: await api.try_read(_STATUS + name) if may(_STATUS + name, "read") else None for name in names},
        loadable=[name for name in names if may(_LOAD + name, "update")],
        loaded=sorted(loaded.values(), key=lambda each: each["created_at"]),
        unloadable=[each for each in loaded if may(_LOADED + each, "delete")],
    )


@action(RECOVERY_PATH, "load")
async def load(ctx: PageContext) -> Response:
    typed = clean_value(ctx.form.get("time", ""))
    fields = {"time": _with_zone(typed)} if typed else {}
    reply = await ctx.api.using(namespace="").write(_LOAD + ctx.form.get("archive", ""), fields)
    return ctx.redirect(ctx.url(f"{RECOVERY_PATH}/{reply.data['snapshot_id']}/"))


def _with_zone(typed: str) -> str:
    """Return RFC 3339. A browser's time picker sends no zone, and leaves out zero seconds."""
    try:
        moment = dt.datetime.fromisoformat(typed)
    except ValueError:
        raise InvalidRequest("the time must look like 2027-03-01T14:30:00") from None
    return moment.replace(tzinfo=moment.tzinfo or dt.UTC).isoformat()


@action(RECOVERY_PATH, "unload")
async def unload(ctx: PageContext) -> Response:
    await ctx.api.using(namespace="").delete(_LOADED + ctx.form.get("snapshot", ""))
    return ctx.redirect(ctx.url(RECOVERY_PATH), "The snapshot is unloaded.")


async def status_of(ctx: PageContext, snapshot_id: str) -> dict[str, Any] | None:
    """Return the status of a loaded snapshot; None if there is none, or the token may not read it."""
    api, path = ctx.api.using(namespace=""), _LOADED + snapshot_id
    is_in_root = ctx.session is not None and ctx.session.reaches("")
    may_read = is_in_root and (await api.permissions([path])).allows_with_sudo(path, "read")
    return await api.try_read(path) if may_read else None
