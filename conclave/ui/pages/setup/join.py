"""The page that makes a new node contact a cluster. The unseal page shows the remaining steps."""

from functools import partial
from typing import Final

from starlette.responses import Response

from conclave.sdk.errors import InternalError, InvalidRequest
from conclave.system.lifecycle.join.joiner import NO_CHALLENGE
from conclave.ui import filters
from conclave.ui.addresses import UNSEAL_PATH
from conclave.ui.context import PageContext
from conclave.ui.forms import Form, Widget
from conclave.ui.pages.setup.progress import JOIN_PATH, SYSTEM, address_after, node_api, progress_of, step_address
from conclave.ui.routing import action, page

_ADDRESS: Final = "leader_api_addr"
_LABELS: Final = {
    _ADDRESS: "Leader's address",
    "non_voter": "Non-voter",
    "retry": "Keep trying",
    "leader_ca_cert": "CA certificate",
    "leader_tls_servername": "Server name",
    "leader_client_cert": "Client certificate",
    "leader_client_key": "Client key",
}


@page(JOIN_PATH, authenticated=False, while_sealed=True)
async def join_page(ctx: PageContext) -> Response:
    # A node that cannot join now, as after it has joined or was initialised, gets the page that it needs instead.
    if address := address_after(ctx, await progress_of(ctx), JOIN_PATH):
        return ctx.redirect(address)
    return _render(ctx, _form())


@action(JOIN_PATH, "join", authenticated=False, while_sealed=True)
async def join(ctx: PageContext) -> Response:
    form = _form()
    values = form.take(ctx)
    if values is None:  # A field is invalid, and the form shows why.
        return _render(ctx, form)
    try:
        await node_api(ctx).write(JOIN_PATH, values)
    except InvalidRequest as error:
        form.reject(error)
    except InternalError as error:
        # Like Vault, the API responds with 500 if the cluster does not respond. The form shows that at the address field,
        # with plainer words in place of Vault's.
        message = filters.message(error).replace(NO_CHALLENGE, "cannot join")
        form.reject(InvalidRequest(message), _ADDRESS)
    else:
        return ctx.redirect(step_address(ctx, UNSEAL_PATH))
    return _render(ctx, form)


def _form() -> Form:
    form = Form.of(
        SYSTEM,
        "storage/raft/join",
        without=("auto_join",),
        first=(_ADDRESS, "non_voter", "retry"),
        widgets={"leader_client_key": Widget.TEXT},
    )
    for name, label in _LABELS.items():
        form.controls[name].label = label
    return form


def _render(ctx: PageContext, form: Form) -> Response:
    return ctx.render("setup/join.html", status=form.status, form=form, step=partial(step_address, ctx))
