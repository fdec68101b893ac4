"""Keeps the session of an open page alive, and ends a session.

A *session* is the person's token in an encrypted cookie (`ui/session.py`). An open page calls `keep_alive` regularly
(`static/login.js`). A sign-out revokes the token if the session's login has created it. That also revokes the token's
*dependents*, the credentials that were obtained with it, so the person is asked first if there are any.
"""

from typing import Final

from starlette.responses import JSONResponse, Response

from conclave.sdk.errors import PermissionDenied, RequestError
from conclave.ui import filters, session
from conclave.ui.addresses import LOGIN_PATH, address_of
from conclave.ui.context import PageContext
from conclave.ui.routing import action, page

_LOGOUT_PATH: Final = "vault/logout"


@action(LOGIN_PATH, "keep-alive", authenticated=False)
async def keep_alive(ctx: PageContext) -> Response:
    """Renew the token if that is due. Return the session's start and remaining seconds, or null if it has ended."""
    if ctx.session is None:
        return JSONResponse(None)
    kept = await session.keep_alive(ctx.session, ctx.api, ctx.cookies)
    try:
        limits = await ctx.api.using(namespace="").read(session.LIMITS_PATH)
    except PermissionDenied:  # Every valid token may read that path, so this one has expired or was revoked.
        return JSONResponse(None)
    return JSONResponse({"began": int(kept.began_seconds * 1000), "seconds": limits["ttl"]})


@action(LOGIN_PATH, "logout", authenticated=False, while_sealed=True)
async def log_out(ctx: PageContext) -> Response:
    """End the session. A sealed node cannot read the cookie, so it only removes it, and the token expires by itself."""
    # The form of `logout_page` sends "confirmed", and also "keep" if the person wants to keep the dependents. The token is
    # then not revoked.
    if ctx.session and "confirmed" not in ctx.form and session.dependents(ctx.session, ctx.cookies):
        return ctx.redirect(address_of(_LOGOUT_PATH))
    ctx.cookies.delete(session.COOKIE)
    warnings = []
    try:
        if ctx.session is not None and "keep" not in ctx.form:
            await session.end(ctx.session, ctx.api, ctx.cookies)
    except RequestError as error:
        warnings.append(f"Your token could not be revoked, and expires instead: {filters.message(error)}")
    namespace = ctx.session.namespace if ctx.session else ctx.namespace
    return ctx.redirect(address_of(LOGIN_PATH, namespace), "You are signed out.", warnings)


@page(_LOGOUT_PATH, authenticated=False)
async def logout_page(ctx: PageContext) -> Response:
    """Ask first, because any site can link here, and name the credentials that would be revoked."""
    if ctx.session is None:
        return ctx.redirect(ctx.url(LOGIN_PATH))
    return ctx.render("login/logout.html", dependents=session.dependents(ctx.session, ctx.cookies))
