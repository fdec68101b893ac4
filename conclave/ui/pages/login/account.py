"""The page about the session's token, with the changes that people may make to their own login."""

import re
from typing import Any, Final

from starlette.responses import PlainTextResponse, Response

from conclave.formats.text import clean_value, unseen_in
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.ui import filters, session
from conclave.ui.client import ApiClient
from conclave.ui.context import PageContext
from conclave.ui.routing import action, page

PATH: Final = "sys/account"

_RENEW: Final = "auth/token/renew-self"
_METHODS: Final = "identity/mfa/method/totp/"
_GENERATE: Final = "identity/mfa/method/totp/generate"
_REFUSED: Final = "a policy forbids this change, or wrong passwords have locked your account. Ask an administrator"
_LOGIN: Final = re.compile(r"(auth/.+)/login/([^/]+)")
"""Matches the path at which a token was issued, such as "auth/userpass/login/alice": the mount and the user name."""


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
    api = _client(ctx)
    password = ctx.form.get("password", "")
    path, needs_current = await _password_route(api, await api.try_read("auth/token/lookup-self") or {})
    if not path:
        raise InvalidRequest("your token does not come from a login with userpass")
    if not password or password != ctx.form.get("repeated"):
        return await _render(ctx, {"password": "type the same new password twice"})
    if unseen := unseen_in(password):  # such as "ends with a space"
        return await _render(ctx, {"password": f"this password {unseen}"})
    current = {"current_password": ctx.form.get("current_password", "")} if needs_current else {}
    try:
        reply = await api.write(path, {"password": password, **current})
    except PermissionDenied:
        if not needs_current:
            raise
        return await _render(ctx, {"current_password": _REFUSED})
    except InvalidRequest as error:
        if "invalid username or password" in filters.message(error):
            return await _render(ctx, {"current_password": "this is not your current password"})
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
    lookup = await api.try_read("auth/token/lookup-self") or {}
    lookup.pop("id", None)  # The id is the token itself, which the page must not have.
    password_path, needs_current = await _password_route(api, lookup)
    permissions = await api.permissions([_RENEW, _GENERATE, _METHODS])
    can_enroll = bool(lookup.get("entity_id")) and permissions.allows(_GENERATE, "update")
    # A policy may deny `lookup-self`. But every token may read `LIMITS_PATH`, which also has its lifetime.
    ttl_seconds = lookup.get("ttl") if lookup else (await api.read(session.LIMITS_PATH))["ttl"]
    methods = None
    if can_enroll and permissions.allows(_METHODS, "list"):
        methods = await _methods(api)
    return ctx.render(
        "login/token.html",
        status=400 if errors else 200,
        current_entry=None,
        found=lookup,
        ttl_seconds=ttl_seconds,
        can_renew=lookup.get("renewable") and permissions.allows(_RENEW, "update"),
        can_change_password=bool(password_path),
        needs_current=needs_current,
        can_enroll=can_enroll,
        methods=methods,
        authenticator=authenticator,
        errors=errors or {},
    )


async def _password_route(api: ApiClient, lookup: dict[str, Any]) -> tuple[str, bool]:
    """Return the path that changes the user's password, or "" if there is none, and whether it needs the current password.

    There are two routes. The self-service one, `change-password`, needs the current password. `users/NAME/password` needs a
    policy that grants it instead. It is preferred, because only that one can wait for an approval.
    """
    self_service_path = (await api.read(session.LIMITS_PATH)).get("password_path", "")
    if not self_service_path:
        return "", True
    if login := _LOGIN.fullmatch(lookup.get("path", "")):
        mount, username = login.groups()
        user_path = f"{mount}/users/{username.lower()}/password"
        permissions = await api.permissions([user_path])
        if permissions.is_known and permissions.allows(user_path, "update"):
            return user_path, False
    return self_service_path, True


async def _methods(api: ApiClient) -> dict[str, str] | None:
    """Return the names of the TOTP methods by id; None if the token may not list them."""
    try:
        listing = await api.listing(_METHODS)
    except NotFound, PermissionDenied:
        return None
    return {each: listing.info[each]["name"] or listing.info[each]["issuer"] for each in listing.names}
