"""Files the requests of pages for approval. Their wrapping tokens stay in an encrypted cookie, like the session's token."""

import hashlib
from typing import Final

from msgspec import Struct, msgpack

from conclave.api.ui.addresses import address_of
from conclave.api.ui.client import ApiCall, Reply
from conclave.api.ui.context import PageContext
from conclave.sdk.errors import NEEDS_APPROVAL, InvalidRequest, TooManyRequests

ROUTES: Final = "sys/control-group/"
INBOX: Final = f"{ROUTES}requests/"
BROWSER_REQUESTS_MAX: Final = 10
"""Their tokens must fit into a cookie, and into the header buffer of a proxy."""
_COOKIE: Final = "requests"


class _Filed(Struct, array_like=True):
    accessor: str
    token: str
    digest: bytes  # of the call


class _Cookie(Struct, array_like=True):
    owner: bytes  # a digest of the session's token, so that the browser's next user gets nothing
    requests: list[_Filed]


async def file_request(ctx: PageContext, call: ApiCall) -> str | Reply:
    """Return the address of a call's request, which is filed unless it is open already; or its reply, if no rule guards it.

    Raises:
        RequestError: the call is rejected, or there are too many open requests.
    """
    requests = [each for each in _filed(ctx) if await _is_open(ctx, each)]
    filed = next((each for each in requests if each.digest == _digest(call)), None)
    if filed is None:
        if len(requests) >= BROWSER_REQUESTS_MAX:
            raise TooManyRequests(f"this browser has {len(requests)} open requests for approval; withdraw one first")
        reply = await ctx.api.using(namespace=call.namespace).send(call, may_be_held=True)
        if reply.wrap_info is None or not any(each.startswith(NEEDS_APPROVAL) for each in reply.warnings):
            return reply
        filed = _Filed(reply.wrap_info["accessor"], reply.wrap_info["token"], _digest(call))
        ctx.cookies.set(_COOKIE, _Cookie(_digest(ctx.api.token), [*requests, filed]), float("inf"))
    # The approvers and their rules are in the namespace of the requester's token.
    return address_of(INBOX + filed.accessor, ctx.session.namespace if ctx.session else ctx.namespace)


def wrapping_token(ctx: PageContext, accessor: str) -> str:
    """Return the token that releases a request; empty if this browser has not filed it with the session's token."""
    return next((each.token for each in _filed(ctx) if each.accessor == accessor), "")


def _filed(ctx: PageContext) -> list[_Filed]:
    cookie = ctx.cookies.get(_COOKIE, _Cookie)
    return cookie.requests if cookie and cookie.owner == _digest(ctx.api.token) else []


async def _is_open(ctx: PageContext, filed: _Filed) -> bool:
    try:
        await ctx.api.using(token="").write("sys/wrapping/lookup", {"token": filed.token})
    except InvalidRequest as error:
        return "needs further approval" in "".join(error.messages)
    return True


def _digest(value: str | ApiCall) -> bytes:
    return hashlib.sha256(msgpack.encode(value)).digest()[:16]
