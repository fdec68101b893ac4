"""The login page, and logins with a token or a password.

Every rejection shows the form again. No message tells whether a user exists.

`@page` declares the handler of a GET, and `@action` that of a posted form with the given value in its field `action`.
`form.py` renders the form, and `attempts.py` has the steps after the API has accepted the credentials.
"""

from contextlib import suppress
from typing import Final

from starlette.responses import JSONResponse, Response

from conclave.core.tokens.store import RESERVED_PREFIXES
from conclave.formats.text import clean_value, one_word
from conclave.sdk.errors import InvalidCredentials, InvalidRequest, PermissionDenied, RequestError
from conclave.ui import filters, session
from conclave.ui.addresses import LOGIN_PATH
from conclave.ui.context import PageContext
from conclave.ui.pages.login import attempts, form
from conclave.ui.pages.login.attempts import BY_TOKEN, Attempt
from conclave.ui.routing import action, page

_ADDRESS_CHARACTERS_MAX: Final = 8000
"""Proxies commonly reject longer ones (RFC 9110, section 4.1)."""
_WRONG: Final = "the username or the password is wrong"
_WRONG_BY_KIND: Final = {
    "github": "{}",
    "okta": f"{_WRONG}, the password has expired, or the account is locked at Okta",
}
"""The messages for wrong credentials that differ from `_WRONG`, by auth method. "{}" stands for the API's own message."""
_INVALID: Final = "this token is not valid: it is mistyped, expired or revoked"
_UNUSABLE: Final = "this token cannot be used from this address, its entity is disabled, or its namespace is sealed"
_DENIED: Final = (
    "this sign-in is denied. After too many failed attempts, a name is locked for a while, even with the right password. "
    "It is also denied from a forbidden address, and if there is no auth method at auth/{mount}"
)


@page(LOGIN_PATH, authenticated=False)
async def login_page(ctx: PageContext) -> Response:
    return await form.blank(ctx)


@page("vault/auth", authenticated=False)
async def login_page_of_vault(ctx: PageContext) -> Response:
    # Links to the login page of Vault's interface lead to ours. The parameter `with` selects the auth method.
    query = {"with": ctx.query.get("with"), "next": ctx.query.get("redirect_to")}
    return ctx.redirect(ctx.url(LOGIN_PATH, **query))


@action(LOGIN_PATH, "namespace", authenticated=False)
async def show_methods_of_namespace(ctx: PageContext) -> Response:
    address = form.submitted(ctx, BY_TOKEN).address(**{"with": ctx.form.get("with", "")})
    if len(address) > _ADDRESS_CHARACTERS_MAX:
        return await form.blank(ctx, InvalidRequest("this namespace is too long for an address"))
    return ctx.redirect(address)


@action(LOGIN_PATH, "token", authenticated=False)
async def log_in_with_token(ctx: PageContext) -> Response:
    attempt = form.submitted(ctx, BY_TOKEN)
    token = clean_value(ctx.form.get("token", ""))
    if not token:
        return await form.rejected(ctx, attempt, InvalidRequest("enter a token"))
    # A pasted token may have been wrapped over several lines. A generated token, which starts with one of these prefixes, has
    # no white space, so that can be removed. Only a token with a chosen id can contain a space.
    if token.startswith(RESERVED_PREFIXES):
        token = one_word(token)
    try:
        response = await attempts.finish(ctx, attempt, token, owns_token=False)
    except PermissionDenied as error:
        message = _INVALID if session.is_invalid_token(error) else _UNUSABLE
        return await form.rejected(ctx, attempt, InvalidRequest(message))
    except RequestError as error:
        return await form.rejected(ctx, attempt, error)
    # `finish` has remembered "token" as the user's method. But with `by_default`, the page listed no auth method, so the user
    # had no choice. The cookie is cleared, so that the page offers the first listed method once there is one.
    if "by_default" in ctx.form:
        ctx.cookies.set_text(attempts.REMEMBERED_COOKIE, "")
    return response


@action(LOGIN_PATH, "userpass", authenticated=False)
@action(LOGIN_PATH, "ldap", authenticated=False)
@action(LOGIN_PATH, "radius", authenticated=False)
@action(LOGIN_PATH, "okta", authenticated=False)
@action(LOGIN_PATH, "github", authenticated=False)
async def log_in_with_credentials(ctx: PageContext) -> Response:
    attempt = form.submitted(ctx, ctx.form["action"])
    try:
        path, body = _login_request(ctx, attempt)
        reply = await attempt.client(ctx).write(path, body)
        return await attempts.proceed(ctx, attempt, reply.auth)
    except InvalidCredentials as error:
        message = _WRONG_BY_KIND.get(attempt.kind, _WRONG).format(filters.message(error))
        return await form.rejected(ctx, attempt, InvalidRequest(message))
    except RequestError as error:
        is_bare_denial = isinstance(error, PermissionDenied) and filters.message(error) == "permission denied"
        shown = PermissionDenied(_DENIED.format(mount=attempt.mount)) if is_bare_denial else error
        return await form.rejected(ctx, attempt, shown)


@action(LOGIN_PATH, "okta-number", authenticated=False)
async def number_of_push(ctx: PageContext) -> Response:
    """Return the number to tap in Okta Verify while a login waits; null if there is none yet."""
    attempt = form.submitted(ctx, "okta")
    nonce = ctx.form.get("nonce", "")
    if nonce.isalnum():
        with suppress(RequestError):
            return JSONResponse(
                (await attempt.client(ctx).read(f"auth/{attempt.mount}/verify/{nonce}")).get("correct_answer")
            )
    return JSONResponse(None)


def _login_request(ctx: PageContext, attempt: Attempt) -> tuple[str, dict[str, str]]:
    """Return the path and the body of a login.

    Raises:
        InvalidRequest: a field is empty, or the name would lead to another path.
    """
    if attempt.kind == "github":
        return f"auth/{attempt.mount}/login", {"token": one_word(ctx.form.get("token", ""))}
    username = clean_value(ctx.form.get("username", ""))
    password = ctx.form.get("password", "")
    if not username or not password:
        raise InvalidRequest("enter a username and a password")
    if attempt.kind == "radius":
        return f"auth/{attempt.mount}/login", {"username": username, "password": password}
    # For the remaining methods, the name becomes part of the path. Only in ldap can it have several segments.
    segments = username.split("/")
    has_special_segment = any(each in ("", ".", "..") for each in segments)
    has_forbidden_slash = len(segments) > 1 and attempt.kind != "ldap"
    if has_special_segment or has_forbidden_slash:
        raise InvalidCredentials
    body = {"password": password}
    if attempt.kind == "okta":  # These fields are for Okta's own second factor.
        body |= {name: one_word(ctx.form.get(name, "")) for name in ("totp", "provider", "nonce")}
    return f"auth/{attempt.mount}/login/{username}", body
