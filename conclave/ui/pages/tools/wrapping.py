"""The tool pages that wrap text or JSON, and look up and replace wrapping tokens.

Wrapping stores a value behind a token that can fetch it once. These pages also offer that token as a link to the page that
unwraps it, and accept such a link in place of a token.
"""

import datetime as dt
from typing import Any, Final

from starlette.responses import Response

from conclave.formats.durations import parse_seconds
from conclave.formats.text import clean_value, one_word, without_last_commas
from conclave.sdk.errors import InvalidRequest, TooLarge
from conclave.sdk.fields.descriptions import Field
from conclave.ui.client import Reply, decode_json
from conclave.ui.context import PageContext
from conclave.ui.forms import Form, Widget
from conclave.ui.pages.tools.tabs import LOOKUP, REWRAP, UNWRAP, WRAP, tool_page
from conclave.ui.routing import action, page

FRAGMENT: Final = "#token="
"""A link has its token in the fragment, which browsers send to no server."""
_TOKEN: Final = Field("wrapping_token", description="The token, or the whole link.", is_required=True)
_WRAP_FIELDS: Final = (
    Field("content", is_required=True),
    Field(
        "format", description="Text is wrapped under the key `text`; JSON must be an object.", choices=("text", "JSON")
    ),
    Field("lifetime", description="After this time, nobody can unwrap it.", is_required=True, is_seconds=True),
)


@page(WRAP)
@action(WRAP, "wrap")
async def wrap(ctx: PageContext) -> Response:
    form = Form(
        _WRAP_FIELDS,
        first=[field.name for field in _WRAP_FIELDS],
        saved={"format": "text", "lifetime": "24h"},
        widgets={"content": Widget.TEXT},
    )
    reply = None
    if ctx.is_post and (values := form.take(ctx)) is not None:
        reply = await _wrapped(ctx, form, values)
    return await tool_page(ctx, "wrap", form, **_new_token(ctx, reply))


async def _wrapped(ctx: PageContext, form: Form, values: dict[str, Any]) -> Reply | None:
    """Wrap the form's content. After an error, show it at its field, and return None."""
    try:
        seconds = _seconds(values["lifetime"])
    except InvalidRequest as error:
        form.reject(error, "lifetime")
        return None
    try:
        body = _object(values["content"]) if values["format"] == "JSON" else {"text": values["content"]}
        return await ctx.api.write(WRAP, body, wrap_ttl_seconds=seconds)
    except (InvalidRequest, TooLarge) as error:
        form.reject(error, "content")
        return None


def _seconds(text: str) -> int:
    try:
        seconds = parse_seconds(text)
    except ValueError:
        seconds = 0
    if seconds <= 0:
        raise InvalidRequest("enter a duration such as 30m, 12h or 7d")
    return seconds


def _object(text: str) -> dict[str, Any]:
    try:
        value = decode_json(without_last_commas(clean_value(text)))
    except (ValueError, RecursionError) as error:
        raise InvalidRequest(f"this is not valid JSON: {error}") from None
    if not isinstance(value, dict):
        raise InvalidRequest('this must be a JSON object, such as {"name": "value"}')
    return value


@page(LOOKUP)
@action(LOOKUP, "lookup")
async def look_up(ctx: PageContext) -> Response:
    form = token_form()
    token = take_token(ctx, form)
    reply = await form.send(ctx, LOOKUP, {"token": token}) if token else None
    return await tool_page(ctx, "lookup", form, found=with_expiry(reply.data) if reply else None)


@page(REWRAP)
@action(REWRAP, "rewrap")
async def rewrap(ctx: PageContext) -> Response:
    form = token_form()
    token = take_token(ctx, form)
    reply = await form.send(ctx, REWRAP, {"token": token}) if token else None
    return await tool_page(ctx, "rewrap", form, **_new_token(ctx, reply))


def token_form() -> Form:
    return Form([_TOKEN], widgets={_TOKEN.name: Widget.PASSWORD})


def take_token(ctx: PageContext, form: Form) -> str:
    """Return the submitted token, also from a link that a mail program has broken into lines; empty if there is none."""
    values = form.take(ctx) if ctx.is_post else None
    token = one_word(values[_TOKEN.name]).rpartition(FRAGMENT)[2] if values else ""
    if values and not token:
        form.reject(InvalidRequest("this is neither a token nor a complete link"), _TOKEN.name)
    return token


def with_expiry(wrapping: dict[str, Any]) -> dict[str, Any]:
    """Add `expires`, in seconds since 1970, to the response of a lookup."""
    created = dt.datetime.fromisoformat(wrapping["creation_time"])
    return wrapping | {"expires": created.timestamp() + wrapping["creation_ttl"]}


def _new_token(ctx: PageContext, reply: Reply | None) -> dict[str, Any]:
    """Return the template's values for the wrapping token in a reply; both are None if there is no token."""
    wrapping = reply.wrap_info if reply else None
    link = ctx.origin + ctx.url(UNWRAP) + FRAGMENT + wrapping["token"] if wrapping else None
    return {"wrapping": wrapping, "link": link}
