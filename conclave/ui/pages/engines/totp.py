"""totp: the current code of a key, the validation of a code, and new keys.

A key is either *imported* from another service, for which Conclave then shows the codes, or *generated* for a user's
authenticator app, whose codes Conclave then validates.
"""

from typing import Final

from starlette.responses import PlainTextResponse, Response

from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.sdk.fields.descriptions import Field
from conclave.ui.client import Reply
from conclave.ui.context import PageContext
from conclave.ui.forms import Form, Widget
from conclave.ui.pages.engines.items import ANY_NAME, Collection, Use, checked_name, item_for, overview_of
from conclave.ui.routing import action, page

QR_PIXELS: Final = 280
"""The size of a generated key's QR code. It fits on the screen of a phone."""

# A `Use` is something that people do with a key, with the capabilities that allow it. Each of these is at `code/NAME`. The
# page of that path has both other uses, so either capability opens it.
SHOW: Final = Use(directory="code", label="Show", capabilities=("read",))
VALIDATE: Final = Use(directory="code", label="Validate", capabilities=("update",))
OPEN: Final = Use(directory="code", label="Open", capabilities=("read", "update"))
KEYS: Final = Collection(directory="keys", noun="key", uses=(SHOW, VALIDATE))

_NAME: Final = Field("name", description="The key's name in paths and policies.", is_required=True)
_CODE: Final = Field("code", description="A valid code is used up.", is_required=True)
_SOURCES: Final = (
    Field("url", description="The content of the service's QR code, which starts with `otpauth://`."),
    Field("key", description="Instead of a URL: the letters that the service shows for manual entry."),
)
_OWNER: Final = (
    Field("issuer", description="The name of your service, as authenticator apps show it.", is_required=True),
    Field("account_name", description="The user, such as `ada@example.com`.", is_required=True),
)


@page("", engine="totp")
async def start(ctx: PageContext) -> Response:
    overview = await overview_of(ctx, KEYS, after=ctx.query.get("after", ""))
    return ctx.render("engines/totp/start.html", overview=overview)


@page("code/{name}", engine="totp")
@action("code/{name}", "validate", engine="totp")
async def code(ctx: PageContext, name: str) -> Response:
    item, _ = await item_for(ctx, KEYS, name, OPEN)
    form = Form([_CODE])
    reply = None
    if ctx.is_post:
        reply = await form.submit(ctx, f"{ctx.mount.path}code/{name}")
    return ctx.render("engines/totp/code.html", status=form.status, item=item, form=form, reply=reply)


@action("code/{name}", "reveal", engine="totp")
async def reveal(ctx: PageContext, name: str) -> Response:
    data = await ctx.api.read(f"{ctx.mount.path}code/{name}")
    # The time left, rather than the expiry: the browser's clock may be wrong.
    return PlainTextResponse(data["code"], headers={"x-seconds-left": str(data["expire_time"] - data["generated"])})


@page("keys", view="new", engine="totp")
@action("keys", "import", engine="totp")
async def import_key(ctx: PageContext) -> Response:
    form = Form.of(
        ctx.mount,
        f"keys/{ANY_NAME}",
        extra=[_NAME, *_SOURCES],
        without=("generate", "key_size", "exported", "qr_size"),
        first=("name", "url", "key"),
        widgets={"url": Widget.PASSWORD, "key": Widget.PASSWORD},
    )
    if ctx.is_post and (created := await _create(ctx, form)):
        name, reply = created
        return ctx.redirect(ctx.url(ctx.mount.path), f"The key {name} is added.", reply.warnings)
    return ctx.render("engines/totp/new.html", status=form.status, form=form, action="import")


@page("keys", view="generate", engine="totp")
@action("keys", "generate", engine="totp")
async def generate_key(ctx: PageContext) -> Response:
    form = Form.of(
        ctx.mount,
        f"keys/{ANY_NAME}",
        extra=[_NAME, *_OWNER],
        without=("generate", "url", "key", "exported", "qr_size"),
        first=("name", "issuer", "account_name"),
    )
    if ctx.is_post and (created := await _create(ctx, form, generate=True, qr_size=QR_PIXELS)):
        name, reply = created
        return ctx.render("engines/totp/generated.html", name=name, reply=reply)
    return ctx.render("engines/totp/new.html", status=form.status, form=form, action="generate")


async def _create(ctx: PageContext, form: Form, **fixed: int) -> tuple[str, Reply] | None:
    """Create a key from the form and the `fixed` fields. Return its name and the API's response; None if it is rejected."""
    values = form.take(ctx)
    if values is None:
        return None
    try:
        name = checked_name(values.pop("name"))
        form.controls["name"].check_unused("key", exists=await _exists(ctx, name))
    except InvalidRequest as error:
        form.reject(error, "name")
        return None
    reply = await form.send(ctx, f"{ctx.mount.path}keys/{name}", values | fixed)
    return None if reply is None else (name, reply)


async def _exists(ctx: PageContext, name: str) -> bool | None:
    """Tell whether a key exists; None if the token may not read it."""
    try:
        await ctx.api.read(f"{ctx.mount.path}keys/{name}")
    except NotFound:
        return False
    except PermissionDenied:
        return None
    return True
