"""What the tools for wrapping, random bytes and hashes share: their tabs, and a page with one form."""

from typing import Any, Final

from starlette.responses import Response

from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.routing import page

WRAP: Final = "sys/wrapping/wrap"
UNWRAP: Final = "sys/wrapping/unwrap"
LOOKUP: Final = "sys/wrapping/lookup"
REWRAP: Final = "sys/wrapping/rewrap"
RANDOM: Final = "sys/tools/random"
HASH: Final = "sys/tools/hash"
LABELS: Final = {WRAP: "Wrap", UNWRAP: "Unwrap", LOOKUP: "Look up", REWRAP: "Rewrap", RANDOM: "Random", HASH: "Hash"}
_FOR_EVERYBODY: Final = (UNWRAP, LOOKUP)
"""The wrapping token itself is the permission for these."""


@page("sys/tools")
@page("sys/wrapping")
async def first_tool(ctx: PageContext) -> Response:
    usable = await _usable(ctx)  # never empty, because it has `_FOR_EVERYBODY`
    return ctx.redirect(ctx.url(usable[0]))


async def tool_page(ctx: PageContext, template: str, form: Form, **values: Any) -> Response:
    """Return the page of a tool; without a session, it has no tabs."""
    tabs = [(LABELS[path], ctx.url(path)) for path in await _usable(ctx)] if ctx.sidebar else []
    label = LABELS[ctx.path.removesuffix("/")]
    return ctx.render(f"tools/{template}.html", status=form.status, form=form, tools=tabs, tool=label, **values)


async def _usable(ctx: PageContext) -> list[str]:
    permissions = await ctx.api.permissions(LABELS)
    return [path for path in LABELS if path in _FOR_EVERYBODY or permissions.allows(path, "update")]
