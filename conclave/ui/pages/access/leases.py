"""The pages of leases: browse by prefix, renew and revoke; and the *irrevocable* leases, whose revocation keeps failing.

A lease's id starts with the path that has issued it, such as `database/creds/shop/`. So ids form a tree. The `name` in an
address is either a prefix, which is empty or ends with a slash, or the id of one lease. To *force* a revocation removes the
lease even if its engine fails to revoke the secret.
"""

import re
from typing import Final

from starlette.responses import Response

from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.sdk.fields.descriptions import Field
from conclave.sdk.names import AUTH_PREFIX
from conclave.ui import filters
from conclave.ui.client import Listing, Permissions, Reply
from conclave.ui.context import PageContext
from conclave.ui.forms import Form, check_confirmed
from conclave.ui.pages.access import related
from conclave.ui.routing import action, page

_IRREVOCABLE: Final = "sys/leases"
_LOOKUP: Final = "sys/leases/lookup"
_RENEW: Final = "sys/leases/renew"
_REVOKE: Final = "sys/leases/revoke"
_REVOKE_PREFIX: Final = "sys/leases/revoke-prefix"
_FORCE: Final = "sys/leases/revoke-force"
_WITHOUT_LEASES: Final = frozenset(("cubbyhole", "identity", "kv", "kv-v2", "system", "totp", "transit"))
_OF_TOKEN: Final = re.compile(r"/h[0-9a-f]{64}[^/]*\Z")
"""The id of a token's lease ends with a hash; it is neither the token nor its accessor."""


@page("sys/leases/lookup")
@page("sys/leases/lookup/{name...}")
async def show(ctx: PageContext, name: str = "") -> Response:
    # `follow` updates the open page after the events of a path. Those of a lease have the path that has issued it.
    source = name.rpartition("/")[0]
    if not name or name.endswith("/"):
        ctx.follow(f"{source}*")
        return await _render_prefix(ctx, name, _lookup_form())
    ctx.follow(source or name)
    return await _render_lease(ctx, name, related.renewal_form())


@action("sys/leases/lookup", "lookup")
async def look_up(ctx: PageContext) -> Response:
    form = _lookup_form()
    if reply := await form.submit(ctx, _LOOKUP):
        return ctx.redirect(ctx.url(f"{_LOOKUP}/{reply.data['id']}"))
    if form.error:  # Replace the API's message by one at the field.
        form.error = ""
        form.reject(InvalidRequest("no such lease: it is mistyped, has expired or was revoked"), "lease_id")
    return await _render_prefix(ctx, "", form)


@action("sys/leases/lookup/{name...}", "renew")
async def renew(ctx: PageContext, name: str) -> Response:
    form = related.renewal_form()
    values = form.take(ctx)
    if values is not None:
        reply = await form.send(ctx, await _path(ctx, _RENEW, name), {"lease_id": name, **values})
        if reply:
            notice = f"Renewed the lease for {filters.duration(reply.lease_duration)}."
            return ctx.redirect(ctx.url(ctx.path), notice, reply.warnings)
    return await _render_lease(ctx, name, form)


@action("sys/leases/lookup/{name...}", "revoke")
async def revoke(ctx: PageContext, name: str) -> Response:
    address = await _parent_address(ctx, name)
    if name.endswith("/"):
        check_confirmed(ctx, name)
        return _revoked(ctx, address, name, await ctx.api.write(f"{_REVOKE_PREFIX}/{name}"))
    return _revoked(ctx, address, name, await ctx.api.write(await _path(ctx, _REVOKE, name), {"lease_id": name}))


@action("sys/leases/lookup/{name...}", "force")
async def force(ctx: PageContext, name: str) -> Response:
    if name.endswith("/"):
        check_confirmed(ctx, name)
    address = await _parent_address(ctx, name)
    return _revoked(ctx, address, name, await _force(ctx, name))


@page("sys/leases")
async def irrevocable(ctx: PageContext) -> Response:
    errors = await _errors(ctx)
    names, next_after = related.page_of(ctx, errors)
    permissions = await ctx.api.permissions(f"{_FORCE}/{name}" for name in names)
    rows = [(name, errors[name], permissions.allows_with_sudo(f"{_FORCE}/{name}", "update")) for name in names]
    return ctx.render("access/irrevocable.html", rows=rows, next_after=next_after)


@action("sys/leases", "force")
async def force_irrevocable(ctx: PageContext) -> Response:
    name = ctx.form.get("lease_id", "")
    reply = await _force(ctx, name)
    # The lease is still listed if `_force` could not look up its namespace, and so has sent the request to this one.
    if name in await _errors(ctx):
        raise InvalidRequest("this lease belongs to a namespace further down; force its revocation there")
    return _revoked(ctx, ctx.url(_IRREVOCABLE), name, reply)


async def _errors(ctx: PageContext) -> dict[str, str]:
    """Return the error of each irrevocable lease, by its id."""
    leases = (await ctx.api.read(_IRREVOCABLE, type="irrevocable"))["leases"]
    return {lease["lease_id"]: lease["error"] for lease in leases}


async def _force(ctx: PageContext, name: str) -> Reply:
    """Force a prefix or a lease. A lease may be of a namespace further down, and only a request there removes it."""
    lease_ids = [] if name.endswith("/") else [name]
    found = await related.look_up_all(ctx, _LOOKUP, "lease_id", lease_ids)  # This leaves out a failed lookup.
    namespace = found.get(name, {}).get("namespace_path", ctx.namespace)
    return await ctx.api.using(namespace=namespace).write(f"{_FORCE}/{name}")


def _revoked(ctx: PageContext, address: str, name: str, reply: Reply) -> Response:
    what = f"the leases below {name}" if name.endswith("/") else "the lease"
    is_under_way = reply.status == 202  # Accepted
    return ctx.redirect(address, f"{'Revoking' if is_under_way else 'Revoked'} {what}.", reply.warnings)


def _lookup_form() -> Form:
    return Form([Field("lease_id", description="Paste the ID that came with a secret.", is_required=True)])


async def _path(ctx: PageContext, operation: str, lease_id: str) -> str:
    """Return the path of an operation. A policy allows it either for all leases, or with the id in the path."""
    permissions = await ctx.api.permissions([operation])
    return operation if permissions.allows(operation, "update") else f"{operation}/{lease_id}"


def _allows(permissions: Permissions, operation: str, lease_id: str) -> bool:
    return permissions.allows(operation, "update") or permissions.allows(f"{operation}/{lease_id}", "update")


def _parents(name: str) -> list[str]:
    """Return the prefixes above a lease or prefix, shortest first."""
    return [name[: slash.end()] for slash in re.finditer("/", name.rstrip("/"))]


def _address(ctx: PageContext, permissions: Permissions, prefix: str) -> str:
    """Return the address of a prefix's page; empty if the token may not list that prefix."""
    path = f"{_LOOKUP}/{prefix}"
    return ctx.url(path) if permissions.allows_with_sudo(path, "list") else ""


def _trail(ctx: PageContext, permissions: Permissions, name: str) -> list[tuple[str, str]]:
    """Return the breadcrumbs above a name, as labels and addresses. The label of "database/creds/" is "creds/"."""
    parents = [(prefix.split("/")[-2] + "/", _address(ctx, permissions, prefix)) for prefix in _parents(name)]
    return [("Leases", ctx.url(f"{_LOOKUP}/")), *parents]


async def _parent_address(ctx: PageContext, name: str) -> str:
    parents = _parents(name)
    parent = parents[-1] if parents else ""
    return _address(ctx, await ctx.api.permissions([f"{_LOOKUP}/{parent}"]), parent) or ctx.url(f"{_LOOKUP}/")


async def _listing(ctx: PageContext, prefix: str) -> Listing | None:
    """Return the names below a prefix; None if the token may list nothing.

    The default policy's rule for `sys/leases/lookup` also decides on listing the top level, and takes precedence over
    a rule for `*`. So a token may be denied at the top level, although it may list the prefixes below. It then gets the
    prefixes of the mounts that it may list.
    """
    path = f"{_LOOKUP}/{prefix}"
    if prefix or (await ctx.api.permissions([path])).allows_with_sudo(path, "list"):
        return await ctx.api.listing(path, ctx.query.get("after", ""), related.ROWS_MAX)
    mounts = await ctx.mounts.all("auth", "secret")
    prefixes = [AUTH_PREFIX, *(mount.path for mount in mounts if mount.kind not in _WITHOUT_LEASES)]
    permissions = await ctx.api.permissions(path + each for each in prefixes)
    allowed = [each for each in prefixes if permissions.allows_with_sudo(path + each, "list")]
    if AUTH_PREFIX in allowed:  # "auth/" already leads to the prefixes of all auth methods.
        allowed = [AUTH_PREFIX, *(each for each in allowed if not each.startswith(AUTH_PREFIX))]
    names, next_after = related.page_of(ctx, allowed)
    return Listing(names, {}, next_after) if allowed else None


async def _render_prefix(ctx: PageContext, prefix: str, form: Form) -> Response:
    """Show the leases below a prefix. The top level opens for every token, because it also looks up a lease by its id."""
    found = await _listing(ctx, prefix)
    listing = found or Listing([], {}, "")
    prefixes = [prefix + name for name in listing.names if name.endswith("/")]
    revocation = f"{_REVOKE_PREFIX}/{prefix}"
    forced = f"{_FORCE}/{prefix}"
    lists = [f"{_LOOKUP}/{each}" for each in (*_parents(prefix), *prefixes)]
    permissions = await ctx.api.permissions([_IRREVOCABLE, _LOOKUP, revocation, forced, *lists])
    can_look_up = permissions.allows(_LOOKUP, "update")
    lease_ids = []
    if can_look_up:
        lease_ids = [prefix + name for name in listing.names if not name.endswith("/")]
    return ctx.render(
        "access/leases.html",
        status=form.status,
        prefix=prefix,
        form=form,
        listing=listing,
        trail=_trail(ctx, permissions, prefix),
        addresses={each: _address(ctx, permissions, each) for each in prefixes},
        leases=await related.look_up_all(ctx, _LOOKUP, "lease_id", lease_ids),
        can_list=found is not None,
        can_look_up=can_look_up,
        can_revoke=permissions.allows_with_sudo(revocation, "update"),
        can_force=permissions.allows_with_sudo(forced, "update"),
        can_see_irrevocable=permissions.allows_with_sudo(_IRREVOCABLE, "read"),
    )


async def _render_lease(ctx: PageContext, lease_id: str, form: Form) -> Response:
    try:
        lease = (await ctx.api.write(_LOOKUP, {"lease_id": lease_id})).data
    except InvalidRequest:
        raise NotFound("there is no such lease; it may have expired or been revoked") from None
    paths_with_id = [f"{operation}/{lease_id}" for operation in (_RENEW, _REVOKE, _FORCE)]
    parent_lists = [f"{_LOOKUP}/{prefix}" for prefix in _parents(lease_id)]
    permissions = await ctx.api.permissions([_RENEW, _REVOKE, *paths_with_id, *parent_lists])
    is_of_token = bool(_OF_TOKEN.search(lease_id))
    return ctx.render(
        "access/lease.html",
        status=form.status,
        lease=lease,
        form=form,
        trail=_trail(ctx, permissions, lease_id),
        is_of_token=is_of_token,
        can_renew=lease["renewable"] and not is_of_token and _allows(permissions, _RENEW, lease_id),
        can_revoke=_allows(permissions, _REVOKE, lease_id),
        can_force="revoke_error" in lease and permissions.allows_with_sudo(f"{_FORCE}/{lease_id}", "update"),
    )
