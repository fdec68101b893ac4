"""The inbox of approvals, and the page of one request: approvers decide there, and the requester gets the result."""

import msgspec
from starlette.responses import PlainTextResponse, Response

from conclave.api.ui.client import ApiCall, Reply
from conclave.api.ui.context import PageContext
from conclave.api.ui.filters import pretty_json
from conclave.api.ui.held_requests import INBOX, ROUTES, file_request, wrapping_token
from conclave.api.ui.pages.tools.tabs import UNWRAP
from conclave.api.ui.pages.tools.unwrapping import contents_page
from conclave.api.ui.routing import action, page
from conclave.formats.text import printable
from conclave.sdk.errors import InvalidRequest, NotFound

_REQUEST = INBOX + "{accessor}"


@page(INBOX.removesuffix("/"))
async def show_inbox(ctx: PageContext) -> Response:
    ctx.follow(f"{ROUTES}request/*")
    requests = sorted((await ctx.api.listing(INBOX)).info.values(), key=lambda each: each["creation_time"])
    return ctx.render("approvals/inbox.html", requests=requests, printable=printable)


@action(INBOX.removesuffix("/"), "file")
async def request_approval(ctx: PageContext) -> Response:
    try:
        call = msgspec.json.decode(ctx.form.get("call", ""), type=ApiCall)
    except msgspec.DecodeError:
        raise InvalidRequest("this form names no request; open its page again") from None
    filed = await file_request(ctx, call)
    return ctx.redirect(filed) if isinstance(filed, str) else _result_page(ctx, filed, call.path)


@page(_REQUEST)
async def show_request(ctx: PageContext, accessor: str) -> Response:
    ctx.follow(f"{ROUTES}request/*")
    found = (await _send(ctx, "request", accessor)).data
    has_token = bool(wrapping_token(ctx, accessor))
    return ctx.render("approvals/request.html", found=found, has_token=has_token, printable=printable)


@action(_REQUEST, "reveal")
async def reveal_data(ctx: PageContext, accessor: str) -> Response:
    found = (await _send(ctx, "request", accessor)).data
    text = pretty_json(found.get("request_query" if ctx.form.get("part") == "query" else "request_data"))
    return PlainTextResponse("\n".join(map(printable, text.split("\n"))))


@action(_REQUEST, "approve")
async def approve(ctx: PageContext, accessor: str) -> Response:
    reply = await _send(ctx, "authorize", accessor)
    if reply.warnings:  # the person has left the group
        raise InvalidRequest(*reply.warnings)
    return ctx.redirect(ctx.url(ctx.path), "You have approved this request.")


@action(_REQUEST, "deny")
async def deny(ctx: PageContext, accessor: str) -> Response:
    await _send(ctx, "deny", accessor, reason=ctx.form.get("reason", "").strip())
    return ctx.redirect(ctx.url(INBOX), "The request is denied.")


@action(_REQUEST, "withdraw")
async def withdraw(ctx: PageContext, accessor: str) -> Response:
    await _send(ctx, "withdraw", accessor)
    return ctx.redirect(ctx.url(INBOX), "The request is withdrawn.")


@action(_REQUEST, "release")
async def release(ctx: PageContext, accessor: str) -> Response:
    path = (await _send(ctx, "request", accessor)).data["request_path"]
    if not (token := wrapping_token(ctx, accessor)):
        raise InvalidRequest("only the session that has sent this request can run it")
    return _result_page(ctx, await ctx.api.using(token=token).write(UNWRAP), path)


def _result_page(ctx: PageContext, reply: Reply, path: str) -> Response:
    if reply.data or reply.auth or reply.wrap_info or reply.raw:
        ends_with_token = reply.lease_id or (reply.auth and not reply.auth.get("orphan"))
        dependent = f"Credentials from {path}" if ends_with_token else ""
        return contents_page(ctx, reply, path, "The request has run", [("Approvals", ctx.url(INBOX))], dependent)
    return ctx.redirect(ctx.url(INBOX), "The request has run.", reply.warnings)


async def _send(ctx: PageContext, route: str, accessor: str, **fields: str) -> Reply:
    try:
        return await ctx.api.write(ROUTES + route, {"accessor": accessor, **fields})
    except InvalidRequest as error:
        if "invalid accessor" in error.messages:
            raise NotFound("there is no such request; it may have run, expired, or been withdrawn") from None
        raise
