"""Onboards a team: a place for its secrets, a policy for that place, and a group whose members get the policy.

The writes are not atomic. The group comes last, and each earlier step recognizes its own result, so the same form finishes
an interrupted setup. Nothing that exists is replaced.
"""

import json
import re
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from conclave.api.ui.context import PageContext
from conclave.api.ui.forms import Form
from conclave.api.ui.mounts import Mount
from conclave.api.ui.pages.engines.rights import Rights
from conclave.api.ui.routing import action, page
from conclave.core.policy.store import RESERVED
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.sdk.fields import marks
from conclave.sdk.fields.descriptions import Field

PATH: Final = "sys/guides/team"
OWN_ENGINE: Final = "A new engine with the team's name"
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9_-]{0,63}")
"""Names of policies have no capitals, and a wildcard or a template would widen the rules."""
_GROUPS: Final = "identity/group"
_ALIASES: Final = "identity/group-alias"
_LOOKUP: Final = "identity/lookup/group"
_WITH_GROUPS: Final = frozenset({"auth/github", "auth/jwt", "auth/ldap", "auth/oidc", "auth/okta"})
_WRITING: Final = ["create", "read", "update", "patch", "delete"]
_CAPABILITIES: Final = {
    "kv": {"": ["create", "read", "update", "delete", "list"]},
    "kv-v2": {
        "data/": _WRITING,
        "metadata/": [*_WRITING, "list"],
        "detailed-metadata/": ["list"],
        "subkeys/": ["read"],
        **{area: ["update"] for area in ("delete/", "undelete/", "destroy/", "rotate/")},
    },
}
"""By the kind of mount, and the area in front of a secret's path."""


class Team(NamedTuple):
    name: str
    mount: Mount
    folder: str  # empty in an engine of its own
    may_write: bool

    @property
    def policy_path(self) -> str:
        return f"sys/policies/acl/{self.name}"

    @property
    def policy(self) -> str:
        rules = []
        for area, capabilities in _CAPABILITIES[self.mount.kind].items():
            if granted := [each for each in capabilities if self.may_write or each in ("read", "list")]:
                path = json.dumps(f"{self.mount.path}{area}{self.folder}*", ensure_ascii=False)
                rules.append(f"path {path} {{\n  capabilities = {json.dumps(granted)}\n}}\n")
        return "\n".join(rules)


@page(PATH)
@action(PATH, "create")
async def onboard(ctx: PageContext) -> Response:
    form = _form(await ctx.mounts.all("auth", "secret"))
    await form.load(ctx)
    if ctx.is_post and (values := form.take(ctx)) is not None and await form.resolve(ctx, values):
        try:
            team = await team_of(ctx, values)
            group_id = await _create(ctx, team, values)
        except InvalidRequest as error:
            form.reject(error)
        else:
            return ctx.render(
                "guides/team_created.html",
                team=team,
                group_id=group_id,
                provider_group=values.get("provider_group"),
                warnings=form.warnings,
            )
    return ctx.render("guides/team.html", status=form.status, form=form)


def stores_of(mounts: list[Mount]) -> tuple[str, ...]:
    """Return the paths of the key/value engines, those with versions first."""
    stores = sorted((each for each in mounts if each.kind in _CAPABILITIES), key=lambda each: each.kind == "kv")
    return tuple(each.path for each in stores)


def _form(mounts: list[Mount]) -> Form:
    engines = (*stores_of(mounts), OWN_ENGINE)
    providers = tuple(each.path for each in mounts if each.kind in _WITH_GROUPS)
    fields = [
        Field("name", description="Of the team's group, policy and folder, such as `payments`.", is_required=True),
        Field("members", "array", "string", "People appear here after their first login.", refers_to=marks.ENTITIES),
        Field(
            "engine",
            description="The team gets the folder with its name, with any secrets already in it.",
            choices=engines,
            is_required=True,
        ),
        Field("read_only", "boolean", description="Members may not change or delete the secrets.", default=False),
        Field("further_policies", "array", "string", "Members get these, too.", refers_to=marks.POLICIES),
    ]
    if providers:
        fields += [
            Field(
                "provider_group",
                description="Optional: a group at your identity provider, whose members join at their next login. "
                "An OIDC role needs a groups claim for that.",
            ),
            Field(
                "provider", description="The auth method that reports this group.", choices=providers, is_required=True
            ),
        ]
    proposed = {"engine": engines[0], "provider": "".join(providers[:1])}
    return Form(fields, first=[field.name for field in fields], proposed=proposed)


async def team_of(ctx: PageContext, values: dict[str, Any]) -> Team:
    name, may_write = values["name"].lower(), not values.get("read_only")
    if not _NAME.fullmatch(name):
        raise InvalidRequest("name must have up to 64 letters and digits, with - and _ between them")
    if name in RESERVED:
        raise InvalidRequest("name is in use by a policy; choose another")
    if reserved := RESERVED.intersection(map(str.lower, values.get("further_policies", ()))):
        raise InvalidRequest(f"further_policies cannot include {min(reserved)}")
    if values["engine"] == OWN_ENGINE:
        return Team(name, Mount(f"{name}/", "kv-v2", f"The secrets of the team {name}"), "", may_write)
    mount = await ctx.mounts.at(values["engine"])
    if mount is None or mount.kind not in _CAPABILITIES:
        raise InvalidRequest("engine no longer exists; choose another")
    if "+" in mount.path.split("/") or "{{" in mount.path:
        raise InvalidRequest("engine has a path that a policy would read as a wildcard or template; choose another")
    return Team(name, mount, f"{name}/", may_write)


async def _create(ctx: PageContext, team: Team, values: dict[str, Any]) -> str:
    """Write what is missing, and return the id of the group."""
    alias = None
    if values.get("provider_group"):
        if (provider := await ctx.mounts.at(values["provider"])) is None:
            raise InvalidRequest("provider no longer exists; choose another")
        alias = {"name": values["provider_group"], "mount_accessor": provider.accessor}
    enabling = [] if await ctx.mounts.at(team.mount.path) else [f"sys/mounts/{team.name}"]
    is_resumed = await _check(ctx, team, [*enabling, *[_ALIASES, _LOOKUP] * bool(alias)])
    for path in enabling:
        await ctx.api.write(path, {"type": team.mount.kind, "description": team.mount.description})
    if not is_resumed:
        await ctx.api.write(team.policy_path, {"policy": team.policy, "cas": -1})
    group = {
        "name": team.name,
        "policies": [team.name, *values.get("further_policies", ())],
        "member_entity_ids": values.get("members", []),
        "member_group_ids": [await _external_group(ctx, f"{team.name}-external", alias)] if alias else [],
    }
    created = (await ctx.api.write(_GROUPS, group)).data or await ctx.api.read(f"{_GROUPS}/name/{team.name}")
    return str(created["id"])


async def _check(ctx: PageContext, team: Team, further_writes: list[str]) -> bool:
    """Check the rights and the names before the first write; tell whether an earlier attempt has written the policy."""
    reads, writes = [team.policy_path, f"{_GROUPS}/name/{team.name}"], [team.policy_path, _GROUPS, *further_writes]
    rights = await Rights.of(ctx, (f"/{path}" for path in writes))
    for path in writes:
        rights.require(f"/{path}", "update", "create")
    policy, group = [await existing(ctx, path) for path in reads]
    if group or (policy and policy["policy"].strip() != team.policy.strip()):
        raise InvalidRequest(f"name is in use by a {'group' if group else 'policy'}; choose another")
    if (await ctx.mounts.at(team.mount.path) or team.mount).description != team.mount.description:
        raise InvalidRequest("name is in use by an engine; choose another")
    return bool(policy)


async def _external_group(ctx: PageContext, name: str, alias: dict[str, str]) -> str:
    """Return the id of the group that has an alias; a new one gets this name."""
    group = (await ctx.api.write(_LOOKUP, {f"alias_{key}": value for key, value in alias.items()})).data
    if not group:
        group = await existing(ctx, f"{_GROUPS}/name/{name}")
        if group and (group["type"] != "external" or any(map(group.get, ("alias", "policies", "parent_group_ids")))):
            raise InvalidRequest(f"name is in use by the group {name}; choose another")
        group = group or (await ctx.api.write(_GROUPS, {"name": name, "type": "external"})).data
        await ctx.api.write(_ALIASES, {**alias, "canonical_id": group["id"]})
    return str(group["id"])


async def existing(ctx: PageContext, path: str) -> dict[str, Any]:
    """Return a record, which is empty if there is none. A denial must not count as that."""
    try:
        return await ctx.api.read(path)
    except NotFound:
        return {}
