"""The page of members: who has access to a kv folder or secret, a role or a key, with forms to grant and remove access.

A *grant* gives its *subject* (a person, a group or a role) one *level* of access, such as `read`, at one path. The subjects
are the *members*. The page's address has the path as a grant names it: `secret/shop/db`, without kv's `data/`.

Policies can give access, too. So the page also asks `sys/access/who` for all *holders* of access, and shows those who are not
just members. `pages/answers.py` sends such questions, and shows a dry run of each change for a review.
"""

from collections.abc import Iterable
from typing import Any, Final

from starlette.responses import Response

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.descriptions import Field
from conclave.sdk.fields.marks import GROUPS
from conclave.sdk.names import GRANT_POLICIES
from conclave.ui.client import Permissions
from conclave.ui.context import PageContext
from conclave.ui.forms import Form, references
from conclave.ui.navigation import PERSON, POLICIES, WHO
from conclave.ui.pages import answers
from conclave.ui.pages.kv.store import KINDS, Store, is_folder
from conclave.ui.routing import ANY_ENGINE, action, page

ROWS_AT_FIRST: Final = 50
"""The number of grants that are shown until somebody asks for all."""

type Row = dict[str, Any]


@page("{name...}", view="members", engine=ANY_ENGINE)
@action("{name...}", "grant", engine=ANY_ENGINE)
@action("{name...}", "remove-grant", engine=ANY_ENGINE)
async def show_members(ctx: PageContext, name: str) -> Response:
    path = ctx.mount.path + name
    limit = 0 if "all" in ctx.query else ROWS_AT_FIRST  # 0 means no limit.
    found = await ctx.api.read("sys/access/grants", path=path, limit=limit)
    form = _form(found["levels"])
    removal = Form([])  # It has no fields, and only carries the error of a removal.
    response = None
    match ctx.form.get("action"):
        case "grant":
            response = await _grant(ctx, form, path)
        case "remove-grant":
            response = await _remove(ctx, removal, path)
    if response is not None:
        return response
    await form.load(ctx)
    any_grant = POLICIES + GRANT_POLICIES
    permissions = await ctx.api.permissions([WHO, PERSON, any_grant])
    store = Store(ctx) if ctx.mount.kind in KINDS else None  # Only a kv mount has one.
    others = await _who_has_access(ctx, permissions)
    secret = None
    if store:
        if not is_folder(name):
            secret = await store.secret(name)
        crumbs = (await store.crumbs_below(name))[:-1]
    else:
        crumbs = [*ctx.mount_trail(), (name, ctx.url(path))]
    # The grants at this very path come first.
    grants = sorted(found["grants"], key=lambda each: (each["path"] != path, each["path"]))
    return ctx.render(
        "kv/members.html",
        status=max(form.status, removal.status),
        path=path,
        name=name,
        store=store,
        secret=secret,
        crumbs=crumbs,
        answer=answers.Answer(found),
        grants=grants,
        form=form,
        removal=removal,
        others=others,
        holders=_without_members(others.data.get("holders", ()), found["grants"]),
        can_grant=permissions.allows(any_grant, "create", "update"),
        can_show_people=permissions.allows(PERSON, "read"),
    )


async def _who_has_access(ctx: PageContext, permissions: Permissions) -> answers.Answer:
    """Ask who may send the typical request for the page's object, such as a read of a secret.

    The answer is empty if the token may not ask. With many entities or tokens, the server skips the search, and the page
    offers a link with `others` in its query, which insists on it.
    """
    use = answers.main_use(ctx)
    if not (use and permissions.is_known and permissions.allows(WHO, "read")):
        return answers.Answer()
    question = {**use, "limit": answers.ROWS_MAX, "only_if_quick": "others" not in ctx.query}
    return await answers.ask(ctx, WHO, question)


def _without_members(holders: Iterable[Row], grants: list[Row]) -> list[Row]:
    """Return those who have access otherwise than as the subject of a listed grant.

    A holder's `through` has its *ways* to the access: each is a policy or grant, with the sources from which the holder has
    it. The grant's name alone does not show that the holder is a member, because that name can also be among the policies of
    another user, group or token. So one of the sources must be the grant's subject.
    """
    sources = {each["policy"]: _source_of(each) for each in grants}

    def is_listed(way: Row) -> bool:
        start = sources.get(way["policy"])
        if start is None:  # This policy is not a listed grant.
            return False
        # Both texts end with a space, so that "group ops" does not match "group ops2".
        return any(f"{each} ".startswith(start) for each in way["sources"])

    return [each for each in holders if not all(map(is_listed, each["through"]))]


def _source_of(grant: Row) -> str:
    """Return how `sys/access/who` starts to name the subject of a grant."""
    match grant["kind"]:
        case "group":
            return f"group {grant['name']} "
        case "role":
            return "role "
    return "entity "


def _form(levels: list[str]) -> Form:
    meaning = (
        "`write` destroys old values by replacing them, after ten versions by default. `manage` can destroy any."
        if "write" in levels
        else ""
    )
    fields = [
        answers.MEMBER,
        Field("group", label="Or a group", refers_to=GROUPS),
        Field("level", description=meaning, choices=tuple(levels), is_required=True),
        Field(
            "approval",
            label="Approving group",
            description="Optional. One of them must approve each use.",
            refers_to=GROUPS,
        ),
        Field("ttl", label="Lifetime", description="Optional. The access then ends by itself.", is_seconds=True),
    ]
    return Form(fields, first=[each.name for each in fields], proposed={"level": next(iter(levels), "")})


async def _grant(ctx: PageContext, form: Form, path: str) -> Response | None:
    values = form.take(ctx)
    if values is None:
        return None
    subject_fields = values.keys() & {"name", "group"}
    if len(subject_fields) != 1:
        form.reject(InvalidRequest("enter either a person or application, or a group"), "name")
        return None
    if "name" in values:
        values["name"] = references.name_in(values["name"])
    # A member has one level here. Access for a while comes on top of it, so that its end takes nothing else away.
    is_permanent = "ttl" not in values
    return await answers.review(ctx, form, "sys/access/grant", values | {"path": path, "replace": is_permanent})


async def _remove(ctx: PageContext, form: Form, path: str) -> Response | None:
    if form.take(ctx) is None:
        return None
    field = "group" if ctx.form.get("kind") == "group" else "name"
    return await answers.review(ctx, form, "sys/access/remove", {field: ctx.form.get("subject", ""), "path": path})
