"""The pages of a loaded snapshot: its mounts, folders and secrets. Today's policies decide what they show.

A snapshot is *loaded* beside the live state, so that people can read it, and recover single secrets or mounts from it. `past`
is that snapshot (`past.py`), and *today* is the live state. A page's `path` is that of the command line, such as
`secret/team/db`: it is empty for the list of mounts, and ends with a slash for a mount or a folder.
"""

from contextlib import suppress
from typing import Any, Final

from starlette.responses import PlainTextResponse, Response

from conclave.formats.text import clean_value
from conclave.sdk.errors import NotFound, PermissionDenied
from conclave.ui import navigation
from conclave.ui.client import PAGE_NAMES
from conclave.ui.context import PageContext
from conclave.ui.mounts import Mount, mount_at
from conclave.ui.pages.kv.values import compared_keys, plain_text
from conclave.ui.pages.recovery.differences import change_between, compared_folder, today_of
from conclave.ui.pages.recovery.loading import status_of
from conclave.ui.pages.recovery.past import KV_KINDS, PAST, Past, api_path_of, mount_route, open_past
from conclave.ui.routing import action, page

_CONTENTS: Final = {"database": "roles/", "pki": "roles/", "ssh": "roles/", "totp": "keys/", "transit": "keys/"}
"""For other engines than kv, the list by which a person recognises a mount."""


@page(PAST)
async def browse(ctx: PageContext, snapshot_id: str, path: str) -> Response:
    snapshot = await status_of(ctx, snapshot_id)
    if snapshot and snapshot["status"] != "ready":
        return ctx.render("recovery/loading.html", snapshot=snapshot, path=path)
    past = await open_past(ctx, snapshot_id)
    values: dict[str, Any] = {"past": past, "snapshot": snapshot, "path": path}
    if not path:
        return await _mounts_page(past, values)
    mount = past.mount_of(path)
    is_kv = mount.kind in KV_KINDS
    if path != mount.path and not (is_kv and path.startswith(mount.path)):
        return ctx.redirect(past.url(mount.path))  # Only a kv mount has pages below its own.
    source = api_path_of(mount, path)
    route = mount_route(mount.path)
    permissions = await ctx.api.permissions([source, route])
    values |= {
        "mount": mount,
        "source": source,  # the API path of the secret or folder
        "change": (await _changes_of(ctx, [mount]))[mount],
        "is_mounted": await ctx.mounts.at(path) is not None,
        "may_recover": is_kv and permissions.allows(source, "recover"),
    }
    if not path.endswith("/"):
        return await _secret_page(past, path, values, may_read=permissions.allows(source, "read"))
    may_recover_mount = path == mount.path and permissions.allows(route, "recover")
    return await _folder_page(past, path, values, may_recover_mount=may_recover_mount)


async def _mounts_page(past: Past, values: dict[str, Any]) -> Response:
    ctx = past.ctx
    mounts = [each for each in past.mounts if each.path > ctx.query.get("after", "")]
    changes = await _changes_of(ctx, mounts[:PAGE_NAMES])
    rows = [(each, navigation.icon_of(each), change) for each, change in changes.items()]
    next_after = mounts[PAGE_NAMES - 1].path if len(mounts) > PAGE_NAMES else ""
    return ctx.render("recovery/mounts.html", rows=rows, next_after=next_after, **values)


async def _folder_page(past: Past, path: str, values: dict[str, Any], *, may_recover_mount: bool) -> Response:
    """Show a folder of a kv mount, or the contents of another mount."""
    mount = past.mount_of(path)
    await mount.load_engine()
    is_kv = mount.kind in KV_KINDS
    is_recoverable = mount.engine is not None and not mount.engine.calls_outside
    contents = _CONTENTS.get(mount.kind, "")
    listing = None
    if is_kv or contents:
        listing = await past.listing(api_path_of(mount, path, "metadata") + contents)
    return past.ctx.render(
        "recovery/folder.html",
        is_kv=is_kv,
        contents=contents,
        listing=await compared_folder(past, path, listing) if is_kv and listing else listing,
        is_recoverable=is_recoverable,
        may_recover_mount=is_recoverable and may_recover_mount,
        **values,
    )


async def _changes_of(ctx: PageContext, mounts: list[Mount]) -> dict[Mount, str]:
    """Say what has happened to each mount since; empty if nothing has. A mount that is hidden today counts as disabled."""
    paths = {each.accessor: each.path for each in await ctx.mounts.all("secret")}
    changes = {}
    for mount in mounts:
        if path := paths.get(mount.accessor):
            changes[mount] = "" if path == mount.path else f"Moved to {path}"
        else:
            changes[mount] = "Enabled anew" if await ctx.mounts.at(mount.path) else "Disabled today"
    return changes


async def _secret_page(past: Past, path: str, values: dict[str, Any], *, may_read: bool) -> Response:
    """Show the keys of a secret in the snapshot, compared with those of today."""
    past_data = await past.secret(path) if may_read else {}  # None: the snapshot has no such secret.
    today = await today_of(past, path)
    todays_data = None
    difference = "unknown"
    if may_read:
        with suppress(PermissionDenied):
            todays_data = await today.secret()
            difference = change_between(past_data, todays_data)
    rows = compared_keys(past_data or {}, todays_data or {})
    after = past.ctx.query.get("after")
    if after is not None:  # The empty string is a key too, so it cannot stand for the first page.
        rows = [row for row in rows if row.key > after]
    return past.ctx.render(
        "recovery/secret.html",
        is_missing=past_data is None,
        may_read=may_read,
        difference=difference,
        today_url="" if todays_data is None else past.ctx.url(today.api_path()),
        numbers={key: number for number, key in enumerate(past_data or ())},  # `reveal` takes these numbers.
        rows=rows[:PAGE_NAMES],
        next_after=rows[PAGE_NAMES - 1].key if len(rows) > PAGE_NAMES else "",
        **values,
    )


@action(PAST, "reveal")
async def reveal(ctx: PageContext, snapshot_id: str, path: str) -> Response:
    """Respond with one value of a secret. The form names its key by position, which is safe: a snapshot never changes."""
    data = await (await open_past(ctx, snapshot_id)).secret(path) or {}
    for number, value in enumerate(data.values()):
        if str(number) == ctx.form.get("number"):
            return PlainTextResponse(plain_text(value))
    raise NotFound("this snapshot has no such value")


@page(PAST, view="progress")
async def progress(ctx: PageContext, snapshot_id: str, path: str) -> Response:
    """Respond to the script that waits for a snapshot."""
    snapshot = await status_of(ctx, snapshot_id)
    if snapshot and snapshot["status"] == "loading":
        return ctx.render("recovery/loading.html", snapshot=snapshot, path=path)
    return ctx.redirect(ctx.url(ctx.path))


@page(PAST, view="go")
async def go_to(ctx: PageContext, snapshot_id: str, path: str) -> Response:
    """Redirect to the secret or folder whose path a person has typed. It may be an API path, or lack its last slash."""
    del path
    past = await open_past(ctx, snapshot_id)
    typed = clean_value(ctx.query.get("path", "")).lstrip("/")
    whole = typed if mount_at(past.mounts, typed) else typed.removeprefix("v1/")
    mount = mount_at(past.mounts, whole)
    if mount is None or mount.kind not in KV_KINDS or not whole.startswith(mount.path):
        return ctx.redirect(past.url(whole))
    area, _, name = whole.removeprefix(mount.path).partition("/")
    # "secret/data/db" may mean a secret in the folder "data/", or be the API path of "secret/db". The first candidate
    # that exists in the snapshot wins, as a secret or else as a folder.
    candidates = [whole]
    if mount.kind == "kv-v2" and area in ("data", "metadata"):
        candidates.append(mount.path + name)
    for each in candidates:
        folder = each.removesuffix("/") + "/"
        with suppress(PermissionDenied):
            if each != folder and await past.secret(each) is not None:
                return ctx.redirect(past.url(each))
        listing = await past.listing(api_path_of(mount, folder, "metadata"))
        if listing and listing.names:
            return ctx.redirect(past.url(folder))
    return ctx.redirect(past.url(candidates[-1]))
