"""sys/control-group: review, approve, deny and withdraw the requests that control groups hold (`core/request/approvals`).

A *control group* in a policy's rule demands approvals for a request. The request is then *held*: stored instead of run. It is
named by the accessor of the wrapping token that its client got. A `Review` is a held request as one client sees it.

`request` and `authorize` are OpenBao's routes. As there, a client needs a rule for them, except to see its own requests. The
other routes of `control-group/` need no rule, so that policies written for OpenBao are sufficient. A route with `is_granted`
admits every valid token, and its handler decides. With `sudo` on `requests`, a client lists, denies and withdraws every
request.

Source: OpenBao's page "Control groups"; responses recorded from a real server. Vault's API page "sys/config/control-group".
"""

from collections.abc import Iterable
from typing import Annotated, Final

from msgspec import Meta, Raw, Struct, structs

from conclave.core.context.request_context import RequestContext
from conclave.core.request.approvals import history
from conclave.core.request.approvals.approvers import Approvers
from conclave.core.request.approvals.changes import OUTDATED
from conclave.core.request.approvals.records import Decision, Ending, HeldRequest, accessors, find_request
from conclave.core.request.outcomes import json_text
from conclave.core.state.cluster_settings import ControlGroupSettings, Settings
from conclave.core.state.view import AREA_SETTINGS
from conclave.formats.duration_fields import Seconds
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Later, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, PermissionDenied, permission_denied
from conclave.sdk.hints import hints
from conclave.sdk.listing import Page, list_details
from conclave.sdk.messages import REASON_CHARACTERS_MAX
lazy from conclave.core.request.approvals.review import DENIED, Find, Review, reviews

LISTED_AT_ONCE: Final = 32
"""The requests that a listing examines before it yields to the event loop."""


class WhichRequest(Struct):
    accessor: Annotated[str, Meta(description="Required. The accessor of the request's wrapping token.")] = ""


class Authorization(WhichRequest):
    comment: Annotated[str, Meta(description="Shown to the requester and the other approvers.")] = ""


class Denial(WhichRequest):
    reason: Annotated[str, Meta(description="Shown to the requester and the other approvers.")] = ""


class ControlGroupConfig(Struct):
    max_ttl: Annotated[
        Seconds | None, Meta(description="The longest time for approving and running a request; 0: no limit.")
    ] = None


class ControlGroupOperations:
    """The control groups' part of `sys/`."""

    # The web interface does not offer the paths that start like this among its generated pages (`Engine.unlisted`).
    unlisted = ("control-group/",)

    @operation("config/control-group", read=True)
    @hints(title="Approval settings")
    def read_control_group_config(self, ctx: RequestContext) -> Response:
        """Show the settings of all control groups."""
        return Response({"max_ttl": _settings(ctx).control_groups.max_ttl_seconds})

    @operation("config/control-group", update=ControlGroupConfig)
    def write_control_group_config(self, ctx: RequestContext, body: ControlGroupConfig) -> Response:
        """Limit the `ttl` of all control groups, in every namespace; open requests keep theirs."""
        if body.max_ttl is not None:
            _settings(ctx).control_groups = ControlGroupSettings(body.max_ttl)
        return Response()

    @operation("config/control-group", delete=True)
    def delete_control_group_config(self, ctx: RequestContext) -> Response:
        """Remove the settings of all control groups."""
        _settings(ctx).control_groups = ControlGroupSettings()
        return Response()

    @operation("control-group/requests", list=Page, is_granted=True, works=Works.IN_NAMESPACES)
    def list_held_requests(self, ctx: RequestContext, body: Page) -> Later:
        """List the client's own requests and those that it may approve; without paging, the oldest first."""
        return _list(ctx, body, accessors(ctx.view), find_request)

    @operation("control-group/history", list=Page, is_granted=True, works=Works.IN_NAMESPACES)
    def list_ended_requests(self, ctx: RequestContext, body: Page) -> Later:
        """List the ended requests that the client made or was allowed to approve; without paging, the oldest first."""
        return _list(ctx, body, history.accessors(ctx.view), history.find_ended)

    # This route and the next only read. They are updates with the accessor in the body, but `writes=False` lets any
    # node serve them.
    @operation("control-group/history", update=WhichRequest, writes=False, is_granted=True, works=Works.IN_NAMESPACES)
    def read_ended_request(self, ctx: RequestContext, body: WhichRequest) -> Response:
        """Show a request that has run, was denied or withdrawn, or has expired; without its data."""
        review = Review(ctx, body.accessor, history.find_ended)
        # Only the requester, the approvers and the client that has denied it may see an ended request.
        if not review.is_listed:
            raise InvalidRequest("invalid accessor")
        return Response(review.summary())

    @operation("control-group/request", update=WhichRequest, writes=False, is_granted=True, works=Works.IN_NAMESPACES)
    def read_held_request(self, ctx: RequestContext, body: WhichRequest) -> Response:
        """Show a request that waits for approval, its approvals, and which keys of a secret it would change."""
        review = Review(ctx, body.accessor)
        # `is_listed` holds for the requester, the approvers, and a client with `sudo` on `requests/`. `has` checks a
        # capability at a route below `sys/control-group/`.
        if not (review.is_listed or review.has("update", "request")):
            raise permission_denied()
        data = review.summary() | review.content() | review.effect() | {"request_entity": review.entity()}
        return Response(Raw(json_text(data)))  # Numbers keep their digits.

    @operation("control-group/authorize", update=Authorization, works=Works.IN_NAMESPACES)
    def approve_request(self, ctx: RequestContext, body: Authorization) -> Response:
        """Approve a request. The client must be in a group that the policy's `control_group` names."""
        review = Review(ctx, body.accessor)
        # An obstacle holds whatever the groups are: for example, the client is the requester, or has approved already.
        if (obstacle := review.obstacle()) is not None:
            raise obstacle
        if not review.is_member:  # OpenBao reports no error either.
            ctx.warn("nothing was approved: your entity is in none of the groups that can approve this request")
            return Response({"approved": review.approvers.is_approved})
        if review.is_outdated:
            raise InvalidRequest(OUTDATED)
        decision = _decision(review, body.comment)
        held = _store_decision(review, authorizations=(*review.held.approval.authorizations, decision))
        is_approved = Approvers(held).is_approved
        held.emit("control-group/authorize", approver=decision.display_name, approved=str(is_approved).lower())
        return Response({"approved": is_approved})

    @operation("control-group/deny", update=Denial, is_granted=True, works=Works.IN_NAMESPACES)
    def deny_request(self, ctx: RequestContext, body: Denial) -> Response:
        """Deny a request for good, even an approved one that has not run yet."""
        review = Review(ctx, body.accessor)
        # An approver may deny, and so may a client with `sudo` on `requests/`.
        if not review.may_decide:
            raise PermissionDenied("permission denied: only an approver of this request can deny it")
        if review.held.approval.denial is not None:
            raise InvalidRequest(DENIED)
        decision = _decision(review, body.reason)
        held = _store_decision(review, denial=decision)
        held.emit("control-group/deny", approver=decision.display_name)
        return Response()

    @operation("control-group/withdraw", update=WhichRequest, is_granted=True, works=Works.IN_NAMESPACES)
    def withdraw_request(self, ctx: RequestContext, body: WhichRequest) -> Response:
        """Remove one of the client's own requests."""
        review = Review(ctx, body.accessor)
        if not (review.is_own or review.has("sudo", "requests/")):
            raise PermissionDenied("permission denied: only the requester can withdraw a request")
        history.note(review.held, Ending.WITHDRAWN)
        review.held.remove()
        review.held.emit("control-group/withdraw")
        return Response()


def _settings(ctx: RequestContext) -> Settings:
    return Settings(ctx.view.area(AREA_SETTINGS))


async def _list(ctx: RequestContext, page: Page, listed: Iterable[str], find: Find) -> Response:
    """List requests: a whole listing has the oldest first, and a page is in the order of the accessors."""
    found = []
    wanted = sorted(each for each in listed if each > page.after)
    async for review in cooperatively(reviews(ctx, wanted, find), LISTED_AT_ONCE):
        if review is None:  # The request is gone, or the client's lists do not show it.
            continue
        token = review.held.token
        found.append((token.created_ns, token.accessor, review.summary()))
        if len(found) == page.limit:
            break
    summaries = {accessor: summary for _created_ns, accessor, summary in sorted(found)}
    return list_details(summaries, page)


def _decision(review: Review, text: str) -> Decision:
    if len(text) > REASON_CHARACTERS_MAX:
        raise InvalidRequest(f"a comment or a reason has at most {REASON_CHARACTERS_MAX} characters")
    return Decision(review.token.entity_id, review.token.display_name, text)


def _store_decision(review: Review, **changes: object) -> HeldRequest:
    """Store new values for fields of the request's `approval`, update the history, and return the changed request."""
    held = structs.replace(review.held, approval=structs.replace(review.held.approval, **changes))
    held.put("approval", held.approval)
    # The history calls a request "expired" until it ends in another way.
    history.note(held, Ending.DENIED if held.approval.denial else Ending.EXPIRED)
    # A full history keeps a decided request longer, but not if its own requester may have made the decision.
    if not review.is_involved:
        history.mark_decided(held)
    return held
