"""The page of a group, with its members, parents and alias.

Each change of members has a *review*: the first post only shows what would change. That page posts the form again with the
field `reviewed`, which makes the change.

A member is a person or a subgroup. A *provider's group* is a subgroup that stands for a group in an external system, such as
LDAP. People and providers' groups join and leave through the routes `sys/access/add-member` and `remove-member`
(`membership.py`). These routes take no other subgroups. For those, the page replaces the group's whole list of subgroups,
starting from a fresh read, never from the page that was shown.
"""

from typing import Final

from msgspec import structs
from starlette.responses import Response

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.descriptions import Field
from conclave.sdk.fields.marks import GROUPS
from conclave.sdk.names import METHODS_WITH_GROUPS
from conclave.ui.context import PageContext
from conclave.ui.forms import Form, references
from conclave.ui.mounts import Mount
from conclave.ui.pages import answers
from conclave.ui.pages.access import identities, membership, related
from conclave.ui.pages.access.aliases import AliasForm
from conclave.ui.pages.access.identities import ENTITY, GROUP, Kind
from conclave.ui.pages.access.related import Details

_MEMBERS: Final = {ENTITY: "member_entity_ids", GROUP: "member_group_ids"}
"""The field of a group for each kind of member."""
_SUBGROUP_CAVEAT: Final = "For a subgroup, this review does not list who gains or loses access."


@identities.record_page(GROUP)
@identities.record_action("add-alias", GROUP)
@identities.record_action("add-member", GROUP)
@identities.record_action("add-subgroup", GROUP)
@identities.record_action("add-provider-group", GROUP)
@identities.record_action("remove-member", GROUP)
async def show_group(ctx: PageContext, key: str) -> Response:
    group = await identities.read(ctx, key)
    alias_form = await AliasForm.fetch(ctx)
    forms = {
        "add-member": Form([structs.replace(answers.MEMBER, is_required=True)]),
        "add-subgroup": Form([Field("name", label="Subgroup", refers_to=GROUPS, is_required=True)]),
        "add-provider-group": _provider_form(alias_form.methods),
        "remove-member": Form([]),
    }
    if ctx.is_post:
        form = forms.get(ctx.form["action"])
        if form:
            response = await _change_members(ctx, group, form)
        else:  # "add-alias"
            response = await alias_form.add(ctx, group)
        if response:  # Otherwise the form has an error, and the page shows it.
            return response
    kinds_by_path = {kind.list_path + each: kind for kind in _MEMBERS for each in _member_ids(group, kind)}
    shown, next_after = await _page_of_members(ctx, group)
    parents = [GROUP.list_path + each for each in group["parent_group_ids"] or ()][: related.ROWS_MAX]
    by_name = GROUP.names_path + group["name"]  # The membership routes check the token's rights at this path.
    permissions = await ctx.api.permissions([by_name, *shown, *parents, *identities.paths_of(ctx, group)])
    can_change_members = group["type"] == "internal" and permissions.allows(by_name, "update")
    if can_change_members:
        for form in forms.values():
            await form.load(ctx)
    links = await identities.links(ctx, permissions, shown)
    return await identities.render(
        ctx,
        group,
        permissions,
        status=max(form.status for form in (alias_form, *forms.values())),
        alias_form=alias_form,
        forms=forms,
        can_change_members=can_change_members,
        members=[(kinds_by_path[path], path.rpartition("/")[2], link) for path, link in links.items()],
        member_count=len(kinds_by_path),
        next_after=next_after,
        grants=await answers.grants_of(ctx, group["name"]),
        parents=list((await identities.links(ctx, permissions, parents)).values()),
    )


async def _page_of_members(ctx: PageContext, group: Details) -> tuple[list[str], str]:
    """Return the paths of a page of members, and the next `after`. They are paged by name, or by id if there are many."""
    paths: dict[str, str] = {}  # by the key for sorting and paging: "NAME ID", or only the id without a name
    for kind in _MEMBERS:
        ids = _member_ids(group, kind)
        options = await references.with_ids(ctx, kind.reference, ids) if len(ids) <= references.OPTIONS_MAX else []
        names = {each.id: each.label.casefold() for each in options}
        paths |= {f"{names.get(each, '')} {each}".strip(): kind.list_path + each for each in ids}
    keys, next_after = related.page_of(ctx, paths)
    return [paths[key] for key in keys], next_after


def _provider_form(mounts: list[Mount]) -> Form:
    providers = tuple(each.path for each in mounts if each.kind.removeprefix("auth/") in METHODS_WITH_GROUPS)
    return Form(
        [Field("provider", is_required=True, choices=providers), Field("name", label="Its group", is_required=True)]
    )


async def _change_members(ctx: PageContext, group: Details, form: Form) -> Response | None:
    """Show the review of a submitted form, or make the reviewed change; None if the form has an error."""
    values = form.take(ctx)
    if values is None:
        return None
    try:
        match ctx.form["action"]:
            case "remove-member":
                return await _remove(ctx, group, form, ctx.form.get("member", ""))
            case "add-subgroup":
                return await _add_subgroup(ctx, group, form, values["name"])
            case "add-member":
                values = await membership.member_in(ctx, values["name"])
    except InvalidRequest as error:
        form.reject(error, "name")
        return None
    return await answers.review(ctx, form, membership.ADD, values | {"group": group["name"]})


async def _add_subgroup(ctx: PageContext, group: Details, form: Form, name: str) -> Response | None:
    found = await identities.find_option(ctx, GROUP, name)
    if found is None:
        raise InvalidRequest("no group has this name")
    return await _change_subgroup(ctx, group, form, found.id, joins=True)


async def _remove(ctx: PageContext, group: Details, form: Form, member_id: str) -> Response | None:
    if member_id in _member_ids(group, GROUP):
        return await _change_subgroup(ctx, group, form, member_id, joins=False)
    if member_id not in _member_ids(group, ENTITY):
        return ctx.redirect(ctx.url(ctx.path), "This member has already been removed.")
    return await answers.review(ctx, form, membership.REMOVE, {"group": group["name"], "name": member_id})


async def _change_subgroup(
    ctx: PageContext, group: Details, form: Form, subgroup_id: str, *, joins: bool
) -> Response | None:
    path = GROUP.list_path + subgroup_id
    subgroup = (await related.read_all(ctx, await ctx.api.permissions([path]), [path])).get(path, {})
    alias = subgroup.get("alias") or {}
    if alias.get("mount_type") in METHODS_WITH_GROUPS:  # It is a provider's group.
        fields = {"group": group["name"], "name": alias["name"], "provider": alias["mount_path"]}
        return await answers.review(ctx, form, membership.ADD if joins else membership.REMOVE, fields)
    # Read the group again, because its subgroups may have changed during the searches.
    before = _member_ids(await identities.read(ctx, group["name"]), GROUP)
    if joins and subgroup_id in before:
        raise InvalidRequest("this group is already a member")
    if subgroup_id == group["id"]:
        raise InvalidRequest("a group cannot be its own subgroup")
    answer = _subgroup_review(group["name"], subgroup.get("name", subgroup_id), joins=joins)
    if "reviewed" not in ctx.form:
        return answers.review_page(ctx, answer)
    after = [each for each in before if each != subgroup_id]
    if joins:
        after.append(subgroup_id)
    reply = await ctx.api.write(ctx.path, {_MEMBERS[GROUP]: after})
    return ctx.redirect(ctx.url(ctx.path), answer.data["summary"], reply.warnings)


def _subgroup_review(group: str, subgroup: str, *, joins: bool) -> answers.Answer:
    """Return the review for a subgroup that the membership routes do not take, in the form of their dry runs."""
    if joins:
        summary = f"The group {subgroup} is a member of {group}."
        note = f"All members of {subgroup} get the access of {group}, and of its parent groups."
    else:
        summary = f"The group {subgroup} is no direct member of {group}."
        note = f"Its members keep the access of {group} if they are also in it directly, or through another group."
    return answers.Answer(
        {"summary": summary, "changed": True, "changes": [], "notes": [note], "caveats": [_SUBGROUP_CAVEAT]}
    )


def _member_ids(group: Details, kind: Kind) -> list[str]:
    return group[_MEMBERS[kind]] or []
