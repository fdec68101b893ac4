"""The pages of a database mount: new credentials with their lease, and the passwords of static roles.

A `Collection` is a directory of the mount, and an `Item` is one role or connection in it. A `Use` is an operation with an
item, such as getting credentials. `item_for` raises unless the token may make that use (`items.py`).
"""

import datetime as dt
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from starlette.responses import PlainTextResponse, Response

from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.sdk.fields.cron import next_ns
from conclave.sdk.formats import NANOSECONDS
from conclave.ui.client import Reply
from conclave.ui.context import PageContext
from conclave.ui.pages.engines.items import Collection, Item, Use, item_for, overview_of
from conclave.ui.pages.engines.rights import Rights
from conclave.ui.routing import action, page

GENERATE: Final = Use("creds", "Get credentials", ("read",))
SHOW: Final = Use("static-creds", "Credentials", ("read",))
ROTATE: Final = Use("rotate-role", "Rotate")
CONNECTIONS: Final = Collection("config", "connection")
ROLES: Final = Collection("roles", "role", (GENERATE,))
STATIC_ROLES: Final = Collection("static-roles", "static role", (SHOW, ROTATE))
_ACCOUNT: Final = "The database account "
"""Starts the name of a *dependent*: credentials that a sign-out would revoke, so that the sign-out page warns of them."""


class Lease(NamedTuple):
    """The lease of an account, and what the token may do with it."""

    id: str
    username: str
    expires_at: float
    address: str = ""  # of the lease's own page; empty if the token may not look the lease up
    can_renew: bool = False
    can_revoke: bool = False


@page("", engine="database")
async def start(ctx: PageContext) -> Response:
    overview = await overview_of(ctx, ROLES, STATIC_ROLES, CONNECTIONS)
    return ctx.render("engines/database/start.html", overview=overview, next_rotation=next_rotation)


@page("creds/{name}", engine="database")
async def role(ctx: PageContext, name: str) -> Response:
    item, _ = await item_for(ctx, ROLES, name, GENERATE)
    return ctx.render("engines/database/generate.html", item=item)


@action("creds/{name}", "generate", engine="database")
async def generate(ctx: PageContext, name: str) -> Response:
    item, _ = await item_for(ctx, ROLES, name, GENERATE)
    reply = await ctx.api.call("GET", f"{ctx.mount.path}creds/{name}")
    return await _show_lease(ctx, item, reply, reply.data["username"])


@action("creds/{name}", "renew", engine="database")
async def renew(ctx: PageContext, name: str) -> Response:
    item, _ = await item_for(ctx, ROLES, name, GENERATE)
    return await _show_lease(ctx, item, await _change_lease(ctx, "renew"), ctx.form.get("username", ""))


@action("creds/{name}", "revoke", engine="database")
async def revoke(ctx: PageContext, name: str) -> Response:
    reply = await _change_lease(ctx, "revoke")
    ctx.note_dependent(_ACCOUNT + ctx.form.get("username", ""), exists=False)
    address = ctx.url(f"{ctx.mount.path}creds/{name}")
    return ctx.redirect(address, "The lease is revoked, and its account is deleted.", reply.warnings)


def _lease_paths(verb: str, lease_id: str) -> list[str]:
    """Return the two API paths that renew or revoke a lease: one that takes its id in the body, and one that ends in the id.

    A policy may grant only one of them: the first for all leases, or the second for those below a prefix.

    The leading slash tells `Rights` that a path is not below the mount.
    """
    return [f"/sys/leases/{verb}", f"/sys/leases/{verb}/{lease_id}"]


async def _change_lease(ctx: PageContext, verb: str) -> Reply:
    lease_id = ctx.form.get("lease_id", "")
    if not lease_id.startswith(f"{ctx.path.removesuffix('/')}/"):
        raise InvalidRequest("this lease does not belong to the role")
    general, named = _lease_paths(verb, lease_id)
    if (await Rights.of(ctx, [named])).allows(named, "update"):
        return await ctx.api.write(named.removeprefix("/"))
    return await ctx.api.write(general.removeprefix("/"), {"lease_id": lease_id})


async def _show_lease(ctx: PageContext, item: Item, reply: Reply, username: str) -> Response:
    lease = Lease(reply.lease_id, username, time.time() + reply.lease_duration)
    renewals = _lease_paths("renew", lease.id)
    revocations = _lease_paths("revoke", lease.id)
    # A new password exists only in this response. So the page must appear even if the rights cannot be read.
    with suppress(RequestError):
        rights = await Rights.of(ctx, ["/sys/leases/lookup", *renewals, *revocations])
        lease = lease._replace(
            address=ctx.url(f"sys/leases/lookup/{lease.id}") if rights.allows("/sys/leases/lookup", "update") else "",
            can_renew=reply.renewable and any(rights.allows(path, "update") for path in renewals),
            can_revoke=any(rights.allows(path, "update") for path in revocations),
        )
    password = reply.data.get("password")
    return ctx.render(
        "engines/database/lease.html",
        item=item,
        lease=lease,
        dependent=_ACCOUNT + username,
        password=password,
        warnings=reply.warnings,
    )


@page("static-creds/{name}", engine="database")
async def static_credentials(ctx: PageContext, name: str) -> Response:
    return await _show_static_role(ctx, name, SHOW)


@page("rotate-role/{name}", engine="database")
async def rotation(ctx: PageContext, name: str) -> Response:
    return await _show_static_role(ctx, name, ROTATE)


async def _show_static_role(ctx: PageContext, name: str, use: Use) -> Response:
    item, _ = await item_for(ctx, STATIC_ROLES, name, use)
    # Prefer the role's record to its credentials, so that the audit log shows a read of the password only on request.
    account = item.record
    may_read_credentials = SHOW.label in item.links
    if not account and may_read_credentials:
        # The page does not show the password from this read. `masked` keeps reports from counting the read as a use.
        account = await ctx.api.masked().read(f"{ctx.mount.path}static-creds/{name}")
        del account["password"]
    return ctx.render(
        "engines/database/static.html",
        item=item,
        account=account,
        next_rotation=next_rotation(account),
        password_address=item.links.get(SHOW.label),
        can_rotate=ROTATE.label in item.links,
    )


@action("static-creds/{name}", "reveal", engine="database")
async def reveal(ctx: PageContext, name: str) -> Response:
    return PlainTextResponse((await ctx.api.read(f"{ctx.mount.path}static-creds/{name}"))["password"])


@action("static-creds/{name}", "rotate", engine="database")
@action("rotate-role/{name}", "rotate", engine="database")
async def rotate(ctx: PageContext, name: str) -> Response:
    reply = await ctx.api.write(f"{ctx.mount.path}rotate-role/{name}")
    return ctx.redirect(ctx.url(ctx.path), "The password is rotated.", reply.warnings)


def next_rotation(account: Mapping[str, Any]) -> float:
    """Return when a static role or its credentials are due, in seconds since 1970; 0 if that is unknown."""
    if "ttl" in account:
        return time.time() + int(account["ttl"])
    if "rotation_schedule" in account:
        return next_ns(account["rotation_schedule"], time.time_ns()) / NANOSECONDS
    if "rotation_period" in account:
        last_rotation = dt.datetime.fromisoformat(account["last_vault_rotation"])
        was_ever_rotated = last_rotation.year > 1970
        if was_ever_rotated:
            return last_rotation.timestamp() + int(account["rotation_period"])
    return 0
