"""The pages for the users of a userpass method: list, create, set the password, unlock and delete.

A user's other settings are edited on a generic page, which `ui/pages/declared/` builds from the engine's declarations. A user
is *locked* after too many failed logins, and *disabled* if its entity is.
"""

from typing import Final

from starlette.responses import Response

from conclave.sdk.crypto import PASSWORD_BYTES_MAX
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.sdk.fields.descriptions import Field
from conclave.ui.client import Permissions
from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.forms.users import User
from conclave.ui.navigation import PERSON
from conclave.ui.pages import answers
from conclave.ui.pages.access import owners, related
from conclave.ui.routing import action, page

_ENGINE: Final = "auth/userpass"
_LOCKED: Final = "sys/locked-users"
_PASSWORD: Final = Field("password", description=f"At most {PASSWORD_BYTES_MAX} bytes.", is_required=True)
_NOT_OFFERED: Final = ("password_hash", "policies", "ttl", "max_ttl", "period", "bound_cidrs")
"""Fields that the form omits. A hash is for migrations by script; the others are older names of `token_…` fields."""


@page("users", engine=_ENGINE)
async def list_users(ctx: PageContext) -> Response:
    users = f"{ctx.mount.path}users/"
    listing = await ctx.api.listing(users, ctx.query.get("after", ""), related.ROWS_MAX)
    paths = [users + name for name in listing.names]
    any_user = f"{users}new"  # "new" stands for the name of a user who does not exist yet.
    permissions = await ctx.api.permissions([_LOCKED, any_user, *paths])
    return ctx.render(
        "access/users.html",
        listing=listing,
        users=await related.read_all(ctx, permissions, paths),
        disabled=await owners.disabled_users(ctx, [User(ctx.mount, name) for name in listing.names]),
        locked=await _locked_names(ctx, permissions),
        can_create=permissions.allows(any_user, "create"),
    )


@page("users", view="new", engine=_ENGINE)
@action("users", "create", engine=_ENGINE)
async def create_user(ctx: PageContext) -> Response:
    users = f"{ctx.mount.path}users/"
    username = Field("username", description="Stored in lower case.", is_required=True)
    first = ("username", "password", "token_policies")
    # The form has the declared fields of the route `users/{name}`, which any name selects.
    form = Form.of(ctx.mount, "users/new", extra=(username, _PASSWORD), without=_NOT_OFFERED, first=first)
    await form.load(ctx)
    list_address = await _list_address(ctx)
    if ctx.is_post and (values := form.take(ctx)):
        name = values.pop("username").lower()
        if "/" in name:
            form.reject(InvalidRequest("a username cannot have a slash"), "username")
        elif await _is_free(ctx, form, users + name):
            reply = await form.send(ctx, users + name, values)
            if reply:
                address = await _address_after_creation(ctx, users + name, list_address)
                return ctx.redirect(address, f"Created the user {name}.", reply.warnings)
    return ctx.render("access/user_new.html", status=form.status, form=form, list_address=list_address)


async def _address_after_creation(ctx: PageContext, path: str, list_address: str) -> str:
    """Return the nearest page that the token may open: the new user's, the list, or the mount's."""
    permissions = await ctx.api.permissions([path])
    if permissions.allows(path, "read"):
        return ctx.url(path)
    return list_address or ctx.url(ctx.mount.path)


async def _is_free(ctx: PageContext, form: Form, path: str) -> bool:
    """Tell whether a write would create a user. If it might replace somebody's password, add an error to the form."""
    try:
        await ctx.api.read(path)
        form.reject(InvalidRequest("a user with this name exists"), "username")
    except NotFound:
        return True
    except PermissionDenied:
        # It is unknown whether the user exists. That is harmless without `update`, which a replacement would need.
        may_replace = (await ctx.api.permissions([path])).allows(path, "update")
        # With `exists=None`, the form makes the person accept the risk first.
        return form.is_unused("username", noun="user", exists=None if may_replace else False)
    return False


@page("users/{name}", engine=_ENGINE)
@action("users/{name}", "password", engine=_ENGINE)
async def show_user(ctx: PageContext, name: str) -> Response:
    users = f"{ctx.mount.path}users/"
    path = users + name
    password_path = f"{users}{name}/password"
    user = await ctx.api.read(path)
    policies = user["token_policies"]
    paths = [_LOCKED, PERSON, users, path, password_path, _unlock_path(ctx, name)]
    permissions = await ctx.api.permissions(paths + related.policy_paths(policies))
    can_edit = permissions.allows(path, "update")
    has_password_rule = permissions.allows(password_path, "update")
    form = Form([_PASSWORD])
    if ctx.is_post:
        # Both paths can set the password, and the token may have access to only one of them.
        reply = await form.submit(ctx, password_path if has_password_rule else path)
        if reply:
            return ctx.redirect(ctx.url(path), "Changed the password.", reply.warnings)
    return ctx.render(
        "access/user.html",
        status=form.status,
        name=name,
        form=form,
        settings=related.token_settings(user),
        policies=await related.policy_links(ctx, permissions, policies),
        is_disabled=bool(await owners.disabled_users(ctx, [User(ctx.mount, name.lower())])),
        is_locked=name.lower() in await _locked_names(ctx, permissions),
        list_address=permissions.allows(users, "list") and ctx.url(users),
        person_address=answers.person_address(ctx, permissions, path),
        can_edit=can_edit,
        can_set_password=can_edit or has_password_rule,
        can_unlock=permissions.allows(_unlock_path(ctx, name), "update"),
        can_delete=permissions.allows(path, "delete"),
    )


@action("users/{name}", "unlock", engine=_ENGINE)
async def unlock_user(ctx: PageContext, name: str) -> Response:
    await ctx.api.write(_unlock_path(ctx, name))
    return ctx.redirect(ctx.url(ctx.path), f"Unlocked {name}.")


@action("users/{name}", "delete", engine=_ENGINE)
async def delete_user(ctx: PageContext, name: str) -> Response:
    reply = await ctx.api.delete(f"{ctx.mount.path}users/{name}")
    return ctx.redirect(
        await _list_address(ctx) or ctx.url(ctx.mount.path), f"Deleted the user {name}.", reply.warnings
    )


async def _list_address(ctx: PageContext) -> str:
    # Returns the address of the list of users; empty if the token may not open it.
    users = f"{ctx.mount.path}users/"
    return ctx.url(users) if (await ctx.api.permissions([users])).allows(users, "list") else ""


def _unlock_path(ctx: PageContext, name: str) -> str:
    return f"{_LOCKED}/{ctx.mount.accessor}/unlock/{name.lower()}"


async def _locked_names(ctx: PageContext, permissions: Permissions) -> set[str]:
    if not permissions.allows(_LOCKED, "read"):
        return set()
    locked = await ctx.api.try_read(_LOCKED, mount_accessor=ctx.mount.accessor) or {}
    names: set[str] = set()
    for namespace in locked.get("by_namespace", ()):
        for mount in namespace["mount_accessors"]:
            names.update(mount["alias_identifiers"])
    return names
