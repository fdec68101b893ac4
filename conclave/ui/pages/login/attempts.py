"""The steps that all logins share: from the API's `auth` block, through the second factor, to the wanted page.

The page of each method sends the credentials to the API, and passes the result to `proceed`. If the API demands a second
factor, the unfinished login waits in a cookie while the user enters a code. `finish` starts the browser's session.
"""

from contextlib import suppress
from typing import Any, Final
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

from msgspec import Struct
from starlette.responses import Response

from conclave.core.login.tickets import LIFETIME_SECONDS
from conclave.sdk.errors import RequestError
from conclave.ui import session
from conclave.ui.addresses import LOGIN_PATH, ROOT, VAULT_PREFIX, address_of
from conclave.ui.client import ApiClient
from conclave.ui.context import PageContext

BY_TOKEN: Final = "token"  # noqa: S105  (the name of a method)
MFA_COOKIE: Final = "mfa-login"
REMEMBERED_COOKIE: Final = "method"
"""Has the method, mount and role of the last login, which the form offers again."""
REMEMBERED_SECONDS: Final = 365 * 86_400
NAME_CHARACTERS_MAX: Final = 256
"""The longest path or role; both go into cookies."""


class Attempt(Struct, frozen=True, array_like=True):
    """The choices of a login, without its credentials. It is kept in cookies: new fields go last, with defaults."""

    kind: str = BY_TOKEN  # the type of the auth method
    mount: str = ""  # below auth/, without slashes around it
    role: str = ""
    namespace: str = ""
    next: str = ""  # the wanted page
    is_test: bool = False  # a guided setup only tries the login out, and the present session stays

    @property
    def is_for_application(self) -> bool:
        """Whether an application has sent the user here, to sign in with Conclave as its OpenID provider."""
        return self.next.startswith(ROOT + VAULT_PREFIX) and urlsplit(self.next).path.endswith("/authorize")

    def address(self, **query: str) -> str:
        """Return the address of the login page, with the same namespace and destination."""
        return address_of(LOGIN_PATH, self.namespace, **query, next=self.next)

    def client(self, ctx: PageContext, token: str = "") -> ApiClient:
        """Return a client in the login's namespace, without the token of the present session."""
        return ctx.api.using(token=token, namespace=self.namespace)


class UnfinishedLogin(Struct, frozen=True, array_like=True):
    """The content of the cookie between the first factor and the second."""

    attempt: Attempt
    request_id: str
    methods: dict[str, str]  # names by id; the id if there is no name
    constraints: list[list[str]]  # each needs a code for one of these ids


async def proceed(ctx: PageContext, attempt: Attempt, auth: dict[str, Any] | None) -> Response:
    """Finish a login that the API has accepted, or ask for its second factor."""
    assert auth is not None, "the response to a login has an auth block"
    if attempt.is_test:
        is_revoked = await _discard(ctx, auth["client_token"])
        return show_test(ctx, attempt, auth=auth, is_revoked=is_revoked)
    requirement = auth.get("mfa_requirement")
    if not requirement:
        return await finish(ctx, attempt, auth["client_token"], owns_token=True)
    constraints = [each["any"] for each in requirement["mfa_constraints"].values()]
    methods = {method["id"]: method.get("name") or method["id"] for each in constraints for method in each}
    unfinished = UnfinishedLogin(attempt, requirement["mfa_request_id"], methods, _strictest(constraints))
    ctx.cookies.set(MFA_COOKIE, unfinished, LIFETIME_SECONDS)
    return ctx.redirect(address_of(LOGIN_PATH, view="mfa"))


def _strictest(constraints: list[list[dict[str, Any]]]) -> list[list[str]]:
    """Return the method ids of each constraint, without the constraints that another one implies.

    A constraint needs a code for any one of its methods. So a code for "a" also satisfies the constraint "a or b".
    """
    distinct = {tuple(sorted(method["id"] for method in constraint)) for constraint in constraints}
    strictest = []
    for ids in sorted(distinct):
        is_implied = any(set(other_ids) < set(ids) for other_ids in distinct)
        if not is_implied:
            strictest.append(list(ids))
    return strictest


async def finish(ctx: PageContext, attempt: Attempt, token: str, *, owns_token: bool) -> Response:
    """Start the session, and lead to the wanted page, or else to a start page that the token can open.

    `owns_token` means that this login has created the token, so it is revoked if no session can start. A token that the user
    has pasted may be in use elsewhere.
    """
    try:
        begun = await session.begin(attempt.client(ctx, token), ctx.cookies, owns_token=owns_token)
    except RequestError:
        if owns_token:
            await _discard(ctx, token)
        raise
    ctx.cookies.delete(MFA_COOKIE)
    choices = urlencode({"kind": attempt.kind, "mount": attempt.mount, "role": attempt.role})
    ctx.cookies.set_text(REMEMBERED_COOKIE, quote(choices, safe=""), kept_seconds=REMEMBERED_SECONDS)
    if attempt.is_for_application:
        return leave(ctx, attempt.next)
    if attempt.next:
        next_query = dict(parse_qsl(urlsplit(attempt.next).query))
        # A session reaches only the namespace of its token, and those below it.
        if begun.reaches(next_query.get("namespace", "").strip("/")):
            return ctx.redirect(attempt.next)
    start_namespace = attempt.namespace if begun.reaches(attempt.namespace) else begun.namespace
    return ctx.redirect(address_of("", start_namespace))


async def _discard(ctx: PageContext, token: str) -> bool:
    """Revoke a token that nobody will ever hold, and tell whether that worked."""
    with suppress(RequestError):
        return bool(token and await ctx.api.using(token=token, namespace="").write("auth/token/revoke-self"))
    return False


def show_test(ctx: PageContext, attempt: Attempt, error: RequestError | None = None, **result: Any) -> Response:
    """Return the page with the outcome of a test login."""
    return ctx.render("guides/tested.html", status=400 if error else 200, attempt=attempt, error=error, **result)


def leave(ctx: PageContext, address: str) -> Response:
    """Send the browser to an address of another origin, or to one that redirects there.

    The content security policy `form-action 'self'` forbids a form to lead to another origin, even through redirects. So a
    form that the browser has posted itself, and not through a script's `fetch`, gets a page that then loads the address.
    """
    address = quote(address, safe="%/:=&?~#+!$,;'@()*[]")
    if not ctx.is_post or ctx.request.headers.get("x-requested-with") == "fetch":
        return ctx.redirect(address)
    response = ctx.render("login/leaving.html", address=address)
    response.headers["refresh"] = f"0; url={address}"
    return response
