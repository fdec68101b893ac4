"""The way of a request to the web interface: checks, the session, its page, and the headers of every response.

`respond` is the entrance, and `_page` has the order of the checks. `routing.py` explains pages, actions and their routes.

The session is an encrypted cookie. Its key changes with some rotations of the keyring, and the cookie names its key's *epoch*
(`cookies.py`). A cookie with an unknown epoch may come from a node that has applied a rotation before this one. So this node
first catches up with the log, instead of treating the user as signed out.
"""

import logging
from contextlib import suppress
from functools import partial
from typing import Final

from starlette.requests import ClientDisconnect
from starlette.requests import Request as HttpRequest
from starlette.responses import RedirectResponse, Response

from conclave.api.listener_context import ListenerContext
from conclave.api.protocol import envelope, translate
from conclave.core.request.slow_log import name_job
from conclave.sdk.errors import (
    InternalError,
    NotFound,
    PermissionDenied,
    Redirected,
    RequestError,
    Sealed,
    UnsupportedOperation,
)
from conclave.ui import assets, csrf, held_requests, pages, rendering, routing, session, submission
from conclave.ui.addresses import LOGIN_PATH, ROOT, UNSEAL_PATH, VAULT_PREFIX, address_of
from conclave.ui.context import PageContext
from conclave.ui.failures import NoMount, SignedOut, failure_page
from conclave.ui.pages.setup.progress import INIT_PATH, progress_of

log = logging.getLogger(__name__)

CONTENT_SECURITY_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
HEADERS: Final = {
    **{name.decode(): value.decode() for name, value in envelope.CONSTANT_HEADERS},
    "content-security-policy": CONTENT_SECURITY_POLICY,
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "referrer-policy": "same-origin",  # addresses contain the names of secrets
    "x-content-type-options": "nosniff",
}

pages.load()  # It imports the modules of all pages, which declare their routes.


async def respond(listener: ListenerContext, request: HttpRequest) -> Response:
    """Return the response to a request for /, /ui, /favicon.ico or a path below /ui/."""
    path = request.scope["path"]
    name = path.removeprefix(ROOT + assets.PATH)
    if name in assets.ASSETS:
        response = assets.asset_response(name, request.query_params.get("v", ""))
    elif not path.startswith(ROOT):
        response = RedirectResponse(assets.asset_address("logo.svg") if path == "/favicon.ico" else ROOT)
    else:
        ctx = PageContext(listener, request)
        if ctx.cookies.has_unknown_epoch:
            with suppress(RequestError):  # Some pages work without a leader.
                await _catch_up(ctx)
            ctx = PageContext(listener, request)  # This reads the cookies again, with the newer keys.
        response = await _page_or_failure(ctx)
        # /ui/ may show the login page, or a page of the setup.
        shows_first_path = path == ROOT and bool(ctx.path)
        if shows_first_path and response.status_code in (429, 503):
            # Load balancers expect 200 from /ui/ (see `_first_path`). The page still explains the failure.
            response.status_code = 200
        ctx.cookies.add_to(response)
        if ctx.path == LOGIN_PATH or ctx.path.startswith(VAULT_PREFIX):  # applications open these pages as pop-ups
            response.headers["cross-origin-opener-policy"] = "unsafe-none"
    for header, value in HEADERS.items():
        response.headers.setdefault(header, value)
    return response


async def _catch_up(ctx: PageContext) -> None:
    """Wait until this node has every committed keyring, as any read of the state does."""
    await ctx.api.using(token="", namespace="").read("sys/internal/ui/mounts")


async def _page_or_failure(ctx: PageContext) -> Response:
    # If a read of the page needs an approval, `offer_for` finds the next step to offer the user.
    ctx.api.find_offer = partial(held_requests.offer_for, ctx)
    try:
        return await rendering.rendered(await _page(ctx))
    except Redirected as unclean:  # `translate.path_of` names the path to use instead, as an address of the API.
        return ctx.redirect(ROOT + unclean.location.removeprefix("/v1").lstrip("/"))
    except RequestError as error:
        return await rendering.rendered(await failure_page(ctx, error))
    except ClientDisconnect:
        raise
    except Exception:  # our own fault: the traceback belongs in the log, not on the page
        log.exception("a page failed")
        fault = InternalError("this page has a fault; the server's log has the details")
        return await rendering.rendered(await failure_page(ctx, fault))
    finally:
        ctx.api.find_offer = None  # `find_offer` refers to the context, which would be a reference cycle.


async def _page(ctx: PageContext) -> Response:
    """Run the handler of a request, after the checks of its form, the seal and the session, in this order."""
    await _take_path(ctx)
    if ctx.is_post:
        # A form of another origin, such as an identity provider's, has no CSRF token, and gets none of the checks below.
        receiver = routing.find(routing.WHOLE_PATH, routing.FOREIGN_POST, "", ctx.path)
        if receiver:
            return await _receive_foreign_post(ctx, *receiver)
        await _take_form(ctx)
    elif ctx.request.method not in ("GET", "HEAD"):
        raise UnsupportedOperation("pages take GET and POST; the API is below /v1/")

    # Routes below a mount are found later, because only a session has mounts. All of them need an unsealed node.
    found = _find(ctx, routing.WHOLE_PATH, ctx.path)
    works_while_sealed = False
    needs_session = True
    if found is not None:
        route, _ = found
        works_while_sealed = route.while_sealed
        needs_session = route.authenticated
    if ctx.is_sealed and not works_while_sealed:
        raise Sealed
    if needs_session:
        # A token of a namespace does not work in the root namespace, so its home page is that of its own namespace.
        is_home_of_root = not ctx.path and not ctx.namespace
        if is_home_of_root and ctx.session and ctx.session.namespace:
            return ctx.redirect(address_of("", ctx.session.namespace))
        await _resume_session(ctx)

    route, arguments = found or _find_by_mount(ctx)
    # If the page is slow, the log shows this name.
    name_job(f"web page: {route.handler.__module__.removeprefix(f'{pages.__name__}.')}.{route.handler.__name__}")
    return await route.handler(ctx, **arguments)


async def _take_path(ctx: PageContext) -> None:
    """Set `ctx.path`, the path below /ui/. A plain visit of /ui/ itself gets `_first_path`.

    For a form, a named view or the request of a script (`X-Requested-With`), /ui/ is always the home page, with the path "".
    """
    scope = ctx.request.scope
    raw_path = scope["raw_path"].removeprefix(translate.UI_PREFIX)
    if raw_path:
        ctx.path = translate.path_of(translate.PREFIX + raw_path, scope["query_string"])
    elif not (ctx.is_post or "view" in ctx.query or "x-requested-with" in ctx.request.headers):
        ctx.path = await _first_path(ctx)


async def _first_path(ctx: PageContext) -> str:
    """Return the path of the page that /ui/ shows. It does not redirect there, because load balancers expect 200."""
    if ctx.is_sealed:
        return UNSEAL_PATH if (await progress_of(ctx)).seal["initialized"] else INIT_PATH
    return "" if ctx.session or ctx.cookies.has_unknown_epoch else LOGIN_PATH


async def _receive_foreign_post(ctx: PageContext, route: routing.Route, arguments: dict[str, str]) -> Response:
    fields = await submission.read_form(ctx.request, submission.ANONYMOUS_FORM_BYTES_MAX, ctx.listener)
    return await route.handler(ctx, fields, **arguments)


async def _take_form(ctx: PageContext) -> None:
    """Read the form of a POST, unless it may be forged."""
    csrf.check_origin(ctx.request.headers)
    may_be_large = ctx.session is not None and ctx.path != LOGIN_PATH
    bytes_max = submission.FORM_BYTES_MAX if may_be_large else submission.ANONYMOUS_FORM_BYTES_MAX
    form = await submission.read_form(ctx.request, bytes_max, ctx.listener)
    csrf.check_token(ctx.cookies.get_text(csrf.COOKIE), form.get(csrf.FIELD, ""))
    ctx.form = form


async def _resume_session(ctx: PageContext) -> None:
    """Check that the request has a session that works in its namespace, load its mounts, and keep the session alive."""
    if ctx.session is None:
        if ctx.cookies.has_unknown_epoch:
            # `respond` has ignored a failure of this call. Now it is raised, so that a node that is cut off reports that,
            # instead of ending the session.
            await _catch_up(ctx)
        raise SignedOut
    if not ctx.session.reaches(ctx.namespace):
        raise PermissionDenied(f'your token works only in the namespace "{ctx.session.namespace}" and below it')
    try:
        await ctx.load_mounts()
    except PermissionDenied as error:
        if session.is_invalid_token(error):
            raise
        raise PermissionDenied(
            "your token cannot be used from this address or in this namespace, or its entity is disabled"
        ) from None
    # `load_mounts` has brought this node up to date. That may have applied a full rotation, which drops all older cookie
    # keys. So the session's cookie is decrypted once more.
    if ctx.cookies.get(session.COOKIE, session.Session) is None:
        raise SignedOut
    if not ctx.is_background:
        ctx.session = await session.keep_alive(ctx.session, ctx.api, ctx.cookies)


def _find_by_mount(ctx: PageContext) -> tuple[routing.Route, dict[str, str]]:
    """Return the route of a path that is not declared as a whole, and the values of its placeholders."""
    mount = ctx.mounts.known_at(ctx.path)
    if not mount:
        found = _find(ctx, routing.NO_MOUNT, ctx.path)
        if found is None:
            raise NoMount
        return found
    below = ctx.path[len(mount.path) :]
    found = _find(ctx, mount.kind, below) or _find(ctx, routing.ANY_ENGINE, below)
    if found is None:
        raise NotFound("there is no such page")
    return found


def _find(ctx: PageContext, engine: str, path: str) -> tuple[routing.Route, dict[str, str]] | None:
    """Return the action that the form names, or the view that the query names."""
    if ctx.is_post:
        return routing.find(engine, "POST", ctx.form.get("action", ""), path)
    return routing.find(engine, "GET", ctx.query.get("view", ""), path)
