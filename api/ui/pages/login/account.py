"""The page about the session's token, with the changes that people may make to their own login."""

import re
from typing import Any, Final

from starlette.responses import PlainTextResponse, Response

from conclave.api.ui import filters, session
from conclave.api.ui.client import ApiClient
from conclave.api.ui.context import PageContext
from conclave.api.ui.routing import action, page
from conclave.formats.text import clean_value, unseen_in
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied

PATH: Final = "sys/account"

_RENEW: Final = "auth/token/renew-self"
_METHODS: Final = "identity/mfa/method/totp/"
_GENERATE: Final = "identity/mfa/method/totp/generate"
_LOGIN: Final = re.compile(r"(auth/.+)/login/([^/]+)")


@page(PATH)
async def account_page(ctx: PageContext) -> Response:
    return await _render(ctx)


@action(PATH, "copy")
async def copy_token(ctx: PageContext) -> Response:
    return PlainTextResponse(ctx.api.token)


@action(PATH, "renew")
async def renew_token(ctx: PageContext) -> Response:
    assert ctx.session is not None, "the action is authenticated"
    reply = await _client(ctx).write(_RENEW)
    renewed = session.save(session.extended(ctx.session, reply), ctx.cookies)
    return ctx.redirect(
        ctx.url(PATH), f"Your token expires in {filters.duration(renewed.ttl_seconds)}.", reply.warnings
    )


@action(PATH, "password")
async def change_password(ctx: PageContext) -> Response:
    api, password = _client(ctx), ctx.form.get("password", "")
    path = await _password_path(api, await api.read("auth/token/lookup-self"))
    if not path:
        raise InvalidRequest("your token does not come from a login with userpass")
    if not password or password != ctx.form.get("repeated"):
        return await _render(ctx, {"password": "type the same new password twice"})
    if unseen := unseen_in(password):
        return await _render(ctx, {"password": f"this password {unseen}"})
    try:
        reply = await api.write(path, {"password": password})
    except InvalidRequest as error:
        return await _render(ctx, {"password": filters.message(error)})
    return ctx.redirect(ctx.url(PATH), "Your password is changed.", reply.warnings)


@action(PATH, "enroll")
async def enroll(ctx: PageContext) -> Response:
    try:
        reply = await _client(ctx).write(_GENERATE, {"method_id": clean_value(ctx.form.get("method", ""))})
    except InvalidRequest as error:
        return await _render(ctx, {"method": filters.message(error)})
    if not reply.data:
        return await _render(
            ctx, {"method": "you already have an authenticator for it; an administrator can remove that"}
        )
    return await _render(ctx, authenticator=reply.data)


def _client(ctx: PageContext) -> ApiClient:
    """Return a client in the token's own namespace, where its user and its entity are."""
    assert ctx.session is not None, "these pages are authenticated"
    return ctx.api.using(namespace=ctx.session.namespace)


async def _render(
    ctx: PageContext, errors: dict[str, str] | None = None, authenticator: dict[str, Any] | None = None
) -> Response:
    api = _client(ctx)
    found = await api.try_read("auth/token/lookup-self") or {}
    found.pop("id", None)
    password_path = await _password_path(api, found)
    permissions = await api.permissions(filter(None, (_RENEW, _GENERATE, _METHODS, password_path)))
    can_enroll = bool(found.get("entity_id")) and permissions.allows(_GENERATE, "update")
    return ctx.render(
        "login/token.html",
        status=400 if errors else 200,
        current_entry=None,
        found=found,
        ttl_seconds=found.get("ttl") if found else (await api.read(session.LIMITS_PATH))["ttl"],
        can_renew=found.get("renewable") and permissions.allows(_RENEW, "update"),
        can_change_password=password_path and permissions.allows(password_path, "update"),
        can_enroll=can_enroll,
        methods=await _methods(api) if can_enroll and permissions.allows(_METHODS, "list") else None,
        authenticator=authenticator,
        errors=errors or {},
    )


async def _password_path(api: ApiClient, found: dict[str, Any]) -> str:
    """Return the path of the password, if the token comes from a userpass method that it has access to; else ""."""
    login = _LOGIN.fullmatch(found.get("path", ""))
    mount = await api.try_read(f"sys/internal/ui/mounts/{login[1]}") if login else None
    return f"{login[1]}/users/{login[2].lower()}/password" if login and mount and mount["type"] == "userpass" else ""


async def _methods(api: ApiClient) -> dict[str, str] | None:
    """Return the names of the TOTP methods by id; None if the token may not list them."""
    try:
        listing = await api.listing(_METHODS)
    except (NotFound, PermissionDenied):
        return None
    return {each: listing.info[each]["name"] or listing.info[each]["issuer"] for each in listing.names}
