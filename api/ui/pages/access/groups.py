"""A group with its members, parents and alias. Members are added by name or alias.

The API replaces a group's members as a whole. So each change starts from a fresh read, never from the page that was shown.
"""

from typing import Final

from msgspec import structs
from starlette.responses import Response

from conclave.api.ui.context import PageContext
from conclave.api.ui.forms import Form, references
from conclave.api.ui.mounts import Mount
from conclave.api.ui.pages import answers
from conclave.api.ui.pages.access import identities, related
from conclave.api.ui.pages.access.aliases import AliasForm
from conclave.api.ui.pages.access.identities import ENTITY, GROUP, Kind
from conclave.api.ui.pages.access.related import Details
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.descriptions import Field
from conclave.sdk.fields.marks import GROUPS
from conclave.sdk.names import METHODS_WITH_GROUPS

_MEMBERS: Final = {ENTITY: "member_entity_ids", GROUP: "member_group_ids"}
_ADDED_BY: Final = {"add-member": ENTITY, "add-subgroup": GROUP}
_ADD_MEMBER: Final = "sys/access/add-member"


@identities.record_page(GROUP)
@identities.record_action("add-alias", GROUP)
@identities.record_action("add-member", GROUP)
@identities.record_action("add-subgroup", GROUP)
@identities.record_action("add-provider-group", GROUP)
async def show_group(ctx: PageContext, key: str) -> Response:
    group = await identities.read(ctx, key)
    alias_form, forms = await AliasForm.fetch(ctx), {kind: _member_form(kind) for kind in _MEMBERS}
    provider_form = _provider_form(alias_form.methods)
    if ctx.form.get("action") == "add-provider-group":
        if (values := provider_form.take(ctx)) and (
            sent := await answers.review(ctx, provider_form, _ADD_MEMBER, values | {"group": group["name"]})
        ):
            return sent
    elif ctx.is_post:
        kind = _ADDED_BY.get(ctx.form["action"])
        if added := await (_add_member(ctx, group, kind, forms[kind]) if kind else alias_form.add(ctx, group)):
            return added
    members = {kind.list_path + each: kind for kind in _MEMBERS for each in _member_ids(group, kind)}
    shown, next_after = await _page_of_members(ctx, group)
    parents = [GROUP.list_path + each for each in group["parent_group_ids"] or ()][: related.ROWS_MAX]
    permissions = await ctx.api.permissions([*shown, *parents, *identities.paths_of(ctx, group)])
    if group["type"] == "internal" and permissions.allows(ctx.path, "update"):
        for form in forms.values():
            await form.load(ctx)
    links = await identities.links(ctx, permissions, shown)
    return await identities.render(
        ctx,
        group,
        permissions,
        status=max(form.status for form in (alias_form, provider_form, *forms.values())),
        alias_form=alias_form,
        member_form=forms[ENTITY],
        subgroup_form=forms[GROUP],
        provider_form=provider_form,
        members=[(members[path], path.rpartition("/")[2], link) for path, link in links.items()],
        member_count=len(members),
        next_after=next_after,
        grants=await answers.grants_of(ctx, [group["name"]]) if parents else [],  # A parent group holds them.
        parents=list((await identities.links(ctx, permissions, parents)).values()),
    )


async def _page_of_members(ctx: PageContext, group: Details) -> tuple[list[str], str]:
    """Return the paths of a page of members, and the next `after`. They are paged by name, or by id if there are many."""
    paths: dict[str, str] = {}
    for kind in _MEMBERS:
        ids = _member_ids(group, kind)
        options = await references.with_ids(ctx, kind.reference, ids) if len(ids) <= references.OPTIONS_MAX else []
        names = {each.id: each.label.casefold() for each in options}
        paths |= {f"{names.get(each, '')} {each}".strip(): kind.list_path + each for each in ids}
    keys, next_after = related.page_of(ctx, paths)
    return [paths[key] for key in keys], next_after


def _member_form(kind: Kind) -> Form:
    field = answers.MEMBER if kind is ENTITY else Field("name", label="Subgroup", refers_to=GROUPS)
    return Form([structs.replace(field, is_required=True)])


def _provider_form(mounts: list[Mount]) -> Form:
    providers = tuple(each.path for each in mounts if each.kind.removeprefix("auth/") in METHODS_WITH_GROUPS)
    return Form(
        [Field("provider", is_required=True, choices=providers), Field("name", label="Its group", is_required=True)]
    )


async def _add_member(ctx: PageContext, group: Details, kind: Kind, form: Form) -> Response | None:
    values = form.take(ctx)
    if values is None:
        return None
    try:
        member = await identities.find_option(ctx, kind, values["name"])
    except InvalidRequest as error:
        form.reject(error, "name")
        return None
    before = _member_ids(await identities.read(ctx, group["name"]), kind)  # the search may have taken a while
    if member is None and kind is ENTITY:  # A user or role that has never logged in needs an entity first.
        return await answers.review(ctx, form, _ADD_MEMBER, values | {"group": group["name"]})
    if member is None:
        form.reject(InvalidRequest("no group has this name"), "name")
    elif member.id in before:
        form.reject(InvalidRequest(f"this {kind.name} is already a member"), "name")
    elif reply := await form.send(ctx, ctx.path, {_MEMBERS[kind]: [*before, member.id]}):
        return ctx.redirect(ctx.url(ctx.path), f"Added {member.login or member.name}.", reply.warnings)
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
