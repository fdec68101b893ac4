"""The page of `client/applications/`, which sets up an application. Its result has the text that logs in."""

from typing import Final
lazy import shlex

from starlette.responses import Response

from conclave.api.ui.context import PageContext
from conclave.api.ui.forms import Form
from conclave.api.ui.pages.guides.folders import FOLDER, PageApi, check_folder, stores_of
from conclave.api.ui.routing import action, page
from conclave.client.applications.platforms import AUDIENCE, PLATFORMS, REQUIRED, REVIEWER_JWT
from conclave.client.applications.steps import plan
from conclave.client.errors import UsageError
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.sdk.fields.descriptions import Field

PATH: Final = "sys/guides/application"
_NO_FLAGS: Final = ("name", "address", "ca_certificate")


@page(PATH)
@action(PATH, "create")
async def onboard(ctx: PageContext) -> Response:
    kind = ctx.query.get("platform", "approle")
    if kind not in PLATFORMS:
        raise NotFound("there is no such platform")
    form = await _form(ctx, kind)
    if ctx.is_post and (values := form.take(ctx)) is not None:
        values = {name: value for name, value in (values | {"namespace": ctx.namespace}).items() if value}
        try:
            return await _create(PageApi(ctx, []), form, kind, values)
        except (InvalidRequest, UsageError) as error:
            form.reject(error if isinstance(error, InvalidRequest) else InvalidRequest(str(error)))
    return ctx.render("guides/application.html", status=form.status, form=form, platforms=PLATFORMS, kind=kind)


async def _form(ctx: PageContext, kind: str) -> Form:
    engines = stores_of(await ctx.mounts.all("secret"))
    ca = await ctx.api.using(token="", namespace="").try_read("sys/tls/ca") if ctx.origin.startswith("https:") else None
    fields = [
        Field("name", description="Of the application's role, such as `shop`.", is_required=True),
        Field("engine", choices=engines, is_required=True),
        FOLDER,
        *(
            Field(name, description=text, is_required=name in REQUIRED, is_confidential=name == REVIEWER_JWT)
            for name, text in PLATFORMS[kind].questions.items()
        ),
        Field("auth_path", description="The auth method is enabled here, unless it exists.", is_required=True),
        Field("address", description="Where the application reaches Conclave.", is_required=True),
        Field("ca_certificate", description="The CA of that address. Leave it empty if the CA is a public one."),
    ]
    proposed = {"engine": "".join(engines[:1]), "auth_path": kind, **PLATFORMS[kind].defaults}
    proposed |= {"address": ctx.origin, "ca_certificate": ca["certificates"] if ca else ""}
    return Form(fields, first=[field.name for field in fields], proposed=proposed)


async def _create(api: PageApi, form: Form, kind: str, values: dict[str, str]) -> Response:
    app, writes = await plan(api, kind, values)
    if writes:
        await check_folder(api, form, app.folder, values["engine"])
    for path, body in writes.items():
        await api.write(path, body)
    shown = {"platform": kind} | values | ({REVIEWER_JWT: "@reviewer.jwt"} if REVIEWER_JWT in values else {})
    flags = [f"-{name.replace('_', '-')}={text}" for name, text in shown.items() if name not in _NO_FLAGS]
    return api.ctx.render(
        "guides/application_created.html",
        app=app,
        kind=kind,
        given=values,
        audience=AUDIENCE,
        command=" \\\n  ".join([f"conclave application create {app.name}", *map(shlex.quote, flags)]),
        warnings=api.warnings,
    )
