"""The unseal page: one share at a time, with the progress of everybody who enters shares at this node."""

from functools import partial
from typing import Final

from starlette.responses import Response

from conclave.api.protocol.envelope import STATUS
from conclave.formats.text import one_word
from conclave.sdk.errors import RequestError, kind_of
from conclave.ui import filters
from conclave.ui.addresses import UNSEAL_PATH
from conclave.ui.context import PageContext
from conclave.ui.pages.setup.progress import address_after, node_api, progress_of, step_address
from conclave.ui.routing import action, page

_MALFORMED: Final = "This is not a key share. Paste one whole share, in Base64 or hex; decrypt an encrypted one first."
_WRONG: Final = (
    "These shares do not unseal this node: at least one is mistyped, outdated, still encrypted, or from another cluster. "
    "All were discarded; start again."
)
_EXPLANATIONS: Final = {
    "valid hex or base64": _MALFORMED,
    "shorter than minimum": _MALFORMED,
    "must be specified": _MALFORMED,
    "invalid key": _WRONG,
}
"""The explanation to show if an error of `sys/unseal` contains this text. The API's messages are Vault's, which name the
failed step and not the cause."""
_REPEATED: Final = "This share was already entered. Enter another one."


@page("vault/unseal", authenticated=False, while_sealed=True)  # the address of this page in Vault
@page(UNSEAL_PATH, authenticated=False, while_sealed=True)
async def unseal_page(ctx: PageContext) -> Response:
    return await _render(ctx)


@action(UNSEAL_PATH, "unseal", authenticated=False, while_sealed=True)
async def enter_share(ctx: PageContext) -> Response:
    api = node_api(ctx)
    before = await api.read("sys/seal-status")
    fields = {"key": one_word(ctx.form.get("share", "")), "migrate": "migrate" in ctx.form}
    try:
        after = (await api.write("sys/unseal", fields)).data
    except RequestError as error:
        # Each failure is shown on this page, because the general failure page would send the share back to the browser.
        text = filters.message(error)
        explained = next((explanation for part, explanation in _EXPLANATIONS.items() if part in text), text)
        return await _render(ctx, STATUS[kind_of(error)], explained)
    # The API ignores a repeated share without an error. That shows as the same attempt (`nonce`) with the same number of
    # shares (`progress`). A progress of 0 is no such sign: it is also 0 once the node is unsealed.
    is_unchanged = after["nonce"] == before["nonce"] and after["progress"] == before["progress"]
    if after["progress"] and is_unchanged:
        return await _render(ctx, 400, _REPEATED)
    return ctx.redirect(step_address(ctx, UNSEAL_PATH))


@action(UNSEAL_PATH, "reset", authenticated=False, while_sealed=True)
async def discard_shares(ctx: PageContext) -> Response:
    await node_api(ctx).write("sys/unseal", {"reset": True})
    return ctx.redirect(step_address(ctx, UNSEAL_PATH))


async def _render(ctx: PageContext, status: int = 200, error: str = "") -> Response:
    """Show the page, or redirect if the node needs another one, as when it is unsealed or not initialised."""
    progress = await progress_of(ctx)
    if address := address_after(ctx, progress, UNSEAL_PATH):
        return ctx.redirect(address)
    step = partial(step_address, ctx)
    return ctx.render("setup/unseal.html", status=status, progress=progress, error=error, step=step)
