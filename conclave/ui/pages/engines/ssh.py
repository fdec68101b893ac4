"""The pages of an ssh mount: the authority's public key, certificates for pasted keys, and one-time passwords.

An *item* is one role, and a *use* is something that a client can do with it (`items.py`). A handler that is both a `page` and
an `action` shows a form, and also takes its submission.
"""

import time
from typing import Final

from starlette.responses import Response

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.descriptions import Field
from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.pages.engines.certificates import describe_ssh
from conclave.ui.pages.engines.items import Collection, Use, item_for, overview_of
from conclave.ui.routing import action, page

# A role either signs keys ("ca") or gives passwords ("otp"). If the token may not read the role, its record is empty, and
# both uses suit it.
SIGN: Final = Use("sign", "Sign a key", suits=lambda role: role.get("key_type") != "otp")
PASSWORD: Final = Use("creds", "Get a password", suits=lambda role: role.get("key_type") != "ca")
ROLES: Final = Collection("roles", "role", (SIGN, PASSWORD))

# In the forms, these fields replace those of the same names that the routes declare.
_PUBLIC_KEY: Final = Field(
    "public_key", description="The line in a file such as `~/.ssh/id_ed25519.pub`.", is_required=True
)
_CERT_TYPE: Final = Field("cert_type", description="Whose key it is.", default="user", choices=("user", "host"))
_IP: Final = Field("ip", label="IP address", description="The IP address of the host.", is_required=True)


@page("", engine="ssh")
async def start(ctx: PageContext) -> Response:
    overview = await overview_of(ctx, ROLES, paths=["config/ca", "issuers/"], after=ctx.query.get("after", ""))
    return ctx.render("engines/ssh/start.html", overview=overview, public_key=await public_key_of(ctx))


async def public_key_of(ctx: PageContext) -> str:
    """Return the key of the mount's authority; empty if it has none yet."""
    try:
        return ((await ctx.api.call("GET", f"{ctx.mount.path}public_key")).raw or b"").decode().strip()
    except InvalidRequest:
        return ""


@action("", "generate", engine="ssh")
async def generate_authority(ctx: PageContext) -> Response:
    reply = await ctx.api.write(f"{ctx.mount.path}config/ca", {"key_type": "ed25519"})
    return ctx.redirect(ctx.url(ctx.mount.path), "The signing key is generated.", reply.warnings)


@page("sign/{name}", engine="ssh")
@action("sign/{name}", "sign", engine="ssh")
async def sign(ctx: PageContext, name: str) -> Response:
    item, _ = await item_for(ctx, ROLES, name, SIGN)
    is_for_hosts = item.record.get("allow_host_certificates", False)
    first = ["public_key", "valid_principals", "ttl"]  # The form shows these fields, and folds the others away.
    if is_for_hosts:
        first.append("cert_type")
    is_only_for_hosts = is_for_hosts and not item.record["allow_user_certificates"]
    form = Form.of(
        ctx.mount,
        f"sign/{name}",
        extra=[_PUBLIC_KEY, _CERT_TYPE],
        first=first,
        proposed={"cert_type": "host"} if is_only_for_hosts else {},
    )
    await form.load(ctx)
    # `submit` returns None if the input is rejected. The form is then shown again.
    if ctx.is_post and (reply := await form.submit(ctx, f"{ctx.mount.path}sign/{name}")):
        certificate = describe_ssh(reply.data["signed_key"])
        is_host = form.controls["cert_type"].text == "host"
        return ctx.render("engines/ssh/signed.html", item=item, reply=reply, certificate=certificate, is_host=is_host)
    return ctx.render("engines/ssh/request.html", status=form.status, item=item, use=SIGN, form=form)


@page("creds/{name}", engine="ssh")
@action("creds/{name}", "creds", engine="ssh")
async def password(ctx: PageContext, name: str) -> Response:
    item, _ = await item_for(ctx, ROLES, name, PASSWORD)
    form = Form.of(ctx.mount, f"creds/{name}", extra=[_IP])
    if ctx.is_post and (reply := await form.submit(ctx, f"{ctx.mount.path}creds/{name}")):
        expires_at = time.time() + reply.lease_duration
        return ctx.render("engines/ssh/password.html", item=item, reply=reply, expires_at=expires_at)
    return ctx.render("engines/ssh/request.html", status=form.status, item=item, use=PASSWORD, form=form)
