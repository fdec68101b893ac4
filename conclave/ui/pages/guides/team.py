"""Onboards a team: a group, its members, and a grant of a folder.

The *grant* gives the group access to a folder of a key/value engine, through `sys/access/grant`.

The setup takes several writes, and may be interrupted between them. So the group's metadata has a digest of the form's
values: its *mark*. Submitting the same values again finishes the setup, while other values leave the group alone.

Members join through the route of `group add-member`. Where that command would ask for a confirmation, this page shows a
*review*: the result of a dry run, with a button that submits the form again with the field `reviewed`. The grant comes last,
so that its response says what each member gains.
"""

import hashlib
import json
from contextlib import suppress
from typing import Any, Final

from starlette.responses import Response

from conclave.client.applications.platforms import check_plain
from conclave.client.applications.steps import GRANT, GRANT_WRITES, Writes, folder_of
from conclave.client.errors import UsageError
from conclave.core.policy.store import RESERVED
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.sdk.fields import marks
from conclave.sdk.fields.descriptions import Field
from conclave.sdk.names import METHODS_WITH_GROUPS
from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.mounts import Mount
from conclave.ui.pages import answers
from conclave.ui.pages.access import membership
from conclave.ui.pages.guides.folders import FOLDER, PageApi, check_folder, stores_of
from conclave.ui.routing import action, page

PATH: Final = "sys/guides/team"
OWN_ENGINE: Final = "A new engine with the team's name"
_NO_PROVIDER: Final = "None"


@page(PATH)
@action(PATH, "create")
async def onboard(ctx: PageContext) -> Response:
    form = _form(await ctx.mounts.all("auth", "secret"))
    await form.load(ctx)
    values = form.take(ctx) if ctx.is_post else None
    # `take` returns None for invalid input, and `resolve` False for a rejected name. The form is then shown again.
    if values is not None and await form.resolve(ctx, values):
        try:
            return await _create(PageApi(ctx, form.warnings), form, values)
        except InvalidRequest as error:
            form.reject(error)
        except UsageError as error:
            form.reject(InvalidRequest(str(error)))
    return ctx.render("guides/team.html", status=form.status, form=form)


def _form(mounts: list[Mount]) -> Form:
    engines = (*stores_of(mounts), OWN_ENGINE)
    providers = tuple(each.path for each in mounts if each.kind.removeprefix("auth/") in METHODS_WITH_GROUPS)
    fields = [
        Field("name", description="Of the team's group, such as `payments`.", is_required=True),
        membership.MEMBERS,
        Field("engine", choices=engines, is_required=True),
        FOLDER,
        Field(
            "level",
            description="With `write`, members can change secrets, which destroys the oldest of ten versions by default. "
            "With `manage`, they can destroy any version.",
            choices=("read", "write", "manage"),
            is_required=True,
        ),
        Field(
            "further_policies",
            kind="array",
            item_kind="string",
            description="Members get these, too.",
            refers_to=marks.POLICIES,
        ),
    ]
    if providers:
        fields += [
            Field(
                "provider_group",
                description="Optional: a group at your identity provider, whose members join at their next login. "
                "An OIDC role needs a groups claim for that.",
            ),
            Field(
                "provider",
                description="The auth method that reports this group.",
                choices=(_NO_PROVIDER, *providers),
                is_required=True,
            ),
        ]
    proposed = {
        "engine": engines[0],
        "level": "manage",
        "provider": providers[0] if len(providers) == 1 else _NO_PROVIDER,
    }
    return Form(fields, first=[field.name for field in fields], proposed=proposed)


async def _create(api: PageApi, form: Form, values: dict[str, Any]) -> Response:
    name = values["name"].lower()
    members = await _members(api.ctx, values)
    _check(values)
    mark = {"guided_setup": hashlib.sha256(json.dumps(values).encode()).hexdigest()[:16]}
    path = f"identity/group/name/{name}"
    saved = await api.read(path)
    if saved and saved["metadata"] != mark:
        raise InvalidRequest("name is in use by a group; choose another")
    folder, enabling = await _place(api, form, values)
    # Check the token's rights before the first write. `enabling` has the body for each path, or is empty.
    await api.require(path, *enabling, *GRANT_WRITES)
    if values.get("provider_group"):
        await api.require("identity/group-alias")
    # The group is created before the review, because a dry run can only judge the further policies of a group that exists.
    # Without members, the group has no effect.
    group = saved or await api.write(path, {"policies": values.get("further_policies", []), "metadata": mark})
    try:
        previews = [await membership.preview(api.ctx, name, member) for member in members]
        if "reviewed" not in api.ctx.form and any(map(membership.needs_review, previews)):
            await _discard(api.ctx, path, is_new=not saved)
            return answers.review_page(api.ctx, membership.combined(previews))
        results = [await api.write(membership.ADD, {"group": name, **member}) for member in members]
        for mount, body in enabling.items():
            await api.write(mount, body)
        results.append(await api.write(GRANT, {"group": name, "level": values["level"], "path": folder}))
    except InvalidRequest, PermissionDenied:
        await _discard(api.ctx, path, is_new=not saved)
        raise
    return api.ctx.render(
        "guides/team_created.html",
        given=values,
        name=name,
        folder=folder,
        group_id=group["id"],
        warnings=list(dict.fromkeys(api.warnings)),
        answer=membership.combined([answers.Answer(each) for each in results]),
    )


def _check(values: dict[str, Any]) -> None:
    check_plain({key: values[key] for key in ("name", "folder") if values.get(key)})
    membership.check_group_name(values["name"])
    if reserved := RESERVED.intersection(map(str.lower, values.get("further_policies", ()))):
        raise InvalidRequest(f"further_policies cannot include {min(reserved)}")


async def _members(ctx: PageContext, values: dict[str, Any]) -> list[membership.Member]:
    members = [await membership.member_in(ctx, each) for each in values.get("members", ())]
    if not values.get("provider_group"):
        return members
    if values["provider"] == _NO_PROVIDER:
        raise InvalidRequest("provider is required for a provider's group")
    return [*members, {"name": values["provider_group"], "provider": values["provider"]}]


async def _discard(ctx: PageContext, path: str, *, is_new: bool) -> None:
    """Delete a group that this request has created. Otherwise its mark would reject a next attempt with other values."""
    if is_new:
        with suppress(PermissionDenied):
            await ctx.api.delete(path)


async def _place(api: PageApi, form: Form, values: dict[str, Any]) -> tuple[str, Writes]:
    """Return the team's folder, and the write that enables its engine if that is missing."""
    name = values["name"].lower()
    engine = values["engine"]
    if engine != OWN_ENGINE:
        folder = folder_of(values)
    else:
        engine = f"{name}/"
        description = f"The secrets of the team {name}"
        folder = folder_of(values | {"engine": engine}) if values.get("folder") else engine
        if (mount := await api.ctx.mounts.at(engine)) is None:
            return folder, {f"sys/mounts/{name}": {"type": "kv-v2", "description": description}}
        if mount.description != description:  # With this description, it is from an interrupted setup of this team.
            raise InvalidRequest("name is in use by an engine; choose another")
    await check_folder(api, form, folder, engine)
    return folder, {}
