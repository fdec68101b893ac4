"""The page to which an application sends its user's browser, to sign the user in with Conclave as the OpenID provider.

With the token of the user's session, this page asks the API for an authorization code. It then redirects the browser to the
application's `redirect_uri`, with the code or an error. A user without a suitable session is sent to the login form first,
and comes back here.

Anybody can put any `redirect_uri` into a link. So the API first checks that it belongs to the client. If not, the error is
shown here, and nothing redirects.

Source: OpenID Connect Core 1.0, sections 3.1.2.1 and 3.1.2.6.
"""

from typing import Any, Final
from urllib.parse import urlencode

from starlette.responses import RedirectResponse, Response

from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.ui.addresses import LOGIN_PATH, VAULT_PREFIX, address_of
from conclave.ui.context import PageContext
from conclave.ui.pages.login import attempts
from conclave.ui.routing import foreign_post, page
from conclave.ui.submission import Fields

NEW_LOGIN_SECONDS_MAX: Final = 60
"""`max_age=0` demands a new login, but no token is 0 seconds old. So after that login, the request has this `max_age`."""

_IN_ROOT: Final = VAULT_PREFIX + "identity/oidc/provider/{name}/authorize"
_IN_NAMESPACE: Final = VAULT_PREFIX + "{namespace...}/identity/oidc/provider/{name}/authorize"
_OWN_PARAMETERS: Final = ("namespace", "prompt")
"""The parameters of the query that this page handles itself, and does not pass on to the API."""


class _LoginNeeded(Exception):
    """The session does not suffice; the argument is a key of `form.REASONS`, or empty."""


@page(_IN_ROOT, authenticated=False)
@page(_IN_NAMESPACE, authenticated=False)
async def authorize(ctx: PageContext, name: str, namespace: str = "") -> Response:
    namespace = "/".join(filter(None, (ctx.namespace, namespace)))
    provider = f"identity/oidc/provider/{name}"
    query = dict(ctx.query)
    application = {each: query.get(each, "") for each in ("client_id", "redirect_uri")}
    # `sign-in` needs no token. It checks that the client exists, and may use this `redirect_uri`.
    checked = await ctx.api.using(token="", namespace=namespace).call("GET", f"{provider}/sign-in", query=application)
    if checked.status != 200:
        return ctx.render("login/unknown_application.html", status=400, problem=checked.data["error_description"])
    prompts = set(query.get("prompt", "").split())
    try:
        result = await _code_or_error(ctx, namespace, provider, prompts)
    except _LoginNeeded as needed:
        if "none" not in prompts:  # With `prompt=none`, the application forbids showing a login form.
            return ctx.redirect(address_of(LOGIN_PATH, namespace, reason=str(needed), next=_after_login(ctx)))
        result = {"error": "login_required"}
    with_state = {**result, "state": query.get("state")}  # The application gets its own `state` back.
    parameters = {each: value for each, value in with_state.items() if value}
    address, mark, fragment = application["redirect_uri"].partition("#")
    separator = "&" if "?" in address else "?"
    return attempts.leave(ctx, f"{address}{separator}{urlencode(parameters)}{mark}{fragment}")


@foreign_post(_IN_ROOT)
@foreign_post(_IN_NAMESPACE)
async def authorize_by_post(ctx: PageContext, fields: Fields, **_: str) -> Response:
    """Continue with a GET. The session's cookie is `SameSite=Lax`, so the browser omits it from another site's POST."""
    return RedirectResponse(f"{address_of(ctx.path)}?{urlencode({**ctx.query, **fields})}", 303)


async def _code_or_error(ctx: PageContext, namespace: str, provider: str, prompts: set[str]) -> dict[str, Any]:
    """Return the parameters for the application, or raise `_LoginNeeded`."""
    if "none" in prompts and len(prompts) > 1:
        return {"error": "invalid_request", "error_description": "prompt cannot have none with another value"}
    if ctx.session is None:
        raise _LoginNeeded
    demands_new_login = "login" in prompts or "select_account" in prompts or ctx.query.get("max_age") == "0"
    if demands_new_login:
        raise _LoginNeeded("recent")
    body = {name: value for name, value in ctx.query.items() if value and name not in _OWN_PARAMETERS}
    try:
        result = (await ctx.api.using(namespace=namespace).write(f"{provider}/authorize", body)).data
    except PermissionDenied:
        raise _LoginNeeded("denied") from None
    except InvalidRequest:
        return {"error": "invalid_request", "error_description": "a parameter is too long, or has the wrong type"}
    if result.get("error") == "max_age_violation":
        raise _LoginNeeded("recent")
    if "entity must be associated" in result.get("error_description", ""):
        raise _LoginNeeded("entity")
    return result


def _after_login(ctx: PageContext) -> str:
    """Return the address of this request without its demand for a new login."""
    query = {name: value for name, value in ctx.query.items() if name != "prompt"}
    if query.get("max_age") == "0":
        query["max_age"] = str(NEW_LOGIN_SECONDS_MAX)
    return f"{address_of(ctx.path)}?{urlencode(query)}"
