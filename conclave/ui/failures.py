"""The page of a request that has failed. After a POST it keeps the typed fields, so that the person can try again."""

from contextlib import suppress
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from conclave.api.protocol.envelope import STATUS
from conclave.core.request.namespace_routing import NAMESPACE_LOCKED
from conclave.core.state.namespace_view import NAMESPACE_SEALED
from conclave.core.state.role import PATH_DISABLED
from conclave.sdk.errors import NotFound, PermissionDenied, RequestError, Sealed, Unavailable, kind_of
from conclave.ui import csrf, session
from conclave.ui.addresses import LOGIN_PATH, UNSEAL_PATH
from conclave.ui.client import Denied, Guarded
from conclave.ui.context import PageContext
from conclave.ui.held_requests import offer_for

_EXPLAIN: Final = "sys/policies/explain"
_TITLES: Final = {
    403: "Permission denied",
    404: "Not found",
    413: "Too large",
    429: "Too many requests",
    500: "Internal error",
    503: "The cluster is unavailable",
}
_CREDENTIALS: Final = frozenset({"password", "share", "token"})
"""If a form has one of these fields, the page keeps none of its input. In a `Form`, the name has the prefix "field."."""


class SignedOut(PermissionDenied):
    """The page needs a session, and there is none."""


class NoMount(NotFound):
    """The path is in no mount that the token sees."""


class Why(NamedTuple):
    """The explanation of a denial."""

    found: dict[str, Any]  # the response of `sys/policies/explain`
    readable: set[str]  # those of its policies whose pages the token may open


async def failure_page(ctx: PageContext, error: RequestError) -> Response:
    """Return the response to an error that no page has handled."""
    if isinstance(error, Sealed) and ctx.listener.rules.is_sealed:
        return _interrupted(ctx, UNSEAL_PATH, title="This node is sealed", remedy="Unseal it", status=503)
    if isinstance(error, SignedOut) or session.is_invalid_token(error):
        # A cookie that this node cannot decrypt gives no session. It is not deleted, because another node may be able to.
        has_ended = ctx.session is not None
        if has_ended:
            ctx.cookies.delete(session.COOKIE)
        ctx.session = None
        ctx.sidebar = {}
        return _interrupted(
            ctx, LOGIN_PATH, title="Your session has ended", remedy="Sign in", status=403, has_ended=has_ended
        )
    if isinstance(error, Guarded):  # The call needs an approval. This is a kind of `Denied`, so it comes first.
        return await _approval_page(ctx, error)
    if isinstance(error, Denied):
        return await _denial_page(ctx, error)
    if isinstance(error, NoMount):
        return await _no_mount_page(ctx)
    if PATH_DISABLED in error.messages:
        advice = Unavailable("it serves no secrets and no sign-ins until it is promoted. Use the primary cluster")
        return _render(ctx, 503, "This cluster is a secondary", error=advice)
    status = STATUS[kind_of(error)]
    if any(message.startswith((NAMESPACE_LOCKED, NAMESPACE_SEALED)) for message in error.messages):
        return _render(ctx, status, "This namespace is unavailable", error=error, is_unavailable=False)
    return _render(ctx, status, _TITLES.get(status, "That did not work"), error=error)


def _interrupted(
    ctx: PageContext, path: str, title: str, remedy: str, status: int, *, has_ended: bool = False
) -> Response:
    """Lead to the page at `path`, where the person can unseal or sign in.

    A GET is redirected there, and returns afterwards. A redirect would lose the input of a POST, so that gets the failure
    page, with a link that opens `path` in another tab. `remedy` is the text of the link. With `has_ended`, the title is
    shown as a notice after the redirect.
    """
    if ctx.is_post:
        return _render(ctx, status, title, remedy=(remedy, ctx.url(path)))
    way_back = ctx.address if ctx.path else ""
    notice = f"{title}." if has_ended else ""
    return ctx.redirect(ctx.url(path, next=way_back), notice)


def _render(ctx: PageContext, status: int, title: str, **values: Any) -> Response:
    """Return the failure page, with the submitted fields as a hidden form that the person can send again."""
    has_credentials = any(name.rpartition(".")[2] in _CREDENTIALS for name in ctx.form)
    typed = []
    if not has_credentials:
        typed = [(name, value) for name, value in ctx.form.multi_items() if name != csrf.FIELD]
    defaults = {"error": None, "remedy": None, "denied": None, "why": None, "may_be_missing": False}
    values.setdefault("is_unavailable", status == 503)
    return ctx.render("failure.html", status=status, title=title, typed=typed, current_tab="", **(defaults | values))


async def _approval_page(ctx: PageContext, guarded: Guarded) -> Response:
    """Offer to request an approval, or lead to the open request."""
    ctx.api.withheld.clear()  # The layout would name the page's earlier reads that need an approval, too.
    try:
        guarded.offer = guarded.offer or await offer_for(ctx, guarded.call)
    except RequestError as error:
        return await failure_page(ctx, error)
    response = ctx.render("approvals/needed.html", status=403 if ctx.is_post else 200, guarded=guarded, current_tab="")
    response.headers["x-approval-needed"] = "true"  # see static/approvals.js
    return response


async def _denial_page(ctx: PageContext, denied: Denied) -> Response:
    """Name the denied request. Only a token that may call `sys/policies/explain` learns anything about the rules."""
    return _render(ctx, 403, _TITLES[403], denied=denied, why=await _why(ctx, denied))


async def _no_mount_page(ctx: PageContext) -> Response:
    """Return the page for a path in no visible mount.

    It must not reveal whether a mount exists that the token may not see. So it depends only on the path and on the token's
    policies.
    """
    # The result is not needed. This call only gives the audit log the same denial as from the command line.
    with suppress(RequestError):
        await ctx.api.read(f"sys/internal/ui/mounts/{ctx.path}")
    wanted = Denied("list" if ctx.path.endswith("/") else "read", ctx.path, ctx.namespace)
    why = await _why(ctx, wanted)
    if why is not None and why.found["allowed"]:  # With that right, the token would see a mount if there were one.
        return _render(ctx, 404, _TITLES[404], error=NotFound(f'nothing is mounted at "{ctx.path}"'))
    return _render(ctx, 404, "Permission denied, or not there", denied=wanted, why=why, may_be_missing=True)


async def _why(ctx: PageContext, denied: Denied) -> Why | None:
    """Explain a denial; None if the token may not do that."""
    api = ctx.api.using(namespace=denied.namespace)
    try:
        if not (await api.permissions([_EXPLAIN])).allows(_EXPLAIN, "update"):
            return None  # an attempt would be another denial in the audit log
        found = (await api.write(_EXPLAIN, {"operation": denied.operation, "path": denied.path})).data
        if found["allowed"] and denied.operation == "update":  # a write of a new record needs `create`
            creation = (await api.write(_EXPLAIN, {"operation": "create", "path": denied.path})).data
            if not creation["allowed"]:
                found = creation
        paths = {name: f"sys/policies/acl/{name}" for name in found["policies"]}
        permissions = await api.permissions(paths.values())
    except RequestError:
        return None
    policy_namespace = found.get("policy_namespace", "").strip("/")
    if policy_namespace != ctx.namespace:  # The policies are in another namespace than this page, so they get no links.
        return Why(found, readable=set())
    return Why(found, readable={name for name, path in paths.items() if permissions.allows(path, "read")})
