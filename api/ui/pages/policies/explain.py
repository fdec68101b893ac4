"""Who may make a request, and why: for everybody from `sys/policies/access`, for one subject from `sys/policies/explain`."""

from typing import Any, Final

from starlette.responses import Response

from conclave.api.ui import filters
from conclave.api.ui.client import encode_json
from conclave.api.ui.context import PageContext
from conclave.api.ui.forms import references
from conclave.api.ui.pages.policies.documents import ACCESS, EXPLAIN, POLICIES
from conclave.api.ui.routing import page
from conclave.core.policy.lint import may_be_kv_path
from conclave.formats.text import clean_value
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import ENTITIES

EVERYBODY: Final = "everybody"
SUBJECTS: Final = {
    EVERYBODY: "Everybody",
    "me": "My token",
    "entity": "An entity",
    "accessor": "An accessor",
    "policies": "Some policies",
}


@page(EXPLAIN)
async def explain_access(ctx: PageContext) -> Response:
    permissions = await ctx.api.permissions([ACCESS, EXPLAIN, POLICIES])
    offered = [each for each in SUBJECTS if permissions.allows(ACCESS if each == EVERYBODY else EXPLAIN, "update")]
    typed = clean_value(ctx.query.get("path", ""))
    operation = ctx.query.get("operation") or Operation.READ.value
    request = {"operation": operation, "path": await _api_path(ctx, typed, operation)}
    who = ctx.query.get("who") or next(iter(offered), "me")
    reply, subject, error = None, {}, ""
    try:
        if typed or not offered:  # without any right, the denial is the page
            subject = await _subject(ctx, who, clean_value(ctx.query.get("name", "")))
            reply = await ctx.api.write(ACCESS if who == EVERYBODY else EXPLAIN, request | subject)
    except InvalidRequest as rejection:
        error = filters.message(rejection)
    return ctx.render(
        "policies/explain.html",
        status=400 if error else 200,
        subjects={each: SUBJECTS[each] for each in offered},
        operations=list(Operation),
        typed=typed,
        is_translated=request["path"] != _plain(typed),
        request=request,
        who=who,
        flags=_flags(subject),
        body=encode_json(request | subject).decode(),
        found=reply and reply.data,
        warnings=reply.warnings if reply else [],
        error=error,
        readable=await _readable_policies(ctx, reply.data) if reply and who != EVERYBODY else None,
        logins=await _logins(ctx, reply.data) if reply else {},
        can_list=permissions.allows(POLICIES, "list"),
    )


async def _logins(ctx: PageContext, found: dict[str, Any]) -> dict[str, str]:
    """Return the login names of the entities among the holders, by their paths."""
    folder = references.list_path(ENTITIES)
    ids = [each["path"].removeprefix(folder) for each in found.get("holders") or () if each["kind"] == "entity"]
    return {folder + each.id: each.login for each in await references.with_ids(ctx, ENTITIES, ids)}


def _plain(typed: str) -> str:
    return typed.removeprefix("/").removeprefix("v1/")


async def _api_path(ctx: PageContext, typed: str, operation: str) -> str:
    """Return the path that policies see. `conclave kv` leaves out the `data/` or `metadata/` of a kv-v2 mount."""
    path = _plain(typed)
    mount = await ctx.mounts.at(path)
    if mount is None or mount.kind != "kv-v2" or may_be_kv_path(path[len(mount.path) :], is_open=False):
        return path
    directory = "metadata" if operation in (Operation.LIST, Operation.SCAN) else "data"
    return f"{mount.path}{directory}/{path[len(mount.path) :]}"


async def _subject(ctx: PageContext, who: str, name: str) -> dict[str, Any]:
    """Return the fields that name a subject to the API.

    Raises:
        InvalidRequest: the name is missing.
    """
    if who in (EVERYBODY, "me"):
        return {}
    if who not in SUBJECTS:
        raise InvalidRequest("choose whose access to explain")
    if not name.strip(", "):
        raise InvalidRequest("enter the entity, the accessor or the policies to explain")
    if who == "policies":
        return {"policies": [policy for each in name.split(",") if (policy := clean_value(each))]}
    if who == "accessor":
        return {"accessor": name}
    if found := references.Index(await references.options_for(ctx, ctx.path, ENTITIES, [name]) or ()).find(name):
        return {"entity_id": found.id}
    entity = await ctx.api.try_read(f"identity/entity/name/{name}")
    return {"entity_id": entity["id"] if entity else name}


def _flags(subject: dict[str, Any]) -> list[str]:
    """Return the flags that name a subject to `conclave policy explain`."""
    if "policies" in subject:
        return [f"-policy={name}" for name in subject["policies"]]
    return [f"-{field.replace('_', '-')}={value}" for field, value in subject.items()]


async def _readable_policies(ctx: PageContext, explained: dict[str, Any]) -> set[str]:
    """Return the policies to link to; none for a token from another namespace, whose policies are there."""
    if explained.get("policy_namespace", "").strip("/") != ctx.namespace:
        return set()
    permissions = await ctx.api.permissions(POLICIES + name for name in explained["policies"])
    return {name for name in explained["policies"] if permissions.allows(POLICIES + name, "read")}
