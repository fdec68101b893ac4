"""The login page, and the actions that start, continue and end a session."""

from starlette.responses import Response

from conclave.api.ui import session
from conclave.api.ui.addresses import LOGIN_PATH, own_address
from conclave.api.ui.context import PageContext
from conclave.api.ui.routing import action, page
from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest, PermissionDenied


@page(LOGIN_PATH, authenticated=False)
async def login_page(ctx: PageContext) -> Response:
    return ctx.render("login/login.html", error="")


@action(LOGIN_PATH, "token", authenticated=False)
async def log_in_with_token(ctx: PageContext) -> Response:
    token = clean_value(ctx.form.get("token", ""))
    try:
        await session.begin(ctx.api.using(token=token or "-"), ctx.cookies, owns_token=False)
    except (InvalidRequest, PermissionDenied):
        return ctx.render("login/login.html", status=400, error="This token is not valid.")
    return ctx.redirect(own_address(ctx.query.get("next", ""), ctx.url("")))


@action(LOGIN_PATH, "logout", authenticated=False)
async def log_out(ctx: PageContext) -> Response:
    if ctx.session is not None:
        await session.end(ctx.session, ctx.api, ctx.cookies)
    return ctx.redirect(ctx.url(LOGIN_PATH), "You are signed out.")
