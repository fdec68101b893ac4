"""The three steps, on the leader, of a request that needs approvals.

A policy can *guard* an operation with a control group, whose *factors* say who must approve
(`core/policy/control_groups.py`). Until its release, the request is *held*; `records.py` describes how it is stored.

1. `hold` stores it instead of running it, and returns a wrapping token.
2. `release` is the unwrapping of that token. It changes nothing, but has the stored request executed like a new one: with
   the requester's token, the current policies, and audit records under its own path.
3. `use_approval` is a part of that request's authorization, and removes the stored request in the same transaction. So a
   plain handler commits its effect together with the use, and a coroutine commits the use before its first step.
"""

from typing import Final

from msgspec import msgpack, structs

from conclave.core.context.request_context import RequestContext
from conclave.core.policy.control_groups import ControlGroup
from conclave.core.request import wrapping
from conclave.core.request.approvals import history
from conclave.core.request.approvals.approvers import Approvers
from conclave.core.request.approvals.changes import OUTDATED, has_changed, preview_of
from conclave.core.request.approvals.records import (
    BODY_BYTES_MAX,
    Approval,
    Ending,
    HeldRequest,
    Requester,
    add_to_index,
    find_request,
)
from conclave.core.routing.namespaces import namespace_id_in
from conclave.core.state.clock import last_restore
from conclave.core.state.cluster_settings import Settings
from conclave.core.state.view import AREA_SETTINGS, AREA_TOKENS, StateView
from conclave.core.tokens.store import USES_SPENT, TokenRecord, name_of
from conclave.crypto.primitives import hash_text
from conclave.formats.text import clean_value
from conclave.sdk.engine import Operation, Request, Response
from conclave.sdk.errors import NEEDS_APPROVAL, NEEDS_REASON, InvalidRequest, PermissionDenied, TooLarge
from conclave.sdk.fields.bodies import canonical_object
from conclave.storage.barrier import keyring

_HELD: Final = f"{NEEDS_APPROVAL} and has not run yet; once it is approved, unwrap the wrapping token"
_PURPOSE: Final = b"held request"


def hold(ctx: RequestContext, operation: Operation, group: ControlGroup) -> Response:
    """Store a request that the policies of its token permit after an approval.

    Raises:
        RequestError: it lacks a required reason, exceeds a limit, or could never be shown or released.
    """
    view = ctx.view
    request = ctx.request
    token = ctx.token_record
    assert token is not None, "only policies have control groups"
    if group.requires_reason and not request.approval_reason:
        raise InvalidRequest(f"{NEEDS_APPROVAL}; {NEEDS_REASON}")
    if len(request.body) > BODY_BYTES_MAX:
        raise TooLarge(f"a request that needs an approval has at most {BODY_BYTES_MAX} bytes")
    if token.num_uses == USES_SPENT:
        raise PermissionDenied(f"permission denied: {NEEDS_APPROVAL}, and its token has no use left for the release")
    canonical_object(request.body)  # It raises unless the body is empty or a JSON object.
    # The request ends with its wrapping token, whose lifetime is the shortest of all limits. 0 means no `max_ttl_seconds`.
    ttl_seconds = min(group.ttl_seconds, view.limits.max_lease_ttl_seconds)
    ttl_seconds = min(
        ttl_seconds, Settings(view.root.area(AREA_SETTINGS)).control_groups.max_ttl_seconds or ttl_seconds
    )
    # The wrapping token is a child of the requester's token, and so ends with it. A batch token cannot be a parent, so its
    # own parent stands in: a batch token's `name` is empty. It cannot be renewed either, so the request gets at most its
    # remaining lifetime. That is rounded down, and 0 would mean no limit, so it counts as at least one second.
    if token.is_batch:
        ttl_seconds = min(ttl_seconds, token.by_wall_clock(view).ttl_left_seconds(view.now_ns) or 1)
    info, record = wrapping.wrap_request(view, request, _HELD, ttl_seconds, token.name or token.parent)
    requester = Requester(
        token.namespace_id, token_hash(request), token.display_name, token.entity_id, token.creator_ids
    )
    approval = Approval(
        operation.value,
        request.query,
        requester,
        group.factors,
        last_restore(view).time_ns,  # A later restore ends the request.
        reason=request.approval_reason,
        # The present state of the object. If it changes before the release, the request is rejected (`changes.py`).
        revision=preview.revision if (preview := preview_of(ctx)) else None,
    )
    held = HeldRequest(view, record, approval)
    counted_as = _counted_as(view, token) or requester.token_hash
    # This raises if the requester or the namespace has too many held requests.
    add_to_index(held, counted_as)
    history.add(held, counted_as)
    held.put("approval", approval)
    held.put("body", request.body)
    # The rest of the request has the requester's token, so it is encrypted with a key that only the wrapping token yields.
    held.put("request", keyring.wrap(_key(info.token), _PURPOSE, msgpack.encode(structs.replace(request, body=b""))))
    held.emit("control-group/request")
    return Response(wrap_info=info, warnings=[_HELD])


def token_hash(request: Request) -> str:
    """Identify the token of a request, even a batch token."""
    return name_of(clean_value(request.token))


def _counted_as(view: StateView, token: TokenRecord) -> str:
    """Return the entity or token against whose limit of held requests a request counts; "" if that token has no name.

    A client must not get a new limit by creating a child token. So a token without an entity counts as its oldest ancestor
    below a root token, or as the first entity that has led to the creation of that ancestor.
    """
    if token.entity_id:
        return token.entity_id
    while token.parent:
        parent = view.above(namespace_id_in(token.parent)).area(AREA_TOKENS).recall(token.parent, TokenRecord)
        if parent is None or parent.is_root:
            break
        token = parent
    return token.creator_ids[0] if token.creator_ids else token.name


def _key(wrapping_token: str) -> bytes:
    return bytes.fromhex(hash_text(clean_value(wrapping_token), "conclave-held"))


def approved_request(ctx: RequestContext, text: str) -> HeldRequest | None:
    """Return the request of a wrapping token; None if that wraps a response. Empty `text` is the client's own token.

    Raises:
        InvalidRequest: it is not a wrapping token, or its request is not approved.
    """
    owner, record = wrapping.find(ctx, text)
    return _approved(owner, record.accessor) if wrapping.holds_request(record) else None


def _approved(view: StateView, accessor: str) -> HeldRequest:
    held = find_request(view, accessor)
    if held is None:
        raise InvalidRequest(wrapping.NOT_VALID)
    if not Approvers(held).is_approved:
        # The command line and the pages match these words, which `sys/wrapping/lookup` returns, too.
        reason = "was denied" if held.approval.denial else "needs further approval"
        raise InvalidRequest(f"{wrapping.NOT_VALID}: its request {reason}")
    return held


def release(ctx: RequestContext, held: HeldRequest, text: str) -> Response:
    """Have an approved request executed after this handler; its outcome replaces the returned response.

    The released request has the id, the address and the time limit of the unwrapping request. `text` is the wrapping token;
    empty if that is the client's own token.
    """
    assert ctx.attempt is not None, "unwrapping writes"
    opened = keyring.unwrap(_key(text or ctx.request.token), _PURPOSE, held.get("request"))
    stored = msgpack.decode(opened, type=Request)
    # The core executes `released` after this handler. Its path is in the client's spelling, like that of a new request.
    # Its `approval` leads `use_approval` to the held request.
    ctx.attempt.released = structs.replace(
        ctx.request,
        operation=stored.operation,
        namespace=stored.namespace,
        path=stored.typed_path or stored.path,
        typed_path="",
        token=stored.token,
        body=held.get("body"),
        query=stored.query,
        content_type=stored.content_type,
        passed_headers=stored.passed_headers,
        wrap_ttl_seconds=stored.wrap_ttl_seconds or ctx.request.wrap_ttl_seconds,
        is_for_leader=True,
        is_from_proxy=False,  # so that no cache keeps the response
        approval=held.token.accessor,
        approval_reason=held.approval.reason,
    )
    return Response()


def use_approval(ctx: RequestContext, operation: Operation, current: ControlGroup | None) -> None:
    """Use up the approval of a released request, which must also satisfy the control group that guards it now.

    Raises:
        RequestError: it is used already, not sufficient, or was given for another operation or revision.
    """
    held = _approved(ctx.view, ctx.request.approval)
    if operation.value != held.approval.operation:
        raise PermissionDenied(
            f"permission denied: the request was approved as {held.approval.operation}, "
            f"but would now {operation.value}; send it again"
        )
    if current is not None and not Approvers(held).satisfy(current.factors):
        raise PermissionDenied("permission denied: the request needs other approvals now; send it again")
    if current is not None and current.requires_reason and not held.approval.reason:
        raise PermissionDenied("permission denied: the request needs a reason now; send it again")
    if has_changed(preview_of(ctx), held):
        # Clients recognize a conflict by Vault's words.
        raise InvalidRequest(f"{OUTDATED} (check-and-set parameter did not match the current version)")
    history.note(held, Ending.RAN)
    held.remove()
    held.emit("control-group/release")
