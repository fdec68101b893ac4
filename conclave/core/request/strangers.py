"""Limits on what a *stranger* can make the cluster store. A stranger is a client without a token or a finished login.

Anybody can send such requests, so they must neither fill the state nor use up a quota that other clients depend on.

* A response is wrapped only for a token or a finished login, because wrapping tokens count towards the quotas of leases.
  A login that waits for its second factor is the exception: each user can have one wrapped, for as long as it waits.
* An operation without authentication changes nothing, unless it returns a token or declares `storage_bound`, a text
  that says what the operation stores and what limits that. The core enforces this rule for its own engines;
  plugins have the contract test in `testing/contract/strangers.py`.
"""

from typing import Final

from msgspec import Struct, structs

from conclave.core.context.caller import usable_token
from conclave.core.context.permissions import find_token, is_wrapping_token
from conclave.core.context.plans import Plan
from conclave.core.leases.revocation import revoke_token, use_token
from conclave.core.login import tickets
from conclave.core.request import wrapping
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import StateView
from conclave.core.tokens.store import Tokens
from conclave.sdk.engine import Login, Request, Response
from conclave.sdk.errors import InvalidRequest, PermissionDenied

CANNOT_WRAP: Final = (
    "permission denied: wrapping needs a login, or a token that is not a wrapping token; omit X-Vault-Wrap-TTL"
)
_SHORTENED: Final = f"the wrapping token lasts only {tickets.LIFETIME_SECONDS} seconds, because the login waits for MFA"
_TICKET: Final = "mfa-wrapping"
"""The kind of the ticket, a short-lived record (`core/login/tickets.py`), that holds a user's `_Wrapping`."""


class _Wrapping(Struct, frozen=True, array_like=True):
    """The wrapping token of a user's latest unfinished login. New fields go last, with defaults."""

    accessor: str


def admit_wrapping(response: Response, plan: Plan, request: Request, view: StateView) -> None:
    """Check that a client may have its response wrapped.

    On a route without authentication, nothing has checked the token yet. Unless the response is a login, the client then
    needs a valid token, and spends one of its uses here.

    Raises:
        PermissionDenied: it may not.
        InvalidRequest: the response is an unfinished login that the client has unwrapped, and wants wrapped again.
    """
    if wrapping.is_unfinished_login(response.auth or wrapping.auth_in_cubbyhole(response, plan.location.path)):
        raise InvalidRequest(wrapping.UNFINISHED_LOGIN)
    if plan.is_authenticated:
        # An ordinary wrapping token has a single use, which this request has spent. So it is not found here, and a new
        # wrapping token may replace it. But a wrapping token that holds a request for approval has no use limit, so it
        # could create any number of wrapping tokens.
        record = find_token(view, request.token)
        if record is not None and is_wrapping_token(record):
            raise PermissionDenied(CANNOT_WRAP)
    elif response.auth is None:
        record = usable_token(view, request)
        if record is None:
            raise PermissionDenied(CANNOT_WRAP)
        if record.num_uses > 0:
            use_token(view, record)


def wrap_unfinished_login(
    view: StateView, response: Response, request: Request, mount: Mount, login: Login
) -> Response:
    """Wrap a login's demand for a second factor, and revoke the wrapping token of the user's previous unfinished login."""
    user = f"{mount.accessor}/{login.alias_name.lower()}"
    before = tickets.redeem(view, _TICKET, user, _Wrapping)
    record = Tokens(view).find_to_revoke(before.accessor) if before else None
    if record:
        revoke_token(view, record)
    ttl_seconds = min(request.wrap_ttl_seconds, tickets.LIFETIME_SECONDS)
    info = wrapping.wrap(view, response, structs.replace(request, wrap_ttl_seconds=ttl_seconds))
    tickets.issue(view, _TICKET, user, _Wrapping(info.accessor))
    return Response(wrap_info=info, warnings=[_SHORTENED] if ttl_seconds < request.wrap_ttl_seconds else [])


def check_step(plan: Plan, view: StateView, response: Response | None = None) -> None:
    """Assert the module's second rule after an atomic step of a handler. A violation is a bug in a built-in engine.

    Args:
        response: None unless this is the last step.
    """
    declared = plan.declaration
    engine = plan.engine
    if declared is None or engine is None or declared.authenticated or declared.storage_bound:
        return
    # An engine from another package is a plugin, which the contract test checks instead.
    if not view.transaction.has_changes or not type(engine).__module__.startswith("conclave."):
        return
    if response is None:
        is_excused = engine.has_lockout  # A lockout is stored in a step before the last, within its own limits.
    else:
        is_excused = response.login is not None or response.auth is not None
    assert is_excused, f"{declared.pattern} needs no token and writes, so it must declare storage_bound"
