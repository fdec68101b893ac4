"""The picker of external keys, and the grant that a mount needs before it can use one.

An *external key* stays in an HSM or in another server, and is named `CONFIGURATION:KEY` (`system/lifecycle/external_keys/`).
A *grant* here is the record below `sys/external-keys` that lets one mount use one such key. A page with `FIELD` in its form
calls `offer` to fill the picker, and `send` to submit the form.
"""

import re
from contextlib import suppress
from typing import Any, Final

from conclave.sdk.errors import InvalidRequest, NotFound, RequestError, Unavailable
from conclave.sdk.fields.descriptions import Field
from conclave.sdk.fields.marks import Reference
from conclave.ui.client import Reply
from conclave.ui.context import PageContext
from conclave.ui.forms import Form, references
from conclave.ui.forms.controls import Option

CONFIGS: Final = "sys/external-keys/configs"
CONFIGS_OFFERED: Final = 25
"""The picker has the keys of this many configurations, because each costs a request. Other keys can be typed."""
FIELD: Final = Field(
    "external_key_ref",
    label="External key",
    description="As `CONFIGURATION:KEY`. This mount gets a grant for it, if your token may give one.",
    is_required=True,
)


async def offer(ctx: PageContext, form: Form) -> None:
    """Offer the keys that the token may list, if the form has `FIELD`."""
    if FIELD.name not in form.controls:
        return
    configs = await _names(ctx, CONFIGS, CONFIGS_OFFERED) or []
    names = []
    for config in configs:
        keys = await _names(ctx, f"{CONFIGS}/{config}/keys") or []
        names += [f"{config}:{key}" for key in keys]
    form.controls[FIELD.name].offer([Option(name, name) for name in names[: references.OPTIONS_MAX]])


async def send(ctx: PageContext, form: Form, values: dict[str, Any]) -> Reply | None:
    """Send a form to the page's path, after granting its key to the mount. Return None if it is rejected.

    If this call has created the grant, a rejection removes it again.
    """
    named = re.fullmatch(r"(?P<config>[^/:]+):(?P<key>[^/:]+)", values.get(FIELD.name, ""))
    if named is None:
        return await form.send(ctx, ctx.path, values)
    grants = f"{CONFIGS}/{named['config']}/keys/{named['key']}/grants"
    grant = f"{grants}/{ctx.mount.path.removesuffix('/')}"
    granted_mounts = await _names(ctx, grants)
    is_granted = granted_mounts is not None and ctx.mount.path in granted_mounts
    reply = None
    is_new = False
    try:
        if not is_granted and (await ctx.api.permissions([grant])).allows(grant, "update"):
            await ctx.api.write(grant)
            is_new = granted_mounts is not None  # If the grants cannot be listed, this one may have existed before.
        reply = await form.send(ctx, ctx.path, values)
    except (InvalidRequest, NotFound, Unavailable) as error:
        form.reject(error, FIELD.name)
    if reply is None and is_new:
        with suppress(RequestError):  # The form's own error matters more.
            await ctx.api.delete(grant)
    return reply


async def _names(ctx: PageContext, folder: str, limit: int = 0) -> list[str] | None:
    """Return the names in a folder, all of them without a `limit`; None if they cannot be listed."""
    options = await references.options_of(ctx, ctx.path, Reference((f"/{folder}",)), limit)
    if options is None:
        return None
    names = [option.name for option in options]
    return names[:limit] if limit else names
