"""The guided setup of an auth method for OIDC or Kubernetes: the configuration, a first role, and a test login.

Each step is one write, and the mount's records tell which step is next. So anybody can continue a setup later.
"""

from collections.abc import Mapping
from typing import Any, Final

from msgspec import structs
from starlette.responses import Response

from conclave.formats.text import one_word
from conclave.sdk.errors import InvalidRequest, NotFound, RequestError
from conclave.sdk.fields.descriptions import Field
from conclave.sdk.names import AUTH_PREFIX
from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.pages.engines.items import checked_name
from conclave.ui.pages.login import attempts, oidc
from conclave.ui.routing import action, page

# The steps of a setup. The templates show and compare these numbers.
_CONFIG_STEP: Final = 1
_ROLE_STEP: Final = 2
_TEST_STEP: Final = 3

_CLI_CALLBACK: Final = "http://localhost:8250/oidc/callback"
_DEFAULT_ROLE: Final = "default"
_NAME: Final = Field("name", description="Logins name the role.", is_required=True)
_JWT: Final = Field("jwt", description="A token of the role's service account.", is_required=True, is_confidential=True)
_OIDC_CONFIG: Final = ("oidc_discovery_url", "oidc_client_id", "oidc_client_secret")
_OIDC_ROLE: Final = ("user_claim", "groups_claim", "oidc_scopes", "bound_claims", "allowed_redirect_uris")
_KUBERNETES_ROLE: Final = ("bound_service_account_names", "bound_service_account_namespaces", "audience")
_TOKENS: Final = ("token_policies", "token_ttl", "token_max_ttl")


@page("", view="guide", engine="auth/kubernetes")
@page("", view="guide", engine="auth/oidc")
@page("", view="guide", engine="auth/jwt")
@action("", "guide", engine="auth/kubernetes")
@action("", "guide", engine="auth/oidc")
@action("", "guide", engine="auth/jwt")
async def guide(ctx: PageContext) -> Response:
    # The GET shows the form of the next step. The POST submits it, and shows it again if its input is rejected.
    try:
        config = await ctx.api.read(f"{ctx.mount.path}config")
    except NotFound:
        config = {}
    roles = (await ctx.api.listing(f"{ctx.mount.path}role/")).names
    step = _step_of(config, roles)
    if ctx.is_post and ctx.form.get("step") != str(step):
        raise InvalidRequest("this method was changed meanwhile; reload the page")
    # The callbacks are the addresses to which the provider may send a browser back: that of this interface, and that of the
    # CLI. With `namespace_in_state`, the namespace travels in the login's `state` instead of the address.
    namespace = "" if config.get("namespace_in_state", True) else ctx.namespace
    callbacks = [oidc.callback_address(ctx, _name_of(ctx), namespace), _CLI_CALLBACK] if _is_oidc(ctx) else []
    if step == _CONFIG_STEP:
        form = _config_form(ctx)
    elif step == _ROLE_STEP:
        form = _role_form(ctx, config, callbacks)
    else:
        form = _test_form(ctx, config, roles)
    await form.load(ctx)
    if ctx.is_post and (values := form.take(ctx)) is not None:
        if step == _TEST_STEP:
            return await _test_login(ctx, values)
        if step == _CONFIG_STEP:
            path = "config"
        else:  # The form asks for a name only if the configuration has no default role.
            role = config.get("default_role") or values.pop("name")
            path = f"role/{checked_name(role)}"
        if reply := await form.send(ctx, ctx.mount.path + path, values):
            return ctx.redirect(ctx.url(ctx.mount.path, view="guide"), "Saved.", reply.warnings)
    template = "guides/oidc.html" if _is_oidc(ctx) else "guides/kubernetes.html"
    return ctx.render(template, status=form.status, step=step, form=form, callbacks=callbacks)


def _step_of(config: dict[str, Any], roles: list[str]) -> int:
    """Return the first step that is not done."""
    if not config:
        return _CONFIG_STEP
    if not roles:
        return _ROLE_STEP
    return _TEST_STEP


def _is_oidc(ctx: PageContext) -> bool:
    return ctx.mount.kind != "auth/kubernetes"


def _name_of(ctx: PageContext) -> str:
    return ctx.mount.path.removeprefix(AUTH_PREFIX).rstrip("/")


def _config_form(ctx: PageContext) -> Form:
    if not _is_oidc(ctx):
        return Form.of(ctx.mount, "config")
    # This replaces the declared field, which refers to an existing role. The role does not exist yet.
    extra = [Field("default_role", description="The next step creates it.")]
    form = Form.of(
        ctx.mount,
        "config",
        extra=extra,
        first=(*_OIDC_CONFIG, "default_role"),
        proposed={"default_role": _DEFAULT_ROLE},
    )
    for control in form.common:
        control.field = structs.replace(control.field, is_required=True)
    return form


def _role_form(ctx: PageContext, config: Mapping[str, Any], callbacks: list[str]) -> Form:
    proposed = {"name": _DEFAULT_ROLE, "token_ttl": "1h"}
    if _is_oidc(ctx):
        # A renewal does not ask the provider. So it is `token_max_ttl` that ends the access of a person who has left.
        proposed |= {"token_ttl": "8h", "token_max_ttl": "8h", "user_claim": "email", "oidc_scopes": "email"}
        proposed |= {"allowed_redirect_uris": "\n".join(callbacks)}
    first = ("name", *(_OIDC_ROLE if _is_oidc(ctx) else _KUBERNETES_ROLE), *_TOKENS)
    return Form.of(
        ctx.mount,
        "role/new",  # Any name finds the declaration of `role/{name}`.
        extra=[] if config.get("default_role") else [_NAME],
        without=["role_type"],
        first=first,
        proposed=proposed,
    )


def _test_form(ctx: PageContext, config: Mapping[str, Any], roles: list[str]) -> Form:
    role = Field("role", choices=tuple(roles), is_required=True)
    proposed = config["default_role"] if config.get("default_role") in roles else roles[0]
    return Form([role] if _is_oidc(ctx) else [role, _JWT], proposed={"role": proposed})


async def _test_login(ctx: PageContext, values: Mapping[str, str]) -> Response:
    kind = "oidc" if _is_oidc(ctx) else "kubernetes"
    attempt = attempts.Attempt(kind, _name_of(ctx), values["role"], ctx.namespace, ctx.address, is_test=True)
    try:
        if _is_oidc(ctx):
            return await oidc.leave_for_provider(ctx, attempt)
        body = {"role": attempt.role, "jwt": one_word(values["jwt"])}
        reply = await attempt.client(ctx).write(f"{ctx.mount.path}login", body)
    except RequestError as error:
        return attempts.show_test(ctx, attempt, error=error)
    return await attempts.proceed(ctx, attempt, reply.auth)
