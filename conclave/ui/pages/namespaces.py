"""The list of the namespaces below the current one, and the *switcher*, a page of links to move between namespaces.

The pages for a namespace's metadata, lock and seal are generated from the API's declarations (`pages/declared/`).
"""

from typing import Final

from starlette.responses import Response

from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.ui import filters
from conclave.ui.client import PAGE_NAMES
from conclave.ui.context import PageContext
from conclave.ui.forms import check_confirmed
from conclave.ui.routing import action, page

PATH: Final = "sys/namespaces"

_ANY_NEW: Final = f"{PATH}/new"
"""Stands for the path of any new namespace. The form that creates one is offered if the token may write this path."""


@page(PATH)
async def list_page(ctx: PageContext) -> Response:
    return await _render_list(ctx)


@page(PATH, view="switch")
async def switcher(ctx: PageContext) -> Response:
    assert ctx.session is not None, "the page is authenticated"
    names = ctx.namespace.split("/") if ctx.namespace else []
    # For "a/b", these are the root namespace "", "a" and "a/b".
    lineage = ["/".join(names[:depth]) for depth in range(len(names) + 1)]
    visible = sorted(await _reachable(ctx))
    remaining = [name for name in visible if name > ctx.query.get("after", "")]
    return ctx.render(
        "namespaces/switch.html",
        lineage=list(filter(ctx.session.reaches, lineage)),  # without those above the token's own namespace
        children=[_path_of(ctx, name) for name in remaining[:PAGE_NAMES]],
        next_after=remaining[PAGE_NAMES - 1] if len(remaining) > PAGE_NAMES else "",
    )


@action(PATH, "create")
async def create_namespace(ctx: PageContext) -> Response:
    try:
        name = _name_of(clean_value(ctx.form.get("name", "")))
        # For an existing namespace, the request that creates one would replace the metadata. A token may be allowed to see
        # that namespace in only one of these two ways.
        if f"{name}/" in await _reachable(ctx) or await ctx.api.try_read(f"{PATH}/{name}"):
            return await _render_list(ctx, "a namespace with this name exists")
        reply = await ctx.api.write(f"{PATH}/{name}")
    except InvalidRequest as error:
        return await _render_list(ctx, filters.message(error))
    return ctx.redirect(ctx.url(f"{PATH}/"), f"Created the namespace {name}.", reply.warnings)


@action(PATH, "delete")
async def delete_namespace(ctx: PageContext) -> Response:
    name = _name_of(ctx.form.get("name", ""))
    check_confirmed(ctx, name)
    reply = await ctx.api.delete(f"{PATH}/{name}")
    return ctx.redirect(ctx.url(f"{PATH}/"), f"The namespace {name} is being deleted.", reply.warnings)


async def _render_list(ctx: PageContext, error: str = "") -> Response:
    listing = await ctx.api.listing(f"{PATH}/", ctx.query.get("after", ""))
    names = [name.removesuffix("/") for name in listing.names]
    permissions = await ctx.api.permissions([_ANY_NEW, *(f"{PATH}/{name}" for name in names)])
    return ctx.render(
        "namespaces/list.html",
        status=400 if error else 200,
        rows=[(name, _path_of(ctx, name), listing.info[f"{name}/"]) for name in names],
        next_after=listing.next_after,
        permissions=permissions,
        can_create=bool(error) or permissions.allows(_ANY_NEW, "update"),  # An error comes from that form.
        error=error,
    )


async def _reachable(ctx: PageContext) -> list[str]:
    """Return the children in which the token has any permission, each with a slash."""
    try:
        return list((await ctx.api.read("sys/internal/ui/namespaces")).get("keys", ()))
    except PermissionDenied:
        return []


def _name_of(text: str) -> str:
    """Check the name from a form, and return it. One with a slash would address an operation, such as NAME/seal."""
    name = text.strip("/")
    if not name or "/" in name:
        raise InvalidRequest("enter a name without a slash; to nest namespaces, open the parent first")
    return name


def _path_of(ctx: PageContext, name: str) -> str:
    return f"{ctx.namespace}/{name}".strip("/")
