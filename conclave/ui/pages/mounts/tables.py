"""The pages for the two mount tables, `sys/mounts` and `sys/auth`: list, enable, tune, move and disable.

One set of handlers serves both tables. A page has the same path as the API request that it shows, so `ctx.path` tells the
table (`_table`). An *address* is the URL of a page. It is empty if the token may not open that page, which then gets no link.
"""

import asyncio
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from msgspec import structs
from starlette.responses import Response

from conclave import engines, methods
from conclave.core.login.lockout import LockoutFields
from conclave.core.routing.mounts import BUILT_IN_TYPES, FIXED_PATHS
from conclave.formats.text import clean_value
from conclave.sdk.engine import Engine
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.sdk.fields.descriptions import Field, fields_of
from conclave.sdk.names import AUTH_PREFIX
from conclave.sdk.registry import Registry
from conclave.system.routes.mounts import Settings
from conclave.ui import filters, navigation
from conclave.ui.client import PAGE_NAMES, Permissions, Reply
from conclave.ui.context import PageContext
from conclave.ui.forms import Form, check_confirmed
from conclave.ui.mounts import METHODS_FOR_PEOPLE, Mount, mount_at, mounts_of, summaries
from conclave.ui.pages.mounts.contents import contents_of
from conclave.ui.routing import action, page

_REMOUNT: Final = "sys/remount"
_LIFETIMES: Final = ("default_lease_ttl", "max_lease_ttl")
_LOCKOUT: Final = {
    "lockout_threshold": "user_lockout_threshold",
    "lockout_duration": "user_lockout_duration",
    "lockout_counter_reset": "user_lockout_counter_reset_duration",
    "lockout_disable": "user_lockout_disable",
}
"""The fields that a write has within `user_lockout_config`, each with the name under which a read of `tune` shows it."""
_CHOICES: Final = {
    "listing_visibility": ("hidden", "unauth"),
    "token_type": ("default-service", "default-batch", "service", "batch"),
}
_FIRST_TYPES: Final = ("kv-v2", "database", "pki", "transit", "ssh", "oidc", "userpass", "approle")
"""The most used types are offered first."""
_DESCRIPTION: Final = Field("description", description="Shown in lists, to everybody who sees the mount.")
_LISTING: Final = Field(
    "listing_visibility",
    label="Visibility before login",
    description="With `unauth`, the sign-in page shows its path and description to everybody. That is the default for "
    "userpass, OIDC, LDAP, RADIUS, Okta and GitHub.",
    choices=_CHOICES["listing_visibility"],
)


class Table(NamedTuple):
    """A mount table, and the words for it."""

    path: str
    prefix: str  # of its mounts' paths
    title: str
    noun: str
    command: str  # of the command line: `conclave secrets`, `conclave auth`
    registry: Registry[Engine]

    @property
    def is_auth(self) -> bool:
        return self.prefix == AUTH_PREFIX

    def path_of(self, mount: Mount) -> str:
        """Return the API path that enables and disables a mount."""
        return f"{self.path}/{mount.path.removeprefix(self.prefix).rstrip('/')}"

    async def enable(self, ctx: PageContext, form: Form, path: str, body: Mapping[str, Any]) -> Reply | None:
        """Enable a mount at a typed path; return None if the form has errors.

        An auth method with which people sign in, such as userpass, is shown on the sign-in page by default.
        """
        if not path or path.endswith("/tune"):  # A write to `sys/mounts/a/tune` would tune the mount `a/`.
            form.reject(InvalidRequest("a path cannot be empty, or end in /tune"), "path")
            return None
        if self.is_auth and body["type"] in METHODS_FOR_PEOPLE:
            body = {**body, "config": {"listing_visibility": "unauth", **body["config"]}}
        return await form.send(ctx, f"{self.path}/{path}", body)

    def allows(self, permissions: Permissions, path: str, capability: str) -> bool:
        """Whether the token has a capability at a path of this table; auth methods also need sudo."""
        if self.is_auth:
            return permissions.allows_with_sudo(path, capability)
        return permissions.allows(path, capability)


ENGINES: Final = Table(
    "sys/mounts",
    prefix="",
    title="Secrets engines",
    noun="secrets engine",
    command="secrets",
    registry=engines.REGISTRY,
)
METHODS: Final = Table(
    "sys/auth", prefix=AUTH_PREFIX, title="Auth methods", noun="auth method", command="auth", registry=methods.REGISTRY
)


@page("sys/auth")
@page("sys/mounts")
async def list_mounts(ctx: PageContext) -> Response:
    ctx.follow()  # The open page is updated when a mount changes.
    table = _table(ctx)
    after = ctx.query.get("after", "")
    # One mount beyond the page shows that another page follows.
    described = await ctx.api.read(table.path, after=after.removeprefix(table.prefix), limit=PAGE_NAMES + 1)
    mounts = [mount for mount in _mounts(table, described) if mount.path > after]
    # The table has all mounts. `ctx.mounts` has only those that the token can use, and only they get a link.
    accessible = await ctx.mounts.page("auth" if table.is_auth else "secret", after, PAGE_NAMES)
    accessible_paths = {mount.path for mount in accessible}
    tuning_paths = {mount: f"{table.path_of(mount)}/tune" for mount in mounts[:PAGE_NAMES]}
    any_mount = f"{table.path}/new"  # "new" stands for the path of a mount that does not exist yet.
    permissions = await ctx.api.permissions([any_mount, *tuning_paths.values()])
    rows = [
        {
            "mount": mount,
            "icon": navigation.icon_of(mount),
            "address": ctx.url(mount.path) if mount.path in accessible_paths else "",
            "tuning": ctx.url(path) if table.allows(permissions, path, "read") else "",
        }
        for mount, path in tuning_paths.items()
    ]
    return ctx.render(
        "mounts/list.html",
        table=table,
        rows=rows,
        next_after=mounts[PAGE_NAMES - 1].path if len(mounts) > PAGE_NAMES else "",
        can_enable=table.allows(permissions, any_mount, "update"),
    )


@page("sys/auth", view="new")
@page("sys/mounts", view="new")
@action("sys/auth", "enable")
@action("sys/mounts", "enable")
async def enable(ctx: PageContext) -> Response:
    table = _table(ctx)
    form = _enabling_form(table)
    kind = ctx.form.get("type", "") if ctx.is_post else "kv-v2"
    if ctx.is_post and (config := form.take(ctx)) is not None:
        path = config.pop("path", "").strip("/") or kind
        body = {"type": kind, "description": config.pop("description", ""), "config": config}
        if not kind:
            form.reject(InvalidRequest("choose a type"))
        elif reply := await table.enable(ctx, form, path, body):
            await ctx.load_mounts()
            address = await _address_after_enabling(ctx, table, path)
            return ctx.redirect(address, f"Enabled {table.prefix}{path}/.", reply.warnings)
        elif "path" in form.error or "mount" in form.error:  # An error about the path belongs beside its field.
            form.controls["path"].error = form.error
            form.error = ""
    types = await _offered_types(table)
    values = {"table": table, "form": form, "types": types, "chosen": kind}
    return ctx.render("mounts/new.html", status=form.status, list_address=await _list_address(ctx, table), **values)


def _enabling_form(table: Table) -> Form:
    path_field = Field("path", description="Where clients reach it; by default, the name of its type.")
    fields = [path_field, _DESCRIPTION, *_settings(is_auth=table.is_auth)]
    first = ["path", "description"]
    if table.is_auth:
        fields = [_LISTING if field.name == _LISTING.name else field for field in fields]
        first.append(_LISTING.name)
    return Form(fields, first=first)


async def _address_after_enabling(ctx: PageContext, table: Table, path: str) -> str:
    """Return the nearest page that the token may open: the new mount's, the list, or the start page."""
    if address := await _address(ctx, f"{table.prefix}{path}/"):
        return address
    return await _list_address(ctx, table) or ctx.url("")


async def _offered_types(table: Table) -> list[tuple[str, str, str]]:
    """Return the name, the icon and the summary of each type that can be enabled."""
    summary_by_name = await asyncio.to_thread(summaries, table.registry)
    names: list[str] = [name for name in _FIRST_TYPES if name in summary_by_name]
    names += [name for name in summary_by_name if name not in _FIRST_TYPES]
    return [
        (name, navigation.icon_of(Mount(table.prefix, name)), summary_by_name[name])
        for name in names
        if name not in BUILT_IN_TYPES
    ]


@page("sys/auth/{path...}/tune")
@page("sys/mounts/{path...}/tune")
@action("sys/auth/{path...}/tune", "tune")
@action("sys/mounts/{path...}/tune", "tune")
async def tune(ctx: PageContext, path: str) -> Response:
    mount, form = await _tuning(ctx, path)
    if ctx.is_post and (values := form.take(ctx)) is not None:
        reply = await form.send(ctx, ctx.path, _changes(form, values))
        if reply:
            return ctx.redirect(ctx.url(ctx.path), "Saved the settings.", reply.warnings)
    return await _render_tuning(ctx, mount, form)


@action("sys/mounts/{path...}/tune", "upgrade")
async def upgrade(ctx: PageContext, path: str) -> Response:
    reply = await ctx.api.write(ctx.path, {"options": {"version": "2"}})
    return ctx.redirect(ctx.url(ctx.path), f"Upgraded {path}/ to version 2.", reply.warnings)


@action("sys/auth/{path...}/tune", "move")
@action("sys/mounts/{path...}/tune", "move")
async def move(ctx: PageContext, path: str) -> Response:
    """Move a mount. A rejection is shown in the dialog, which keeps the typed path."""
    table = _table(ctx)
    target = clean_value(ctx.form.get("to", "")).strip("/").removeprefix(table.prefix)
    if not target:
        raise InvalidRequest("enter the new path")
    address = await _list_address(ctx, table) or ctx.url("")  # the session's token may end with the move
    await ctx.api.write(_REMOUNT, {"from": table.prefix + path, "to": table.prefix + target})
    return ctx.redirect(address, f"Moved {table.prefix}{path}/ to {table.prefix}{target}/.")


@action("sys/auth/{path...}/tune", "disable")
@action("sys/mounts/{path...}/tune", "disable")
async def disable(ctx: PageContext, path: str) -> Response:
    check_confirmed(ctx, path)
    table = _table(ctx)
    address = await _list_address(ctx, table) or ctx.url("")  # the session's token may end with its auth method
    reply = await ctx.api.delete(f"{table.path}/{path}")
    return ctx.redirect(address, f"Disabled {table.prefix}{path}/.", reply.warnings)


def _table(ctx: PageContext) -> Table:
    return METHODS if ctx.path.startswith(METHODS.path) else ENGINES


def _mounts(table: Table, described: Mapping[str, Any]) -> list[Mount]:
    # `described` is the API's response for one table, but `mounts_of` takes both.
    if table.is_auth:
        return mounts_of({"auth": described, "secret": {}})
    return mounts_of({"auth": {}, "secret": described})


async def _address(ctx: PageContext, path: str) -> str:
    """Return the address of a mount's own page; empty if the token has no access to the mount."""
    return ctx.url(path) if await ctx.mounts.at(path) else ""


async def _list_address(ctx: PageContext, table: Table) -> str:
    return ctx.url(table.path) if (await ctx.api.permissions([table.path])).allows(table.path, "read") else ""


def _settings(*, is_auth: bool) -> list[Field]:
    """Return the declared settings that apply to a mount. The lockout has fields of its own."""
    without = {"user_lockout_config", "plugin_version"}
    if not is_auth:
        without.add("token_type")
    fields = (field for field in fields_of(Settings) if field.name not in without)
    return [structs.replace(field, choices=_CHOICES.get(field.name, ())) for field in fields]


async def _tuning(ctx: PageContext, path: str) -> tuple[Mount, Form]:
    """Return a mount, and the form of its settings. `Mount.kind` is empty if the token may read only these settings."""
    table = _table(ctx)
    full_path = f"{table.prefix}{path}/"
    try:
        saved = await ctx.api.read(ctx.path)
    except InvalidRequest:
        raise NotFound(f"nothing is mounted at {full_path}") from None
    mount = await ctx.mounts.at(full_path)
    if mount is None:
        # The token cannot use the mount, but may be allowed to read the table. This fetches only the entry for `path/`: the
        # dot sorts just before the slash, and U+10FFFF is the last character, so `path/` is the first path after this text.
        described = await ctx.api.try_read(table.path, after=f"{path}.\U0010ffff", limit=1) or {}
        mount = mount_at(_mounts(table, described), full_path) or Mount(full_path, "")
    fields = [_DESCRIPTION, *_settings(is_auth=mount.is_auth)]
    if mount.path in FIXED_PATHS:  # Some settings of the built-in mounts, such as `sys/`, cannot be changed.
        fixed = {"token_type", "trim_request_trailing_slashes"}
        if not mount.is_auth:
            fixed |= {"description", *_LIFETIMES}
        fields = [field for field in fields if field.name not in fixed]
    if mount.is_auth and mount.engine and mount.engine.has_lockout:
        fields += [field for field in fields_of(LockoutFields) if field.name in _LOCKOUT]
    # The form needs the saved values as people type them, and under the names of a write. For a lockout, 0 means not set.
    saved |= {name: filters.typed_duration(saved[name]) for name in _LIFETIMES}
    saved |= {name: saved.get(shown) or None for name, shown in _LOCKOUT.items()}
    return mount, Form(fields, first=("description", *_LIFETIMES, "listing_visibility"), saved=saved)


def _changes(form: Form, values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the body of a request with only the changed fields.

    If a mount has no lifetimes of its own, the form shows those of the system. Sent back, they would become the mount's own.
    """
    changes = {name: value for name, value in values.items() if value != form.controls[name].saved}
    for name in _LIFETIMES:
        if changes.get(name) == "":  # An emptied lifetime returns to the system's default.
            changes[name] = "system"
    lockout = {}
    for name in _LOCKOUT:
        if name in changes:
            lockout[name] = changes.pop(name)
    if lockout:
        changes["user_lockout_config"] = lockout
    return changes


async def _render_tuning(ctx: PageContext, mount: Mount, form: Form) -> Response:
    table = _table(ctx)
    disabling_path = table.path_of(mount)
    permissions = await ctx.api.permissions([table.path, disabling_path, ctx.path, _REMOUNT])
    is_in_table = mount.is_auth == table.is_auth  # An auth method can also be tuned at sys/mounts/auth/NAME/tune.
    is_removable = is_in_table and mount.path not in FIXED_PATHS
    can_disable = is_removable and table.allows(permissions, disabling_path, "delete")
    return ctx.render(
        "mounts/tune.html",
        status=form.status,
        table=table,
        mount=mount,
        form=form,
        settings=[(each.label, each.saved) for each in form.controls.values() if each.saved is not None],
        address=await _address(ctx, mount.path),
        list_address=permissions.allows(table.path, "read") and ctx.url(table.path),
        can_tune=table.allows(permissions, ctx.path, "update"),
        can_move=is_removable and permissions.allows_with_sudo(_REMOUNT, "update"),
        can_disable=can_disable,
        contents=await contents_of(ctx, mount) if can_disable else [],
    )
