"""The guide that sets up an application: an auth method, a role, and access to one folder of secrets.

`client/applications/` plans and performs the writes, for this page and for `conclave application create`. The *platform*
(`kind`) is where the application runs or how it logs in, such as "approle"; each adds its own questions to the form. The page
with the result shows how the application logs in, and the command that would have done the same.
"""

from typing import Final
lazy import shlex

from starlette.responses import Response

from conclave.client.applications.api import Refused
from conclave.client.applications.methods import default_path, types_of_methods
from conclave.client.applications.platforms import ANY, AUDIENCE, PLATFORMS, REQUIRED, REVIEWER_JWT
from conclave.client.applications.steps import Setup, hints_on, perform, plan, remark_on, secret_beside
from conclave.client.applications.words import who_logs_in
from conclave.client.errors import UsageError
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.sdk.fields.descriptions import Field
from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.pages.guides.folders import FOLDER, PageApi, check_folder, stores_of
from conclave.ui.routing import action, page

PATH: Final = "sys/guides/application"
_NO_FLAGS: Final = ("name", "address", "ca_certificate")
"""The fields of the form that do not become flags of the shown command."""


@page(PATH)
@action(PATH, "create")
async def onboard(ctx: PageContext) -> Response:
    kind = ctx.query.get("platform", "approle")
    if kind not in PLATFORMS:
        raise NotFound("there is no such platform")
    form = await _form(ctx, kind)
    if ctx.is_post and (values := form.take(ctx)) is not None:
        with_namespace = values | {"namespace": ctx.namespace}
        filled = {name: value for name, value in with_namespace.items() if value}
        try:
            return await _create(PageApi(ctx, warnings=[]), form, kind, filled)
        except InvalidRequest as error:
            form.reject(error)
        except (Refused, UsageError) as error:
            form.reject(InvalidRequest(str(error)))
    return ctx.render("guides/application.html", status=form.status, form=form, platforms=PLATFORMS, kind=kind)


async def _form(ctx: PageContext, kind: str) -> Form:
    engines = stores_of(await ctx.mounts.all("secret"))
    ca = None
    if ctx.origin.startswith("https:"):
        ca = await ctx.api.using(token="", namespace="").try_read("sys/tls/ca")
    auth_path_hint = "The auth method is enabled here, unless it exists."
    default_auth_path = ""
    try:
        default_auth_path = default_path(kind, await types_of_methods(PageApi(ctx, warnings=[])))
    except UsageError as error:
        # The error's message starts with the field's name, which the hint replaces with "This".
        auth_path_hint += f" This{str(error).removeprefix('auth_path')}."
    fields = [
        Field("name", description="Of the application's role, such as `shop`.", is_required=True),
        Field("engine", choices=engines, is_required=True),
        FOLDER,
        *(
            Field(name, description=text, is_required=name in REQUIRED, is_confidential=name == REVIEWER_JWT)
            for name, text in PLATFORMS[kind].questions.items()
        ),
        Field("auth_path", description=auth_path_hint, is_required=True),
        Field("address", description="Where the application reaches Conclave.", is_required=True),
        Field("ca_certificate", description="The CA of that address. Leave it empty if the CA is a public one."),
    ]
    proposed = {"engine": engines[0] if engines else "", "auth_path": default_auth_path, **PLATFORMS[kind].defaults}
    proposed |= {"address": ctx.origin, "ca_certificate": ca["certificates"] if ca else ""}
    return Form(fields, first=[field.name for field in fields], proposed=proposed)


async def _create(api: PageApi, form: Form, kind: str, values: dict[str, str]) -> Response:
    setup = await plan(api, kind, values)
    app = setup.app
    if setup.writes:  # The plan has only the missing writes. Without any, nobody gains access to the folder.
        await _check_place(api, form, setup, values["engine"])
    options = f" -namespace={api.ctx.namespace}" if api.ctx.namespace else ""  # for the commands in the hints
    api.warnings.extend(await hints_on(api, app, setup.folder, values["engine"], options))
    await perform(api, setup)
    audience = values.get("audience", AUDIENCE)
    shown = {"platform": kind} | values
    if REVIEWER_JWT in values:  # The JWT is a secret, so the command names a file instead.
        shown[REVIEWER_JWT] = "@reviewer.jwt"
    flags = [f"-{name.replace('_', '-')}={text}" for name, text in shown.items() if name not in _NO_FLAGS]
    return api.ctx.render(
        "guides/application_created.html",
        app=app,
        folder=setup.folder,
        admitted=who_logs_in(app, setup.config),
        kind=kind,
        given=values,
        audience="" if audience == ANY else audience,
        command=" \\\n  ".join([f"conclave application create {app.name}", *map(shlex.quote, flags)]),
        warnings=list(dict.fromkeys(api.warnings)),
    )


async def _check_place(api: PageApi, form: Form, setup: Setup, engine: str) -> None:
    # Two cases may surprise the person. The folder `secret/shop/` may already have secrets, which the application would get.
    # Or there is a secret `secret/shop` beside the folder, which it would not get. In both cases the form is rejected, and
    # returns with a *waiver*: a checkbox with which the person accepts that.
    secret = await secret_beside(api, setup.folder, engine)
    if not secret:
        await check_folder(api, form, setup.folder, engine)
        return
    control = form.controls[FOLDER.name]
    control.waiver = f"Give access to everything in {setup.folder}, but not to the secret {secret}"
    if not control.is_waived:
        remark = await remark_on(api, setup.folder, engine) or f"folder {setup.folder} is still empty"
        raise InvalidRequest(f"{remark}. The secret {secret} is not in it; the next page shows how to grant that, too")
