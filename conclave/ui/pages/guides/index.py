"""The page that lists the *guides*, which lead a user through a setup, and the first step of those that need a mount.

That step enables an auth method or a secrets engine, and then redirects to the mount's page with the further steps.
"""

from typing import Final, NamedTuple

from starlette.responses import Response

from conclave.sdk.errors import NotFound
from conclave.sdk.fields.descriptions import Field
from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.navigation import NEW_ARCHIVE
from conclave.ui.pages.mounts.tables import ENGINES, METHODS, Table
from conclave.ui.routing import action, page


class Guide(NamedTuple):
    """A guide that starts with a new mount."""

    title: str
    summary: str
    icon: str
    table: Table  # whether the mount is an auth method or a secrets engine
    view: str = ""  # the `view` in the URL of the page with the further steps; engines have them on their start page
    below: str = ""  # the path of that page within the mount


GUIDES: Final = {
    "oidc": Guide(
        "Set up OIDC", "The sign-in page sends people to your identity provider.", "door", METHODS, view="guide"
    ),
    "userpass": Guide(
        "Set up passwords", "People sign in with a username.", "person", METHODS, view="new", below="users/"
    ),
    "kubernetes": Guide(
        "Set up Kubernetes", "Pods log in with their service accounts.", "cluster", METHODS, view="guide"
    ),
    "database": Guide("Connect a database", "Each client gets an account that expires.", "database", ENGINES),
    "pki": Guide("Set up a CA", "A certificate authority issues TLS certificates.", "certificate", ENGINES),
}
"""By the type of their mount."""
_NEW_POLICY: Final = "sys/policies/acl/new"
_PATH: Final = Field("path", description="Where clients reach it.", is_required=True)


@page("sys/guides")
async def index(ctx: PageContext) -> Response:
    # The page offers only the guides whose first write the token may make. The template has those that need no mount.
    paths = {kind: f"{guide.table.path}/{kind}" for kind, guide in GUIDES.items()}
    permissions = await ctx.api.permissions([*paths.values(), "identity/group", _NEW_POLICY, NEW_ARCHIVE])
    guides = {kind: each for kind, each in GUIDES.items() if each.table.allows(permissions, paths[kind], "update")}
    return ctx.render(
        "guides/index.html",
        guides=guides,
        can_onboard=permissions.allows("identity/group", "update"),
        can_add_application=permissions.allows(_NEW_POLICY, "update", "create"),
        can_back_up=not ctx.namespace and permissions.allows_with_sudo(NEW_ARCHIVE, "update"),
    )


@page("sys/guides/{kind}")
@action("sys/guides/{kind}", "enable")
async def enable(ctx: PageContext, kind: str) -> Response:
    # The page asks for the path of a new mount, and also lists the mounts of this type that exist already.
    if kind not in GUIDES:
        raise NotFound("there is no such guide")
    guide = GUIDES[kind]
    table = guide.table
    known = await ctx.mounts.all("auth" if table.is_auth else "secret")
    form = Form([_PATH], proposed={"path": _unused_path(table, kind, {mount.path for mount in known})})
    if ctx.is_post and (values := form.take(ctx)) is not None:
        path = values["path"].strip("/").removeprefix(table.prefix)
        if reply := await table.enable(ctx, form, path, {"type": kind, "config": {}}):
            mount = f"{table.prefix}{path}/"
            return ctx.redirect(ctx.url(mount + guide.below, view=guide.view), f"Enabled {mount}.", reply.warnings)
    mounts = [mount for mount in known if mount.kind == table.prefix + kind]
    return ctx.render("guides/enable.html", status=form.status, guide=guide, form=form, mounts=mounts)


def _unused_path(table: Table, kind: str, taken: set[str]) -> str:
    """Return the first path that has no mount: "pki", then "pki-2", "pki-3" and so on."""
    path = kind
    number = 1
    while f"{table.prefix}{path}/" in taken:
        number += 1
        path = f"{kind}-{number}"
    return path
