"""Onboards an application: a policy that reads its folder, an auth method, a role, and the text that logs in.

As for a team, nothing that exists is replaced. The role comes last, so the same form finishes an interrupted setup.
"""

import json
import shlex
from typing import Any, Final, TypeAlias

from starlette.responses import Response

from conclave.api.ui.context import PageContext
from conclave.api.ui.forms import Form
from conclave.api.ui.pages.engines.rights import Rights
from conclave.api.ui.pages.guides.platforms import AUDIENCE, PLATFORMS, check_plain, config_of, role_of
from conclave.api.ui.pages.guides.team import Team, existing, stores_of, team_of
from conclave.api.ui.routing import action, page
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.sdk.fields.descriptions import Field
from conclave.sdk.names import AUTH_PREFIX

PATH: Final = "sys/guides/application"
_FILES: Final = {"token_reviewer_jwt": "@reviewer.jwt"}
"""What the shown commands have in the place of a secret."""

Writes: TypeAlias = dict[str, dict[str, Any]]
"""Bodies by their paths, in order."""


@page(PATH)
@action(PATH, "create")
async def onboard(ctx: PageContext) -> Response:
    kind = ctx.query.get("platform", "approle")
    if kind not in PLATFORMS:
        raise NotFound("there is no such platform")
    form = await _form(ctx, kind)
    if ctx.is_post and (values := form.take(ctx)) is not None:
        try:
            return await _create(ctx, kind, values)
        except InvalidRequest as error:
            form.reject(error)
    return ctx.render("guides/application.html", status=form.status, form=form, platforms=PLATFORMS, kind=kind)


async def _form(ctx: PageContext, kind: str) -> Form:
    engines = stores_of(await ctx.mounts.all("secret"))
    ca = await ctx.api.using(token="", namespace="").try_read("sys/tls/ca") if ctx.origin.startswith("https:") else None
    fields = [
        Field("name", description="Of the application's folder, policy and role, such as `shop`.", is_required=True),
        Field(
            "engine",
            description="The application can read the folder with its name, with any secrets already in it.",
            choices=engines,
            is_required=True,
        ),
        *PLATFORMS[kind].fields,
        Field("auth_path", description="The auth method is enabled here, unless it exists.", is_required=True),
        Field("address", description="Where the application reaches Conclave.", is_required=True),
        Field("ca_certificate", description="The CA of that address. Leave it empty if the CA is a public one."),
    ]
    proposed = {"engine": "".join(engines[:1]), "auth_path": kind, "branch": "main", "issuer": PLATFORMS[kind].issuer}
    proposed |= {"address": ctx.origin, "ca_certificate": ca["certificates"] if ca else ""}
    return Form(fields, first=[field.name for field in fields], proposed=proposed)


async def _create(ctx: PageContext, kind: str, values: dict[str, Any]) -> Response:
    check_plain(values | {"namespace": ctx.namespace})
    app = await team_of(ctx, values | {"read_only": True})
    method = AUTH_PREFIX + values["auth_path"].removeprefix(AUTH_PREFIX).rstrip("/")
    role_path, role = f"{method}/role/{app.name}", role_of(kind, app.name, values)
    writes = await _method_writes(ctx, method, PLATFORMS[kind].method, config_of(values))
    if f"sys/{method}" not in writes and await existing(ctx, role_path):
        raise InvalidRequest("name is in use by a role; choose another")
    writes |= await _policy_writes(ctx, app) | {role_path: role}
    rights = await Rights.of(ctx, (f"/{path}" for path in writes))
    for path in writes:
        rights.require(f"/{path}", "update", "create")
    warnings = []
    for path, body in writes.items():
        warnings += (await ctx.api.write(path, body)).warnings
    return ctx.render(
        "guides/application_created.html",
        app=app,
        kind=kind,
        given=values,
        method=method,
        role=role,
        role_path=role_path,
        audience=AUDIENCE,
        commands="\n".join(_command(ctx.namespace, path, body) for path, body in writes.items()),
        warnings=warnings,
    )


async def _method_writes(ctx: PageContext, path: str, method_type: str, config: dict[str, Any]) -> Writes:
    """Return what the auth method lacks. One that exists must trust the same issuer or cluster."""
    mount = await ctx.mounts.at(f"{path}/")
    if mount and (mount.path, mount.kind) != (f"{path}/", AUTH_PREFIX + method_type):
        raise InvalidRequest("auth_path is in use by another method; choose another")
    writes: Writes = {} if mount else {f"sys/{path}": {"type": method_type}}
    if method_type == "approle":
        return writes
    if mount and (saved := await existing(ctx, f"{path}/config")):
        if any((saved.get(name) or "").strip() != config[name].strip() for name in config.keys() - _FILES.keys()):
            raise InvalidRequest("auth_path is configured for another issuer or cluster; choose another")
        return writes
    if mount and (await ctx.api.listing(f"{path}/role/", limit=1)).names:
        raise InvalidRequest("auth_path has roles that a configuration would open to logins; choose another")
    if method_type == "kubernetes" and "kubernetes_host" not in config:
        raise InvalidRequest("kubernetes_host is required, because the auth method is not configured yet")
    return writes | {f"{path}/config": config}


async def _policy_writes(ctx: PageContext, app: Team) -> Writes:
    saved = await existing(ctx, app.policy_path)
    if saved and saved["policy"].strip() != app.policy.strip():
        raise InvalidRequest("name is in use by a policy; choose another")
    return {} if saved else {app.policy_path: {"policy": app.policy, "cas": -1}}


def _command(namespace: str, path: str, body: dict[str, Any]) -> str:
    """Return a write for a shell. Values go into a quoted here-document, where `@file` and `$` mean nothing."""
    words = ["conclave", "write", *[f"-namespace={namespace}"] * bool(namespace), path]
    if "type" in body:
        return shlex.join([*words, f"type={body['type']}"])
    if "policy" in body:
        return f"{shlex.join(words)} cas=-1 policy=- <<'END'\n{body['policy']}END"
    words += [f"{name}={file}" for name, file in _FILES.items() if name in body]
    shown = {name: value for name, value in body.items() if name not in _FILES}
    return f"{shlex.join(words)} - <<'END'\n{json.dumps(shown, indent=2)}\nEND"
