"""sys/control-group: review, approve, deny and withdraw the requests that control groups hold (`core/request/approvals`).

`request` and `authorize` are OpenBao's routes, and need a rule as there, except for the client's own requests. The others
need none, so that OpenBao's policies are sufficient. `sudo` on `requests` lists, denies and withdraws every request.

Source: OpenBao's page "Control groups"; responses recorded from a real server. Vault's API page "sys/config/control-group".
"""

from functools import cached_property
from typing import Annotated, Any, Final

from msgspec import Meta, Raw, Struct, structs

from conclave.core.context.permissions import acl_of
from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import target_at
from conclave.core.policy.control_groups import APPROVALS_MAX, Factor
from conclave.core.request.approvals.approvers import Approvers
from conclave.core.request.approvals.holding import token_hash
from conclave.core.request.approvals.records import ROUTES, Decision, HeldRequest, accessors, find_request
from conclave.core.request.namespace_routing import check_open
from conclave.core.request.outcomes import json_text
from conclave.core.state.cluster_settings import ControlGroupSettings, Settings
from conclave.core.state.view import AREA_SETTINGS
from conclave.formats.duration_fields import Seconds
from conclave.formats.text import clean_value
from conclave.formats.timestamps import rfc3339
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Feature, Later, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, PermissionDenied, RequestError, permission_denied
from conclave.sdk.fields.bodies import canonical_object
from conclave.sdk.hints import hints
from conclave.sdk.listing import Page, list_details

REASON_CHARACTERS_MAX: Final = 1024
LISTED_AT_ONCE: Final = 32
_DENIED: Final = "this request was denied"


class WhichRequest(Struct):
    accessor: Annotated[str, Meta(description="The accessor of the request's wrapping token.")] = ""


class Denial(WhichRequest):
    reason: Annotated[str, Meta(description="Shown to the requester and the other approvers.")] = ""


class ControlGroupConfig(Struct):
    max_ttl: Annotated[
        Seconds | None, Meta(description="The longest time for approving and running a request; 0: no limit.")
    ] = None


class ControlGroupOperations:
    """The control groups' part of `sys/`."""

    unlisted = ("control-group/",)

    @operation("config/control-group", read=True)
    @hints(title="Approval settings")
    def read_control_group_config(self, ctx: RequestContext) -> Response:
        """Show the settings of all control groups."""
        return Response({"max_ttl": _settings(ctx).control_groups.max_ttl_seconds})

    @operation("config/control-group", update=ControlGroupConfig)
    def write_control_group_config(self, ctx: RequestContext, body: ControlGroupConfig) -> Response:
        """Limit the `ttl` of all control groups, in every namespace; open requests keep theirs."""
        if body.max_ttl:
            ctx.require(Feature.CONTROL_GROUP_DEFAULTS)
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
        """List the client's own requests and those that it may approve, the oldest first."""
        return _list(ctx, body)

    @operation("control-group/request", update=WhichRequest, writes=False, is_granted=True, works=Works.IN_NAMESPACES)
    def read_held_request(self, ctx: RequestContext, body: WhichRequest) -> Response:
        """Show a request and its approvals."""
        review = _Review(ctx, body.accessor)
        if not (review.is_own or review.may_decide or review.has("update", "request")):
            raise permission_denied()
        data = review.summary() | review.content() | {"request_entity": review.entity()}
        return Response(Raw(json_text(data)))  # Numbers keep their digits.

    @operation("control-group/authorize", update=WhichRequest, works=Works.IN_NAMESPACES)
    def approve_request(self, ctx: RequestContext, body: WhichRequest) -> Response:
        """Approve a request, as a member of one of its groups."""
        review = _Review(ctx, body.accessor)
        if (obstacle := review.obstacle()) is not None:
            raise obstacle
        if not review.is_member:  # OpenBao reports no error either.
            ctx.warn("nothing was approved: your entity is in none of the groups that can approve this request")
            return Response({"approved": review.approvers.is_approved})
        decision = Decision(review.token.entity_id, review.token.display_name)
        held = _changed(review.held, authorizations=(*review.held.approval.authorizations, decision))
        is_approved = Approvers(held).is_approved
        held.emit("control-group/authorize", approver=decision.display_name, approved=str(is_approved).lower())
        return Response({"approved": is_approved})

    @operation("control-group/deny", update=Denial, is_granted=True, works=Works.IN_NAMESPACES)
    def deny_request(self, ctx: RequestContext, body: Denial) -> Response:
        """Deny a request for good, even an approved one that has not run yet."""
        review = _Review(ctx, body.accessor)
        if not review.may_decide:
            raise PermissionDenied("permission denied: only an approver of this request can deny it")
        if review.held.approval.denial is not None:
            raise InvalidRequest(_DENIED)
        if len(body.reason) > REASON_CHARACTERS_MAX:
            raise InvalidRequest(f"a reason has at most {REASON_CHARACTERS_MAX} characters")
        decision = Decision(review.token.entity_id, review.token.display_name, body.reason)
        _changed(review.held, denial=decision).emit("control-group/deny", approver=decision.display_name)
        return Response()

    @operation("control-group/withdraw", update=WhichRequest, is_granted=True, works=Works.IN_NAMESPACES)
    def withdraw_request(self, ctx: RequestContext, body: WhichRequest) -> Response:
        """Remove one of the client's own requests."""
        review = _Review(ctx, body.accessor)
        if not (review.is_own or review.has("sudo", "requests/")):
            raise PermissionDenied("permission denied: only the requester can withdraw a request")
        review.held.remove()
        review.held.emit("control-group/withdraw")
        return Response()


def _settings(ctx: RequestContext) -> Settings:
    return Settings(ctx.view.area(AREA_SETTINGS))


async def _list(ctx: RequestContext, page: Page) -> Response:
    found = []
    async for accessor in cooperatively(
        sorted(each for each in accessors(ctx.view) if each > page.after), LISTED_AT_ONCE
    ):
        try:
            review = _Review(ctx, accessor)
        except RequestError:  # It has ended, or its namespace is elsewhere or locked.
            continue
        if review.is_own or review.may_decide:
            found.append((review.held.token.created_ns, accessor, review.summary()))
            if len(found) == page.limit:
                break
    summaries = {accessor: summary for _, accessor, summary in sorted(found)}
    return list_details(summaries, page)


def _changed(held: HeldRequest, **changes: object) -> HeldRequest:
    approval = structs.replace(held.approval, **changes)
    held.put("approval", approval)
    return structs.replace(held, approval=approval)


class _Review:
    """What one client may see of a request, and do with it.

    Raises:
        RequestError: no open namespace at or below the client's has a request with this accessor.
    """

    def __init__(self, ctx: RequestContext, accessor: str) -> None:
        assert ctx.token_record is not None, "these operations are authenticated"
        held = find_request(ctx.view, clean_value(accessor))
        if held is None or not held.view.namespace.is_within(ctx.view.namespace.id):
            raise InvalidRequest("invalid accessor" if accessor else "missing accessor")  # Clients match these words.
        check_open(held.view)
        self.held = held
        self.token = ctx.token_record
        self.approvers = Approvers(held)
        self.is_member = self.approvers.is_member(self.token)
        is_same_token = token_hash(ctx.request) == held.approval.requester.token_hash
        self.is_own = is_same_token or self.approvers.is_requester(self.token)
        self._entity = self.approvers.identities.resolve_entity(held.approval.requester.entity_id)
        self._acl = acl_of(ctx.view, self.token)

    def has(self, capability: str, route: str) -> bool:
        """Tell whether the client has a capability on one of these routes."""
        return self._acl.is_root or capability in self._acl.capabilities(ROUTES + route)

    @cached_property
    def is_approver(self) -> bool:
        return self.is_member and self.has("update", "authorize")

    @cached_property
    def may_decide(self) -> bool:
        return self.is_approver or self.has("sudo", "requests/")

    def obstacle(self) -> RequestError | None:
        """Return why the client cannot approve, whatever its groups are."""
        if self.is_own or self.approvers.is_excluded(self.token):
            return PermissionDenied("token owner cannot be approver: nobody can approve their own request")
        if not self.token.entity_id:
            return PermissionDenied(
                "a token without an entity cannot approve; log in as a member of an approving group"
            )
        if self.held.approval.denial is not None:
            return InvalidRequest(_DENIED)
        if self.approvers.has_approved(self.token):
            return InvalidRequest("approver has already authorized")
        if len(self.held.approval.authorizations) >= APPROVALS_MAX:
            return InvalidRequest(f"a request has at most {APPROVALS_MAX} approvals")
        return None

    def summary(self) -> dict[str, Any]:
        """Describe the request without its values."""
        view, token, approval = self.held.view, self.held.token, self.held.approval
        is_approved, denial = self.approvers.is_approved, approval.denial
        return {
            "accessor": token.accessor,
            "approved": is_approved,
            "status": "denied" if denial else "approved" if is_approved else "pending",
            "namespace": view.namespace.path,
            "request_path": token.path,
            "request_operation": approval.operation,
            "requester": approval.requester.display_name,
            "requester_entity": self._entity.name if self._entity else "",  # A requester can choose the display name.
            "creation_time": rfc3339(view.to_wall(token.created_ns)),
            "expire_time": rfc3339(view.to_wall(token.expires_ns)),
            "factors": [
                {
                    "name": factor.name,
                    "group_names": self._group_names(factor),
                    "approvals": factor.approvals,
                    "approved": self.approvers.count(factor),
                }
                for factor in approval.factors
            ],
            "authorizations": [_author(each) for each in approval.authorizations],
            "denial": denial and _author(denial) | {"reason": denial.reason},
            "is_own": self.is_own,
            "can_approve": self.is_approver and self.obstacle() is None,
            "can_deny": self.may_decide and not self.is_own and denial is None,
        }

    def _group_names(self, factor: Factor) -> list[str]:
        """Name the groups of a factor; an id stands for a group that does not exist."""
        groups = {each: self.approvers.identities.groups.head(each) for each in factor.group_ids}
        return [*factor.group_names, *(each if group is None else group.name for each, group in groups.items())]

    def content(self) -> dict[str, Any]:
        """Return the request's values: for approvers, root, and those of the requester's tokens that could send it."""
        held, query = self.held, self.held.approval.query
        could_send = held.approval.operation in acl_of(held.view, self.token).capabilities(
            target_at(held.view, held.token.path)
        )
        if not (self._acl.is_root or (could_send if self.is_own else self.is_approver)):
            return {"request_data": None}
        body = held.get("body")
        if not body:
            return {"request_data": query or None}
        return {"request_data": Raw(canonical_object(body))} | ({"request_query": query} if query else {})

    def entity(self) -> dict[str, Any]:
        """Describe the requester's entity with OpenBao's names; empty if there is none."""
        identities, home, entity = self.approvers.identities, self.held.home, self._entity
        if entity is None:
            return {}
        place = {"namespace_id": home.namespace.shown_id}
        mounts = home.router.auth_mounts
        aliases = [
            {"ID": each.id, "name": each.name, "mount_accessor": each.mount_accessor, "mount_type": mount.type} | place
            for each in identities.aliases_of(entity)
            if (mount := mounts.get(each.mount_accessor))
        ]
        return {"ID": entity.id, "name": entity.name, "aliases": aliases} | place


def _author(decision: Decision) -> dict[str, str]:
    return {"entity_id": decision.entity_id, "entity_name": decision.display_name}
