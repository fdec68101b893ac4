"""The page of a request that has failed. After a POST it keeps the typed fields, so that the person can try again."""

from typing import Any, Final

from starlette.responses import Response

from conclave.api.protocol.envelope import STATUS
from conclave.api.ui import csrf, session
from conclave.api.ui.addresses import LOGIN_PATH, UNSEAL_PATH
from conclave.api.ui.context import PageContext
from conclave.sdk.errors import PermissionDenied, RequestError, Sealed, kind_of

_TITLES: Final = {
    403: "Permission denied",
    404: "Not found",
    413: "Too large",
    429: "Too many requests",
    500: "Internal error",
    503: "The cluster is unavailable",
}


class SignedOut(PermissionDenied):
    """The page needs a session, and there is none."""


async def failure_page(ctx: PageContext, error: RequestError) -> Response:
    """Return the response to an error that no page has handled."""
    if isinstance(error, Sealed) and ctx.listener.rules.cookie_key == b"":
        return _interrupted(ctx, UNSEAL_PATH, "This node is sealed", "Unseal it", 503)
    if isinstance(error, SignedOut) or session.is_invalid_token(error):
        has_ended = ctx.session is not None
        ctx.cookies.delete(session.COOKIE)
        ctx.session, ctx.sidebar = None, {}
        return _interrupted(ctx, LOGIN_PATH, "Your session has ended", "Sign in", 403, has_ended=has_ended)
    status = STATUS[kind_of(error)]
    return _render(
        ctx, status, _TITLES.get(status, "That did not work"), error=error, explanation=await _why(ctx, error)
    )


def _interrupted(
    ctx: PageContext, path: str, title: str, remedy: str, status: int, *, has_ended: bool = False
) -> Response:
    """Lead to the page that removes an obstacle, and back. A submitted form stays, and that page opens in another tab."""
    if ctx.is_post:
        return _render(ctx, status, title, remedy=(remedy, ctx.url(path)))
    return ctx.redirect(ctx.url(path, next=ctx.address if ctx.path else ""), f"{title}." if has_ended else "")


def _render(ctx: PageContext, status: int, title: str, **values: Any) -> Response:
    typed = [(name, value) for name, value in ctx.form.multi_items() if name != csrf.FIELD]
    empty = {"error": None, "explanation": None, "remedy": None}
    return ctx.render("failure.html", status=status, title=title, typed=typed, **(empty | values))


async def _why(ctx: PageContext, error: RequestError) -> dict[str, Any] | None:
    """Return the denied request; with the missing rule, if the token may call `sys/policies/explain`."""
    if not isinstance(error, PermissionDenied) or ctx.api.denied is None:
        return None
    operation, path = ctx.api.denied
    denied = {"operation": operation, "path": path}
    try:
        explained = (await ctx.api.write("sys/policies/explain", denied)).data
    except RequestError:
        return denied
    return denied if explained["allowed"] else explained
