"""The inbox of approvals, and the page of one request: approvers decide there, and the requester gets the result.

A call that needs an approval is *filed*: the API holds it instead of running it, and returns a wrapping token, which the
requester's browser keeps in a cookie (`ui/held_requests.py`). That token's accessor identifies the request. After the
approval, the requester *releases* the request: unwrapping the token runs the call.
"""

from http import HTTPStatus

from starlette.responses import PlainTextResponse, Response

from conclave.core.request.approvals.history import KEPT_DAYS
from conclave.formats.text import printable
from conclave.sdk.errors import NEEDS_REASON, InvalidRequest, NotFound
from conclave.ui.client import PAGE_NAMES, Reply
from conclave.ui.context import PageContext
from conclave.ui.filters import pretty_json
from conclave.ui.held_requests import (
    INBOX,
    OPEN,
    ROUTES,
    file_request,
    listed,
    offered_call,
    open_requests,
    wrapping_token,
)
from conclave.ui.pages.tools.tabs import UNWRAP
from conclave.ui.pages.tools.unwrapping import KEYS_SHOWN_MAX, contents_page
from conclave.ui.routing import action, page

_REQUEST = INBOX + "{accessor}"


@page(INBOX.removesuffix("/"))
async def show_inbox(ctx: PageContext) -> Response:
    ctx.follow(f"{ROUTES}request/*")
    ctx.poll()
    return ctx.render("approvals/inbox.html", requests=await open_requests(ctx), printable=printable)


@page(INBOX.removesuffix("/"), view="history")
async def show_history(ctx: PageContext) -> Response:
    ended = (await listed(ctx, "history"))[::-1]
    after = ctx.query.get("after")
    # The page begins behind the request that `after` names, or with the first request if there is no such request.
    start = next((place + 1 for place, each in enumerate(ended) if each["accessor"] == after), 0)
    remaining = ended[start:]
    return ctx.render(
        "approvals/history.html",
        requests=remaining[:PAGE_NAMES],
        next_after=remaining[PAGE_NAMES - 1]["accessor"] if len(remaining) > PAGE_NAMES else "",
        kept_days=KEPT_DAYS,
        printable=printable,
    )


@action(INBOX.removesuffix("/"), "file")
async def request_approval(ctx: PageContext) -> Response:
    call = offered_call(ctx)
    try:
        filed = await file_request(ctx, call, ctx.form.get("reason", ""))
    except InvalidRequest as error:
        if NEEDS_REASON in "".join(error.messages):
            raise InvalidRequest("this request needs a reason") from None
        raise
    if isinstance(filed, str):  # the address of the request's page
        return ctx.redirect(filed)
    return _result_page(ctx, filed, call.path)  # The call needed no approval, and has run.


@page(_REQUEST)
async def show_request(ctx: PageContext, accessor: str) -> Response:
    try:
        found = (await _send(ctx, "request", accessor)).data
        is_held = True
    except NotFound:  # The API no longer holds the request, but the history may have it.
        found = (await _send(ctx, "history", accessor)).data
        is_held = False
    if is_open := found["status"] in OPEN:
        ctx.follow(f"{ROUTES}request/*")
        ctx.poll()
    return ctx.render(
        "approvals/request.html",
        found=found,
        is_open=is_open,
        is_held=is_held,
        has_token=bool(wrapping_token(ctx, accessor)),
        keys_max=KEYS_SHOWN_MAX,
        printable=printable,
    )


@action(_REQUEST, "reveal")
async def reveal_data(ctx: PageContext, accessor: str) -> Response:
    found = (await _send(ctx, "request", accessor)).data
    text = pretty_json(found.get("request_query" if ctx.form.get("part") == "query" else "request_data"))
    return PlainTextResponse("\n".join(map(printable, text.split("\n"))))


@action(_REQUEST, "approve")
async def approve(ctx: PageContext, accessor: str) -> Response:
    reply = await _send(ctx, "authorize", accessor, comment=ctx.form.get("comment", "").strip())
    if any(each.startswith("nothing was approved") for each in reply.warnings):  # the person has left the group
        raise InvalidRequest(*reply.warnings)
    return ctx.redirect(ctx.url(ctx.path), "You have approved this request.")


@action(_REQUEST, "deny")
async def deny(ctx: PageContext, accessor: str) -> Response:
    await _send(ctx, "deny", accessor, reason=ctx.form.get("reason", "").strip())
    return ctx.redirect(ctx.url(ctx.path), "The request is denied.")


@action(_REQUEST, "withdraw")
async def withdraw(ctx: PageContext, accessor: str) -> Response:
    await _send(ctx, "withdraw", accessor)
    return ctx.redirect(ctx.url(INBOX), "The request is withdrawn.")


@action(_REQUEST, "release")
async def release(ctx: PageContext, accessor: str) -> Response:
    found = (await _send(ctx, "request", accessor)).data
    if not (token := wrapping_token(ctx, accessor)):
        raise InvalidRequest("only the session that has sent this request can run it")
    path = found["namespace"] + found["request_path"]
    # The request runs only once, so look up the mount first: a failure after the unwrapping would lose the result.
    mount = await ctx.mounts.at(path.removeprefix(f"{ctx.namespace}/"))
    reply = await ctx.api.using(token=token).write(UNWRAP)
    is_write = found["request_operation"] in ("create", "update", "patch")
    is_versioned_kv = mount is not None and mount.kind == "kv-v2"
    if is_write and is_versioned_kv and reply.status == HTTPStatus.OK:
        # The reply has only the new version's number and time. Without them, the person gets a notice instead of a page.
        reply = Reply(warnings=reply.warnings)
    return _result_page(ctx, reply, path)


def _result_page(ctx: PageContext, reply: Reply, path: str) -> Response:
    has_contents = reply.data or reply.auth or reply.wrap_info or reply.raw
    if not has_contents:
        return ctx.redirect(ctx.url(INBOX), f"The request for {printable(path)} has run.", reply.warnings)
    # A lease and a child token are revoked together with the session's token. With `dependent`, the page warns of that.
    is_child_token = reply.auth and not reply.auth.get("orphan")
    dependent = f"Credentials from {path}" if reply.lease_id or is_child_token else ""
    trail = [("Approvals", ctx.url(INBOX))]
    return contents_page(ctx, reply, path, title=f"Result of {printable(path)}", trail=trail, dependent=dependent)


async def _send(ctx: PageContext, route: str, accessor: str, **fields: str) -> Reply:
    try:
        return await ctx.api.write(ROUTES + route, {"accessor": accessor, **fields})
    except InvalidRequest as error:
        if "invalid accessor" in error.messages:
            raise NotFound("there is no such request; it may have run, expired, or been withdrawn") from None
        raise
