"""The page of a secret, and the actions that hand out its values: reveal, export and share.

The page itself shows only the keys. It reads the secret's *outline*: a version with its state and its keys, and with values
only if the token has no other way to the keys (`store.py`). The state is "live", "deleted", "destroyed" or "missing", or
"unknown" if the token may not find out.

An action reads the values when somebody asks for them. If the secret has changed since the page was loaded, the response has
*news*: a sentence that says so, in the header `x-news` for `static/values.js`, or on the page of a shared link.
"""

from collections.abc import Mapping
from typing import Any, Final

from starlette.responses import PlainTextResponse, Response

from conclave.formats.dotenv import format_dotenv
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.ui.client import PAGE_NAMES
from conclave.ui.context import PageContext
from conclave.ui.filters import pretty_json
from conclave.ui.navigation import AUDIT_SEARCH, WHO
from conclave.ui.pages import answers
from conclave.ui.pages.home import note_recent
from conclave.ui.pages.kv.folders import folder_page
from conclave.ui.pages.kv.rules import is_only_folder, may_copy, rules_below
from conclave.ui.pages.kv.store import Secret, Store, is_folder, open_secret, secret_action, secret_page, version_in
from conclave.ui.pages.kv.values import UNKNOWN, editable_text, key_field, key_in, needs_json, plain_text, type_of

LIFETIMES_SECONDS: Final = (300, 3600, 8 * 3600, 86_400, 7 * 86_400)
"""The choices for a shared link."""
_WRAP: Final = "sys/wrapping/wrap"
_EXPLANATIONS: Final = ("sys/policies/access", "sys/policies/explain")


@secret_page()
async def show_secret(ctx: PageContext, name: str) -> Response:
    if is_folder(name):
        return await folder_page(ctx, name)
    store = Store(ctx)
    # The token's permissions at these paths decide which buttons and links the page has.
    linked_paths = (store.path("rotate", name), _WRAP, AUDIT_SEARCH, WHO, *_EXPLANATIONS)
    secret = await store.secret(name, *linked_paths)
    secret.store.follow(name)  # The open page is updated when the secret changes.
    version = version_in(ctx.query) if secret.store.is_versioned else 0
    newest = await secret.outline()
    if newest.state in ("missing", "unknown") and await is_only_folder(secret):
        return ctx.redirect(secret.store.url(f"{name}/"))
    if not any(secret.may):  # The token has no right at all to this secret.
        await secret.read()  # The server's denial becomes the error page, and names the missing rule.
    shown = newest
    if version and version != newest.version:  # Without a version, the page shows the newest.
        shown = await secret.outline(version)
    keys, next_after = _page_of_keys(shown.data, ctx.query.get("after"))
    metadata = await secret.metadata()
    has_metadata = newest.state != "missing" or bool(metadata)
    if shown.state != "missing":
        is_found = True
    elif version:
        is_found = False
    else:  # A secret without data still has a page if it has metadata, or if other pages link to it.
        is_found = has_metadata or await _is_expected(secret)
    note_recent(ctx, exists=newest.state != "missing")
    return ctx.render(
        "kv/secret.html",
        status=200 if is_found else 404,
        has_metadata=has_metadata,
        metadata=metadata,
        can_rotate=newest.state in ("live", "missing") and secret.permissions.allows(secret.path("rotate"), "update"),
        secret=secret,
        shown=shown,
        dotenv_problem=_dotenv_problem(shown.data),
        newest=newest,
        version=version,
        keys=[(key, key_field(key)) for key in keys],
        next_after=next_after,
        lifetimes=LIFETIMES_SECONDS if _can_share(secret) else (),
        can_copy=await may_copy(secret.store, secret.may),
        recovery_url=await secret.store.recovery_url(name),
        readers_address=await answers.search_address(
            ctx, secret.permissions, "path", secret.path(), operation="read", summary="true"
        ),
        can_explain=_can_explain(secret),
    )


def _page_of_keys(data: Mapping[str, Any], after: str | None) -> tuple[list[str], str]:
    """Return one page of sorted keys, and the key that the next page follows; that is empty on the last page."""
    keys = sorted(key for key in data if after is None or key > after)
    if len(keys) <= PAGE_NAMES:
        return keys, ""
    return keys[:PAGE_NAMES], keys[PAGE_NAMES - 1]


def _can_share(secret: Secret) -> bool:
    return secret.may.read and secret.permissions.allows(_WRAP, "update")


def _can_explain(secret: Secret) -> bool:
    """Whether the token may ask who has access to a secret, or why."""
    permissions = secret.permissions
    return permissions.allows(WHO, "read") or any(permissions.allows(path, "update") for path in _EXPLANATIONS)


def _dotenv_problem(data: Mapping[str, Any]) -> str:
    """Return why a secret cannot be a .env file. The page reads no values for this, so it may know only the keys."""
    try:
        format_dotenv({key: "" if value is UNKNOWN else plain_text(value) for key, value in data.items()})
    except ValueError as error:
        return str(error)
    return ""


async def _is_expected(secret: Secret) -> bool:
    """Whether other pages link to a secret without data: its folder lists it, or a policy names it."""
    return bool(await secret.is_listed()) or secret.title in await rules_below(secret.store, secret.folder)


@secret_action("reveal")
async def reveal(ctx: PageContext, name: str) -> Response:
    """Respond with the value of one key. With `format=editor`, it is the text for a field of the edit form."""
    key = key_in(ctx.form.get("key", ""))
    data, news = await _chosen_data(await open_secret(ctx, name), key)
    value = data[key]
    if ctx.form.get("format") == "editor":
        return PlainTextResponse(
            editable_text(value), headers={"x-value-type": "json" if needs_json(value) else "text"}
        )
    return PlainTextResponse(plain_text(value), headers={"x-value-type": type_of(value), "x-news": news})


@secret_action("export")
async def export(ctx: PageContext, name: str) -> Response:
    data, news = await _chosen_data(await open_secret(ctx, name))
    if ctx.form.get("format") != "dotenv":
        return PlainTextResponse(pretty_json(data), headers={"x-news": news})
    try:
        return PlainTextResponse(
            format_dotenv({key: plain_text(value) for key, value in data.items()}), headers={"x-news": news}
        )
    except ValueError as error:
        raise InvalidRequest(f"{error}; use JSON instead") from None


@secret_action("share")
async def share(ctx: PageContext, name: str) -> Response:
    """Wrap a copy of the values. The token follows the link's `#`, so browsers send it to no server and no log."""
    secret = await open_secret(ctx, name)
    seconds = {str(each): each for each in LIFETIMES_SECONDS}.get(ctx.form.get("lifetime", ""))
    if seconds is None:
        raise InvalidRequest("choose one of the offered lifetimes")
    key = key_in(ctx.form["key"]) if ctx.form.get("key") else None
    data, news = await _chosen_data(secret, key)
    reply = await ctx.api.write(_WRAP, data, wrap_ttl_seconds=seconds)
    assert reply.wrap_info is not None, "this path only responds wrapped"
    link = f"{ctx.origin}{ctx.url('sys/wrapping/unwrap')}#token={reply.wrap_info['token']}"
    return ctx.render("kv/shared.html", secret=secret, key=key, link=link, news=news, seconds=reply.wrap_info["ttl"])


async def _chosen_data(secret: Secret, key: str | None = None) -> tuple[dict[str, Any], str]:
    """Return the data of one key or of all, and the news, which is empty if there is none.

    The form's field `version` chooses the version, by default the newest. Its field `shown` has the version on the page.
    """
    form = secret.store.ctx.form
    snapshot = await secret.read(version_in(form))
    if snapshot.state != "live" or (key is not None and key not in snapshot.data):
        raise NotFound("this value has been deleted meanwhile")
    shown_version = version_in(form, "shown")
    news = ""
    if shown_version and shown_version != snapshot.version:
        news = f"The secret has changed since this page was loaded: this is from version {snapshot.version}."
    if key is None:
        return dict(snapshot.data), news
    return {key: snapshot.data[key]}, news
