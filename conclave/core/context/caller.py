"""Tells the core's own handlers who the client of a request is (the *caller*), and what its token permits.

For most routes, the pipeline has checked the token already, and `ctx.token_record` and `ctx.acl` have the result. It does not
check the token of an *unauthenticated* operation. If the handler of such a route needs the client's token all the same, it
calls `acl_of_caller`, `usable_token` or `token_of_caller`, which check it.
"""

from conclave.core.context.permissions import (
    access_of,
    acl_of,
    check_token_use,
    find_token,
    is_wrapping_token,
    rejection_of_unknown,
    rights_of,
)
from conclave.core.context.request_context import RequestContext
from conclave.core.events.emitting import is_recording
from conclave.core.policy.acl import Acl
from conclave.core.state.view import StateView
from conclave.core.tokens.store import TokenRecord
from conclave.formats.text import clean_value
from conclave.sdk.engine import Request
from conclave.sdk.errors import PermissionDenied


def is_known_to_caller(ctx: RequestContext, record: TokenRecord) -> bool:
    """Whether the client may look up a token: one from the namespace of its own token, or from below."""
    own = ctx.token_record
    return own is not None and ctx.view.above(record.namespace_id).namespace.is_within(own.namespace_id)


def has_sudo(ctx: RequestContext) -> bool:
    """Whether the client's token has `sudo` at the path of the request."""
    acl = ctx.acl
    if acl is None:
        return False
    # A plan has a `target` if policies can spell its path in several ways.
    capabilities = acl.capabilities(ctx.plan.target or ctx.request.path)
    return "root" in capabilities or "sudo" in capabilities


def gets_events(ctx: RequestContext, types: tuple[str, ...]) -> bool:
    """Whether a client that subscribes in the root namespace gets these events for the path of its request.

    A proxy may cache a response only if it would get the events that outdate it. The result is False for a request in
    another namespace, and while the cluster records no events.
    """
    acl = ctx.acl
    is_in_root_namespace = not ctx.view.namespace.id
    if acl is None or not is_in_root_namespace or not is_recording(ctx.view):
        return False
    return all(acl.may_subscribe(ctx.plan.location.path, each) for each in types)


def acl_of_caller(ctx: RequestContext, below: StateView | None = None) -> Acl | None:
    """Return the permissions of the `usable_token` of an unauthenticated operation; None without one.

    They are those in the request's namespace, or in the one of `below`.
    """
    view = below or ctx.view
    record = usable_token(view, ctx.request)
    return None if record is None else acl_of(view, record)


def usable_token(view: StateView, request: Request) -> TokenRecord | None:
    """Return the token that was sent with an unauthenticated operation; None without one, or for a wrapping token.

    Raises:
        PermissionDenied: the token is invalid, or not allowed in this namespace or from this address.
    """
    if not request.token:
        return None
    record = find_token(view, request.token)
    if record is None:
        raise rejection_of_unknown(view, request.token)
    if not view.namespace.is_within(record.namespace_id):
        raise PermissionDenied("permission denied")
    check_token_use(record, request.remote_address, access_of(view, record).rights)
    return None if is_wrapping_token(record) else record


def token_of_caller(ctx: RequestContext) -> tuple[TokenRecord, StateView]:
    """Return the token that was sent with an unauthenticated operation, and the view of the token's own namespace.

    Unlike `usable_token`, this accepts a wrapping token, and a token of any namespace.

    Raises:
        PermissionDenied: the token is missing, invalid, or not allowed from this address.
    """
    record = find_token(ctx.view, ctx.request.token) if ctx.request.token else None
    owner = ctx.view.view_of_id(clean_value(ctx.request.token))
    if record is None or owner is None:
        raise rejection_of_unknown(ctx.view, ctx.request.token)
    check_token_use(record, ctx.request.remote_address, rights_of(owner, record.entity_id))
    return record, owner
