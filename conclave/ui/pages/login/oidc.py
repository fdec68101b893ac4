"""Login at an identity provider (OIDC). The callback has the same address as in Vault's web interface.

    `begin_login`           gets the provider's login page from the auth method, and sends the browser there
    `take_posted_result`    only in the response mode `form_post`: the browser returns with a POST
    `end_login`             the browser returns with a GET, and the auth method exchanges the result for a token

The auth method finishes a login only with the *client nonce* that began it, a random string. An encrypted cookie holds that
nonce, so only the browser that began a login can finish it, at any node.
"""

import hashlib
import secrets
from typing import Final
from urllib.parse import parse_qsl

from msgspec import Struct
from starlette.responses import RedirectResponse, Response

from conclave.sdk.errors import InvalidRequest, PermissionDenied, RequestError
from conclave.ui.addresses import LOGIN_PATH, VAULT_PREFIX, address_of
from conclave.ui.context import PageContext
from conclave.ui.pages.login import attempts, form
from conclave.ui.pages.login.attempts import Attempt
from conclave.ui.routing import action, foreign_post, page
from conclave.ui.submission import Fields

COOKIE: Final = "oidc-login"
LOGIN_SECONDS_MAX: Final = 600
"""The lifetime of the cookie. It equals the auth method's time limit for a login."""

_CALLBACK: Final = VAULT_PREFIX + "auth/{mount...}/oidc/callback"
_RESULT_FIELDS: Final = ("state", "code", "error", "error_description")
_UNKNOWN: Final = "this sign-in has expired, or was not begun in this browser at this address; try again"


class BegunLogin(Struct, frozen=True, array_like=True):
    """The content of the cookie while the browser is at the provider."""

    attempt: Attempt
    client_nonce: str
    state_digest: bytes  # of the `state`, which identifies the login, and which the provider sends back


@action(LOGIN_PATH, "oidc", authenticated=False)
async def begin_login(ctx: PageContext) -> Response:
    attempt = form.submitted(ctx, "oidc")
    try:
        return await leave_for_provider(ctx, attempt)
    except RequestError as error:
        return await form.rejected(ctx, attempt, error)


async def leave_for_provider(ctx: PageContext, attempt: Attempt) -> Response:
    """Send the browser to the provider's login page.

    Raises:
        RequestError: the method or its role does not allow this login.
    """
    client_nonce = secrets.token_urlsafe(24)
    address = await _page_of_provider(ctx, attempt, client_nonce)
    state = dict(parse_qsl(address.partition("?")[2])).get("state", "")
    ctx.cookies.set(COOKIE, BegunLogin(attempt, client_nonce, _digest(state)), LOGIN_SECONDS_MAX)
    return attempts.leave(ctx, address)


def callback_address(ctx: PageContext, mount: str, namespace: str) -> str:
    """Return the address to which the provider sends this browser back."""
    return ctx.origin + address_of(_callback_path(mount), namespace)


async def _page_of_provider(ctx: PageContext, attempt: Attempt, client_nonce: str) -> str:
    callback = callback_address(ctx, attempt.mount, attempt.namespace)
    body = {"role": attempt.role, "redirect_uri": callback, "client_nonce": client_nonce}
    try:
        reply = await attempt.client(ctx).write(f"auth/{attempt.mount}/oidc/auth_url", body)
    except PermissionDenied:
        raise InvalidRequest(f"there is no OIDC method at auth/{attempt.mount}") from None
    address: str = reply.data.get("auth_url", "")
    if not address:
        raise InvalidRequest(f"the role must have the type oidc, and this among its allowed_redirect_uris: {callback}")
    if not address.lower().startswith(("https://", "http://")):
        raise InvalidRequest("the login page of the identity provider has no HTTP address")
    return address


@page(_CALLBACK, authenticated=False)
async def end_login(ctx: PageContext, mount: str) -> Response:
    begun = ctx.cookies.get(COOKIE, BegunLogin)
    result = {name: ctx.query.get(name, "") for name in _RESULT_FIELDS}
    if begun is None or begun.attempt.mount != mount or begun.state_digest != _digest(result["state"]):
        attempt = Attempt("oidc", mount, namespace=_namespace_of(ctx, result["state"]))
        return await form.rejected(ctx, begun.attempt if begun else attempt, InvalidRequest(_UNKNOWN))
    ctx.cookies.delete(COOKIE)
    try:
        query = result | {"client_nonce": begun.client_nonce}
        reply = await begun.attempt.client(ctx).call("GET", f"auth/{mount}/oidc/callback", query=query)
        return await attempts.proceed(ctx, begun.attempt, reply.auth)
    except RequestError as error:
        if begun.attempt.is_test:
            return attempts.show_test(ctx, begun.attempt, error)
        return await form.rejected(ctx, begun.attempt, error)


@foreign_post(_CALLBACK)
async def take_posted_result(ctx: PageContext, fields: Fields, mount: str) -> Response:
    """Pass a result in the mode `form_post` to the auth method, which keeps it.

    Browsers send no cookies with a POST from another site, so this cannot finish the login. It redirects to `end_login`,
    whose GET has the cookie.
    """
    result = {name: fields.get(name, "") for name in (*_RESULT_FIELDS, "id_token")}
    namespace = _namespace_of(ctx, result["state"])
    failure = {}
    try:
        await ctx.api.using(token="", namespace=namespace).write(f"auth/{mount}/oidc/callback", result)
    except RequestError as error:
        failure = {"error": "form_post", "error_description": form.explained(error)}
    return RedirectResponse(address_of(_callback_path(mount), namespace, state=result["state"], **failure), 303)


def _callback_path(mount: str) -> str:
    return _CALLBACK.replace("{mount...}", mount)


def _namespace_of(ctx: PageContext, state: str) -> str:
    """Return the namespace of a callback; with `namespace_in_state`, the auth method has appended it to the `state`."""
    return state.partition(",ns=")[2] or ctx.namespace


def _digest(state: str) -> bytes:
    return hashlib.sha256(state.encode()).digest()
