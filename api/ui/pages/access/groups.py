"""A group with its members, parents and alias. Members are added by name or alias.

The API replaces a group's members as a whole. So each change starts from a fresh read, never from the page that was shown.
"""

from typing import Final

from starlette.responses import Response

from conclave.api.ui.context import PageContext
from conclave.api.ui.forms import Form, references
from conclave.api.ui.pages.access import identities, related
from conclave.api.ui.pages.access.aliases import AliasForm
from conclave.api.ui.pages.access.identities import ENTITY, GROUP, Kind
from conclave.api.ui.pages.access.related import Details
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.descriptions import Field
from conclave.sdk.fields.marks import ENTITIES

_MEMBERS: Final = {ENTITY: "member_entity_ids", GROUP: "member_group_ids"}


@identities.record_page(GROUP)
@identities.record_action("add-alias", GROUP)
@identities.record_action("add-member", GROUP)
async def show_group(ctx: PageContext, key: str) -> Response:
    group = await identities.read(ctx, key)
    alias_form, member_form = await AliasForm.fetch(ctx), _member_form()
    if ctx.is_post:
        is_alias = ctx.form["action"] == "add-alias"
        if added := await (alias_form.add(ctx, group) if is_alias else _add_member(ctx, group, member_form)):
            return added
    members = {kind.list_path + each: kind for kind in _MEMBERS for each in _member_ids(group, kind)}
    shown, next_after = related.page_of(ctx, members)
    parents = [GROUP.list_path + each for each in group["parent_group_ids"] or ()][: related.ROWS_MAX]
    permissions = await ctx.api.permissions([*shown, *parents, *identities.paths_of(ctx, group)])
    if group["type"] == "internal" and permissions.allows(ctx.path, "update"):
        member_form.controls["name"].options = await references.suggested(ctx, ENTITIES)
    links = await identities.links(ctx, permissions, shown)
    return await identities.render(
        ctx,
        group,
        permissions,
        status=max(alias_form.status, member_form.status),
        alias_form=alias_form,
        member_form=member_form,
        members=[(members[path], path.rpartition("/")[2], link) for path, link in links.items()],
        member_count=len(members),
        next_after=next_after,
        parents=list((await identities.links(ctx, permissions, parents)).values()),
    )


def _member_form() -> Form:
    kind = Field("kind", choices=tuple(kind.name for kind in _MEMBERS))
    name = Field("name", description="Of a user, an entity or a subgroup.", is_required=True)
    return Form([kind, name], first=("kind", "name"), saved={"kind": ENTITY.name})


async def _add_member(ctx: PageContext, group: Details, form: Form) -> Response | None:
    values = form.take(ctx)
    if values is None:
        return None
    kind = GROUP if values["kind"] == GROUP.name else ENTITY
    try:
        member_id = await identities.find_id(ctx, kind, values["name"])
    except InvalidRequest as error:
        form.reject(error, "name")
        return None
    before = _member_ids(await identities.read(ctx, group["name"]), kind)  # the search may have taken a while
    if not member_id:
        form.reject(InvalidRequest(f"no {kind.name} has this name"), "name")
    elif member_id in before:
        form.reject(InvalidRequest(f"this {kind.name} is already a member"), "name")
    elif reply := await form.send(ctx, ctx.path, {_MEMBERS[kind]: [*before, member_id]}):
        return ctx.redirect(ctx.url(ctx.path), f"Added {values['name']}.", reply.warnings)
    return None


@identities.record_action("remove-member", GROUP)
async def remove_member(ctx: PageContext, key: str) -> Response:
    group, member_id = await identities.read(ctx, key), ctx.form.get("member", "")
    for kind, field in _MEMBERS.items():
        if member_id in (before := _member_ids(group, kind)):
            await ctx.api.write(ctx.path, {field: [each for each in before if each != member_id]})
    return ctx.redirect(ctx.url(ctx.path), "Removed the member.")


def _member_ids(group: Details, kind: Kind) -> list[str]:
    return group[_MEMBERS[kind]] or []
