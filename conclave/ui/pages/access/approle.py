"""The pages of one role of an AppRole method, with its role id and its secret ids.

The pages that list, create and edit roles are generated from the engine's declarations (`ui/pages/declared/`).
Each page here first asks what the person's token may do at the paths that it links to, and offers only that.
"""

from contextlib import suppress
from typing import Final

from starlette.responses import PlainTextResponse, Response

from conclave.formats.durations import parse_seconds
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.descriptions import Field
from conclave.ui.client import Listing, Reply
from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.navigation import PERSON
from conclave.ui.pages import answers
from conclave.ui.pages.access import owners, related
from conclave.ui.routing import action, page

_ENGINE: Final = "auth/approle"
_OPERATIONS: Final = {
    "role-id": "Change the role ID",
    "custom-secret-id": "Add a chosen secret ID",
    "secret-id/lookup": "Look up a secret ID",
}
"""Rarer tasks, by their path below the role. The role's page only links to their generated pages."""
_WRAP_TTL: Final = Field(
    "wrap_ttl",
    description="With a duration such as `10m`, you get a token that unwraps to the secret ID once, within that time.",
)
_METADATA: Final = Field("metadata", description="Its tokens get this, too.", is_text_map=True, is_multiline=True)
"""The API takes this map as a string of JSON."""


@page("role/{name}", engine=_ENGINE)
async def show_role(ctx: PageContext, name: str) -> Response:
    roles = f"{ctx.mount.path}role/"
    path = _path(ctx, name)
    role = await ctx.api.read(path)
    operations = {f"{path}/{rest}": text for rest, text in _OPERATIONS.items()}
    # `PERSON` is the API path behind the page that shows what a person, or here the role, has access to.
    paths = [PERSON, roles, path, f"{path}/role-id", f"{path}/secret-id", f"{path}/secret-id/", *operations]
    permissions = await ctx.api.permissions(paths + related.policy_paths(role["token_policies"]))
    can_list_secret_ids = permissions.allows(f"{path}/secret-id/", "list")
    can_open_secret_ids = can_list_secret_ids or permissions.allows(f"{path}/secret-id", "update")
    return ctx.render(
        "access/role.html",
        name=name,
        path=path,
        role=role,
        is_disabled=await owners.is_role_disabled(ctx, name),
        settings=related.token_settings(role),
        policies=await related.policy_links(ctx, permissions, role["token_policies"]),
        list_address=permissions.allows(roles, "list") and ctx.url(roles),
        has_secret_ids=can_open_secret_ids and role["bind_secret_id"],
        operations={each: text for each, text in operations.items() if permissions.allows(each, "update")},
        person_address=answers.person_address(ctx, permissions, path),
        can_read_id=permissions.allows(f"{path}/role-id", "read"),
        can_edit=permissions.allows(path, "update"),
        can_delete=permissions.allows(path, "delete"),
    )


@action("role/{name}", "role-id", engine=_ENGINE)
async def reveal_role_id(ctx: PageContext, name: str) -> Response:
    """Return the role id, which is the whole credential of a role without secret ids."""
    return PlainTextResponse((await ctx.api.read(f"{_path(ctx, name)}/role-id"))["role_id"])


@action("role/{name}", "delete", engine=_ENGINE)
async def delete_role(ctx: PageContext, name: str) -> Response:
    roles = f"{ctx.mount.path}role/"
    can_list = (await ctx.api.permissions([roles])).allows(roles, "list")
    reply = await ctx.api.delete(_path(ctx, name))
    return ctx.redirect(ctx.url(roles if can_list else ctx.mount.path), f"Deleted the role {name}.", reply.warnings)


@page("role/{name}/secret-id", engine=_ENGINE)
@action("role/{name}/secret-id", "generate", engine=_ENGINE)
async def secret_ids(ctx: PageContext, name: str) -> Response:
    """Show the role's secret ids by their accessors, with a form for a new one. On a POST, generate that one first."""
    roles = f"{ctx.mount.path}role/"
    path = _path(ctx, name)
    generation = f"{path}/secret-id"
    lookup = f"{path}/secret-id-accessor/lookup"
    destruction = f"{path}/secret-id-accessor/destroy"
    permissions = await ctx.api.permissions([roles, path, generation, f"{generation}/", lookup, destruction])
    form = Form.of(ctx.mount, f"role/{name}/secret-id", extra=[_WRAP_TTL, _METADATA], first=["wrap_ttl"])
    result = await _generate(ctx, form, generation) if ctx.is_post else None
    can_generate = permissions.allows(generation, "update")
    # A token that may neither list nor generate tries the list anyway, so that the API denies the page.
    can_list = permissions.allows(f"{generation}/", "list") or not can_generate
    after = ctx.query.get("after", "")
    listing = Listing(names=[], info={}, next_after="")
    if can_list:
        listing = await ctx.api.listing(generation, after, related.ROWS_MAX)
    accessors = listing.names if permissions.allows(lookup, "update") else ()
    return ctx.render(
        "access/secret_ids.html",
        status=form.status,
        name=name,
        path=path,
        form=form,
        result=result,
        listing=listing,
        details=await related.look_up_all(ctx, lookup, "secret_id_accessor", accessors),
        list_address=permissions.allows(roles, "list") and ctx.url(roles),
        can_read=permissions.allows(path, "read"),
        can_list=can_list,
        can_generate=can_generate,
        can_destroy=permissions.allows(destruction, "update"),
    )


async def _generate(ctx: PageContext, form: Form, path: str) -> Reply | None:
    """Return the reply with the new secret id; None if the input is not accepted, and `form` then shows why."""
    values = form.take(ctx)
    if values is None:
        return None
    try:
        wrap_ttl_seconds = _wrap_seconds(values.pop("wrap_ttl", ""))
        return await ctx.api.write(path, values, wrap_ttl_seconds=wrap_ttl_seconds)
    except InvalidRequest as error:
        form.reject(error)
        return None


def _wrap_seconds(text: str) -> int:
    if not text:
        return 0
    with suppress(ValueError):
        if (seconds := parse_seconds(text)) > 0:
            return seconds
    raise InvalidRequest("wrap_ttl must be a positive duration, such as 10m")


@action("role/{name}/secret-id", "destroy", engine=_ENGINE)
async def destroy_secret_id(ctx: PageContext, name: str) -> Response:
    body = {"secret_id_accessor": ctx.form.get("accessor", "")}
    await ctx.api.write(f"{_path(ctx, name)}/secret-id-accessor/destroy", body)
    return ctx.redirect(ctx.url(ctx.path), "Destroyed the secret ID.")


def _path(ctx: PageContext, name: str) -> str:
    return f"{ctx.mount.path}role/{name}"
