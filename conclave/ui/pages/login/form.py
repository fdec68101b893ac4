"""The login form: the methods that it offers, the one that it shows, and the choices that come back.

A *kind* is the type of an auth method, such as "ldap", or `BY_TOKEN` for a pasted token. An *offer* is a mounted method that
the server lists to clients without a token. A person picks an offer, or picks a kind and may type its mount's path. The
choices are kept in an `Attempt` (`attempts.py`).

`blank` renders the page for a new login, and `rejected` after a failed one.
"""

import secrets
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, unquote

from msgspec import structs
from starlette.responses import Response

from conclave.api.protocol.envelope import STATUS
from conclave.core.state.role import PATH_DISABLED
from conclave.formats.text import clean_value
from conclave.sdk.errors import RequestError, TooManyRequests, kind_of
from conclave.sdk.names import AUTH_PREFIX
from conclave.ui import filters
from conclave.ui.addresses import own_address
from conclave.ui.context import PageContext
from conclave.ui.mounts import METHODS_FOR_PEOPLE
from conclave.ui.pages.login.attempts import BY_TOKEN, NAME_CHARACTERS_MAX, REMEMBERED_COOKIE, Attempt

KINDS: Final = {BY_TOKEN: "Token", **METHODS_FOR_PEOPLE}
"""The labels of the types. Each type's name is also its default path."""
REASONS: Final = {
    "recent": "The application asks for a new sign-in. A pasted token counts as a sign-in at the time of its creation.",
    "entity": "Your token belongs to no person, so the application cannot use it. Sign in with another method.",
    "denied": "Your session is not valid for this application. Sign in again.",
}
"""The messages for `?reason=`: why Conclave, as an application's OpenID provider, does not use the present session."""

_ALIASES: Final = {"jwt": "oidc"}
"""The types of methods that the form treats as another kind."""


class Offer(NamedTuple):
    """An auth method with `listing_visibility = "unauth"`."""

    kind: str
    description: str


class _Choice(NamedTuple):
    """The method that the page shows first. With a kind that is not in `KINDS`, it asks for a token."""

    kind: str
    mount: str
    role: str = ""


def requested(ctx: PageContext) -> Attempt:
    """Return the choices in the address of the login page."""
    return Attempt(namespace=_namespace(ctx.namespace), next=own_address(ctx.query.get("next", ""), ""))


def submitted(ctx: PageContext, kind: str) -> Attempt:
    """Return the choices in a submitted login form."""
    mount = clean_value(ctx.form.get("mount", "")).strip("/").removeprefix(AUTH_PREFIX)
    if kind == BY_TOKEN:
        mount = ""
    elif not mount:
        mount = kind
    else:
        mount = mount[:NAME_CHARACTERS_MAX]
    return structs.replace(
        requested(ctx),
        kind=kind,
        mount=mount,
        role=clean_value(ctx.form.get("role", ""))[:NAME_CHARACTERS_MAX],
        namespace=_namespace(ctx.form.get("namespace", ctx.namespace)),
    )


def _namespace(text: str) -> str:
    name = clean_value(text).strip("/")
    return "" if name == "root" else name


async def blank(ctx: PageContext, problem: RequestError | None = None) -> Response:
    """Return the page with the method that `?with=` names, or else this browser's last one, or else a listed one."""
    attempt = requested(ctx)
    offers, unavailable = await _offers(ctx, attempt)
    wanted = clean_value(ctx.query.get("with", ""))
    choice = _named_choice(wanted, offers) if wanted else _usual_choice(ctx, offers)
    if choice.kind in KINDS and choice.kind != BY_TOKEN:
        attempt = structs.replace(attempt, kind=choice.kind, mount=choice.mount or choice.kind, role=choice.role)
    return await _render(ctx, attempt, offers, problem or unavailable, is_by_type=wanted in KINDS)


def _named_choice(wanted: str, offers: dict[str, Offer]) -> _Choice:
    """Read `?with=` as a type, such as "ldap", or else as a mount's path, which Vault ends with a slash: "corp/"."""
    mount = wanted.strip("/")
    kind = _ALIASES.get(wanted, wanted)
    if kind in KINDS:
        return _Choice(kind, mount)
    if mount in offers:
        return _Choice(offers[mount].kind, mount)
    return _Choice(_ALIASES.get(mount, mount), mount)  # A type's name is also its default path.


def _usual_choice(ctx: PageContext, offers: dict[str, Offer]) -> _Choice:
    """Return this browser's last method, or else the first listed one."""
    remembered = dict(parse_qsl(unquote(ctx.cookies.get_text(REMEMBERED_COOKIE))))
    role = remembered.get("role", "")
    if remembered.get("kind") or not offers:
        return _Choice(remembered.get("kind", ""), remembered.get("mount", ""), role)
    # Beside single sign-on, userpass is usually only for administrators, so it comes last.
    preferred = [path for path, offer in offers.items() if offer.kind != "userpass"]
    mount = next(iter(preferred or offers))
    return _Choice(offers[mount].kind, mount, role)


async def rejected(ctx: PageContext, attempt: Attempt, error: RequestError) -> Response:
    """Return the page with an error, and with all that was typed except passwords and tokens."""
    offers, _ = await _offers(ctx, attempt)
    return await _render(ctx, attempt, offers, error, is_by_type=ctx.form.get("with", "") in KINDS)


def explained(error: RequestError) -> str:
    """Return the message for an error that any step of a login can have."""
    if isinstance(error, TooManyRequests):
        pause = error.headers.get("Retry-After", "")
        when = f"in {filters.duration(int(pause))}" if pause.isdecimal() else "later"
        return f"Too many requests ({filters.message(error)}). Try again {when}."
    return filters.message(error) or "That did not work."


async def _offers(ctx: PageContext, attempt: Attempt) -> tuple[dict[str, Offer], RequestError | None]:
    """Return the listed methods by their paths, and the error if they could not be fetched."""
    try:
        listed = (await attempt.client(ctx).read("sys/internal/ui/mounts"))["auth"]
    except RequestError as error:
        if PATH_DISABLED in error.messages:  # A DR secondary serves no logins, so an error page replaces the form.
            raise
        return {}, error  # the form stays usable, for example with another namespace
    offers = {}
    for path, method in sorted(listed.items()):
        kind = _ALIASES.get(method["type"], method["type"])
        if kind in KINDS and kind != BY_TOKEN:
            offers[path.strip("/")] = Offer(kind, method["description"])
    return offers, None


async def _cluster_name(ctx: PageContext) -> str:
    """Return the name that any client may know; empty if the listener hides it."""
    try:
        return str((await ctx.api.using(token="", namespace="").read("sys/seal-status")).get("cluster_name", ""))
    except RequestError:
        return ""


async def _render(
    ctx: PageContext, attempt: Attempt, offers: dict[str, Offer], error: RequestError | None, *, is_by_type: bool
) -> Response:
    """Return the page. With `is_by_type`, the person has chosen a type of method, and not one of the offers."""
    offer = offers.get(attempt.mount)
    is_offer_chosen = not is_by_type and offer is not None and offer.kind == attempt.kind
    return ctx.render(
        "login/login.html",
        status=STATUS[kind_of(error)] if error else 200,
        attempt=attempt,
        cluster_name=await _cluster_name(ctx),
        offers=offers,
        offer=offer if is_offer_chosen else None,
        kinds=KINDS,
        error=explained(error) if error else "",
        reason=REASONS.get(ctx.query.get("reason", ""), ""),
        # With this nonce, the page asks which number to tap in Okta Verify while the login waits (`methods.py`).
        nonce=secrets.token_hex(16) if attempt.kind == "okta" else "",
        username=clean_value(ctx.form.get("username", "")),
    )
