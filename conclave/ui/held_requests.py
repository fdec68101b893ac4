"""Lets a person request an approval when a page's call to the API needs one, because a control group guards it.

1. The page shows an *offer*: a form that asks whether to request the approval. While the person types the reason, the form
   holds the call in an encrypted field, because the call's body may have secrets.
2. Submitting the form *files* the call: the API stores it, and returns a wrapping token. That token stays in an encrypted
   cookie, like the session's token. Its accessor is the id of the request.
3. Once the request is approved, the wrapping token *releases* it: the API runs the call.
"""

import hashlib
from typing import Any, Final

from msgspec import Struct, msgpack

from conclave.sdk.errors import NEEDS_APPROVAL, InvalidRequest, NotFound, PermissionDenied, TooManyRequests
from conclave.ui.addresses import address_of
from conclave.ui.client import ApiCall, Offer, Reply
from conclave.ui.context import PageContext

ROUTES: Final = "sys/control-group/"
INBOX: Final = f"{ROUTES}requests/"
BROWSER_REQUESTS_MAX: Final = 10
"""Their tokens must fit into a cookie, and into the header buffer of a proxy."""
OFFER_SECONDS_MAX: Final = 12 * 3600
"""A page may stay open for a working day."""
OPEN: Final = ("pending", "approved")
_COOKIE: Final = "requests"


class _Filed(Struct, array_like=True):
    accessor: str
    token: str
    digest: bytes  # of the call, so that the same call finds its open request again


class _Cookie(Struct, array_like=True):
    owner: bytes  # a digest of the session's token, so that the browser's next user gets nothing
    requests: list[_Filed]


async def offer_for(ctx: PageContext, call: ApiCall) -> Offer:
    """Return the next step for a guarded call. A page that waits for an approval keeps itself current."""
    for filed in _filed(ctx):
        if filed.digest != _digest(call):
            continue
        status = await _status(ctx, filed)
        if status == "pending":
            ctx.poll()
        if status in OPEN:
            return Offer(address=_address(ctx, filed), is_approved=status == "approved")
    return Offer(encrypted_call=ctx.cookies.encrypt(_field_name(ctx), call, OFFER_SECONDS_MAX))


def offered_call(ctx: PageContext) -> ApiCall:
    """Return the call in a submitted offer; raises `InvalidRequest` unless it was made to this session."""
    call = ctx.cookies.decrypt(_field_name(ctx), ctx.form.get("call", ""), ApiCall)
    if call is None:
        raise InvalidRequest("this form has expired; open its page again")
    return call


def _field_name(ctx: PageContext) -> str:
    # The encryption authenticates this name, so an offer can be decrypted only with the same session token.
    return f"call-{_digest(ctx.api.token).hex()}"


async def file_request(ctx: PageContext, call: ApiCall, reason: str) -> str | Reply:
    """File a call for approval, unless its request is open already, and return the address of the request.

    If no rule guards the call, the call runs at once, and its reply is returned instead.

    Raises:
        RequestError: the call is rejected, or there are too many open requests.
    """
    requests = [each for each in _filed(ctx) if await _status(ctx, each) in OPEN]
    for filed in requests:
        if filed.digest == _digest(call):
            return _address(ctx, filed)
    if len(requests) >= BROWSER_REQUESTS_MAX:
        raise TooManyRequests(f"this browser has {len(requests)} open requests for approval; withdraw one first")
    reply = await ctx.api.using(namespace=call.namespace).send(call, may_be_held=True, reason=reason)
    needs_approval = any(warning.startswith(NEEDS_APPROVAL) for warning in reply.warnings)
    # A reply can also be wrapped because the call has asked for that. Only the warning shows that the API holds the call.
    if reply.wrap_info is None or not needs_approval:
        return reply
    filed = _Filed(reply.wrap_info["accessor"], reply.wrap_info["token"], _digest(call))
    ctx.cookies.set(_COOKIE, _Cookie(_digest(ctx.api.token), [*requests, filed]), float("inf"))
    return _address(ctx, filed)


async def open_requests(ctx: PageContext) -> list[dict[str, Any]]:
    """Return the person's open requests and those that they can decide on, the oldest first."""
    return [each for each in await listed(ctx, "requests") if each["status"] in OPEN]


async def listed(ctx: PageContext, route: str) -> list[dict[str, Any]]:
    """Return the whole list at a route, "requests" or "history", the oldest first."""
    # This does not page: the API's pages would be in the order of accessors, not of age, and the lists have a size limit.
    try:
        found = (await ctx.api.call("LIST", ROUTES + route)).data
    except NotFound:
        return []
    return [found["key_info"][accessor] for accessor in found["keys"]]


def has_filed(ctx: PageContext) -> bool:
    """Tell whether this session has filed any request."""
    return bool(_filed(ctx))


def wrapping_token(ctx: PageContext, accessor: str) -> str:
    """Return the token that releases a request; empty if this browser has not filed it with the session's token."""
    return next((each.token for each in _filed(ctx) if each.accessor == accessor), "")


def _filed(ctx: PageContext) -> list[_Filed]:
    cookie = ctx.cookies.get(_COOKIE, _Cookie)
    return cookie.requests if cookie and cookie.owner == _digest(ctx.api.token) else []


def _home(ctx: PageContext) -> str:
    """Return the namespace of the requester's token, which has the approvers and their rules."""
    return ctx.session.namespace if ctx.session else ctx.namespace


def _address(ctx: PageContext, filed: _Filed) -> str:
    return address_of(INBOX + filed.accessor, _home(ctx))


async def _status(ctx: PageContext, filed: _Filed) -> str:
    """Return the status of a request; empty if it has ended, or cannot run any more."""
    try:
        reply = await ctx.api.using(namespace=_home(ctx)).write(f"{ROUTES}request", {"accessor": filed.accessor})
    except InvalidRequest, PermissionDenied:
        return ""
    return "" if reply.data.get("is_outdated") else str(reply.data["status"])


def _digest(value: str | ApiCall) -> bytes:
    return hashlib.sha256(msgpack.encode(value)).digest()[:16]
