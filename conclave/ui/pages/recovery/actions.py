"""The buttons that *recover* a secret, a folder or a mount: they copy it from a loaded snapshot to the live state.

`path` is its place in the snapshot (`past.py`), and the form's `target` its new place. A large folder or mount takes several
requests. The result page then has a button that repeats the action; for a folder, `after` says where to continue.
"""

from starlette.responses import Response

from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest
from conclave.ui.client import Reply
from conclave.ui.context import PageContext
from conclave.ui.pages.recovery.past import KV_KINDS, PAST, api_path_of, mount_route, open_past
from conclave.ui.routing import action


@action(PAST, "recover")
async def recover_secrets(ctx: PageContext, snapshot_id: str, path: str) -> Response:
    past = await open_past(ctx, snapshot_id)
    is_folder = path.endswith("/")
    target = _target(ctx, path)
    if is_folder:
        target += "/"
    mount = await ctx.mounts.at(target)
    if mount is None or mount.kind not in KV_KINDS or not target.startswith(mount.path):
        raise InvalidRequest(f'"{target}" is not within a kv mount; choose another path, or recover the mount')
    route = api_path_of(mount, target)
    reply = await _recover(ctx, snapshot_id, source=api_path_of(past.mount_of(path), path), route=route)
    if is_folder:
        counts = {name: reply.data[name] for name in ("recovered", "unchanged", "denied")}
        failed = reply.data["failed"]
        after = reply.data["next"]
        return ctx.render(
            "recovery/result.html", target=target, counts=counts, failed=failed, after=after, is_done=not after
        )
    version = f" as version {reply.data['version']}" if "version" in reply.data else ""
    may_read = (await ctx.api.permissions([route])).allows(route, "read")
    return ctx.redirect(ctx.url(route if may_read else ctx.path), f"The secret is recovered{version}.", reply.warnings)


@action(PAST, "recover-mount")
async def recover_mount(ctx: PageContext, snapshot_id: str, path: str) -> Response:
    target = _target(ctx, path) + "/"
    route = mount_route(target)
    reply = await _recover(ctx, snapshot_id, source=mount_route(path), route=route)
    if reply.data["status"] == "recovered":
        return ctx.redirect(ctx.url(""), f"The mount {target} is recovered.", reply.warnings)
    counts = {"copied records": reply.data["records"]}
    return ctx.render("recovery/result.html", target=target, counts=counts, failed={}, after="", is_done=False)


def _target(ctx: PageContext, path: str) -> str:
    """Return the form's path without slashes around it.

    A path that the user has typed is trimmed. The prefilled `path` is not, because a secret's name may end with a space.
    """
    typed = ctx.form.get("target", "")
    target = (typed if typed == path else clean_value(typed)).strip("/")
    if not target:
        raise InvalidRequest("enter the path to recover to")
    return target


async def _recover(ctx: PageContext, snapshot_id: str, source: str, route: str) -> Reply:
    """Copy from the API path `source` in the snapshot to the API path `route` in the live state."""
    query = {
        "recover_snapshot_id": snapshot_id,
        # A request that names a source needs more capabilities, so the source is named only if it differs.
        "recover_source_path": "" if source == route else source,
        "after": ctx.form.get("after", ""),
    }
    return await ctx.api.call("PUT", route, query=query)
