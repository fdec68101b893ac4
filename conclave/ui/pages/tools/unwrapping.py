"""Unwraps a response, with or without a session: the receiving end of a link that can be opened once.

The link contains a wrapping token. Following the link only looks that token up (the action `lookup`), because chat programs
and mail scanners follow links, too. The token is spent only when the person then submits the action `unwrap`.
"""

from base64 import b64encode
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final

from starlette.responses import Response

from conclave.core.request.wrapping import NOT_VALID
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.ui import filters
from conclave.ui.client import Reply
from conclave.ui.context import PageContext
from conclave.ui.pages.tools.tabs import LOOKUP, UNWRAP, WRAP, tool_page
from conclave.ui.pages.tools.wrapping import take_token, token_form, with_expiry
from conclave.ui.routing import action, page

KEYS_SHOWN_MAX: Final = 200
"""Keys that the page lists one by one. The JSON below the list has all keys."""


@page(UNWRAP, authenticated=False)
@action(UNWRAP, "lookup", authenticated=False)
@action(UNWRAP, "unwrap", authenticated=False)
async def unwrap(ctx: PageContext) -> Response:
    if ctx.session is not None:
        with suppress(PermissionDenied):  # a session that has ended, or is from another namespace, is no obstacle
            await ctx.load_mounts()
    form = token_form()
    token = take_token(ctx, form)
    if not token:
        return await tool_page(ctx, "unwrap", form, found=None, is_gone=False)
    try:
        # Both actions look the token up first. That fails unless it is a wrapping token, so a pasted token of another kind
        # is never used for a request.
        found = with_expiry((await ctx.api.using(token="").write(LOOKUP, {"token": token})).data)
        if ctx.form["action"] == "lookup":
            return await tool_page(ctx, "unwrap", form, found=found, token=token, is_gone=False)
        reply = await _unwrapped(ctx, token)
    except InvalidRequest as error:
        if NOT_VALID not in error.messages:
            raise
        form.status = HTTPStatus.BAD_REQUEST
        return await tool_page(ctx, "unwrap", form, found=None, is_gone=True)
    return contents_page(
        ctx, reply, found["creation_path"], title="Your secret", trail=[("Tools", ""), ("Unwrap", ctx.url(UNWRAP))]
    )


async def _unwrapped(ctx: PageContext, token: str) -> Reply:
    """Unwrap in the person's name, for the audit log; if that is not possible, the wrapping token is sufficient."""
    if ctx.sidebar:  # It is only filled if `load_mounts` has accepted the session's token.
        with suppress(PermissionDenied):
            return await ctx.api.write(UNWRAP, {"token": token})
    return await ctx.api.using(token=token).write(UNWRAP)


def contents_page(
    ctx: PageContext, reply: Reply, creation_path: str, title: str, trail: list[tuple[str, str]], dependent: str = ""
) -> Response:
    """Show an unwrapped response. This makes no further call: the token is spent, so a failure would lose the contents.

    Args:
        creation_path: the path of the request whose response was wrapped.
        trail: the breadcrumbs, each a label and an address.
        dependent: names the credentials in the response, if they are revoked with the session's token. The page then warns
            of that.
    """
    contents = _contents(reply, creation_path)
    shown = list(contents.items())[:KEYS_SHOWN_MAX]
    return ctx.render(
        "tools/unwrapped.html",
        entries=[(key, value if isinstance(value, str) else filters.pretty_json(value)) for key, value in shown],
        count=len(contents),
        as_json=filters.pretty_json(contents),
        reply=reply,
        title=title,
        trail=trail,
        dependent=dependent,
    )


def _contents(reply: Reply, creation_path: str) -> dict[str, Any]:
    # Return the part of a response that the person needs, as keys and values.
    if reply.raw is not None:  # It is not JSON.
        try:
            return {"body": reply.raw.decode()}
        except UnicodeDecodeError:
            return {"body_base64": b64encode(reply.raw).decode()}
    if reply.wrap_info is not None:  # It is another wrapping token.
        return reply.wrap_info
    if reply.auth is not None:
        return reply.data | {name: reply.auth[name] for name in ("client_token", "accessor")}
    # A read of a kv-v2 secret has the secret's own keys below "data". Only those are shown.
    is_from_data_path = creation_path != WRAP and "/data/" in creation_path
    is_kv_version = is_from_data_path and reply.data.keys() == {"data", "metadata"}
    if is_kv_version and isinstance(reply.data["data"], dict):
        secret: dict[str, Any] = reply.data["data"]
        return secret
    return reply.data
