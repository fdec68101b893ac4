"""What one client may see of a request that needs approvals, and do with it.

A request that a control group guards is *held*: stored until others have approved it (`records.py`). Its id is the accessor
of its wrapping token. A *factor* is one demand of the control group: a number of approvals by the members of some groups.

Two parties appear here. The *requester* has sent the held request, with a token of the request's *home* namespace. The
*client* is looking at that request now, and may be the requester, an approver, or an operator with `sudo`.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from typing import Any, Final

from msgspec import structs

from conclave.core.context.equivalents import capabilities_at, permits
from conclave.core.context.permissions import acl_of
from conclave.core.context.request_context import RequestContext
from conclave.core.context.targets import match_of, router_at, target_at
from conclave.core.identity.entities import Identities
from conclave.core.identity.groups import GroupHead
from conclave.core.policy.control_groups import APPROVALS_MAX
from conclave.core.request.approvals.approvers import Approvers, names_any
from conclave.core.request.approvals.changes import changed_keys, has_changed, preview_of
from conclave.core.request.approvals.content import content_of
from conclave.core.request.approvals.holding import token_hash
from conclave.core.request.approvals.records import ROUTES, Decision, Ending, HeldRequest, find_request, listed_factors
from conclave.core.request.namespace_routing import check_open
from conclave.core.state.view import AREA_IDENTITY, StateView
from conclave.core.tokens.store import TokenRecord
from conclave.formats.text import clean_value
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Operation
from conclave.sdk.engine.previews import Preview
from conclave.sdk.errors import InvalidRequest, PermissionDenied, RequestError
from conclave.sdk.names import display_name, login_name

DENIED: Final = "this request was denied"
type Find = Callable[[StateView, str], HeldRequest | None]


class Review:
    """A held request as the client of `ctx` sees it. With `history.find_ended` as `find`, it is one that has ended.

    Attributes:
        token: the client's. `held.token` is the request's wrapping token.
        is_member: whether the client is in a group of any factor.
        is_own: whether the client has the requester's token or entity.

    Raises:
        RequestError: no open namespace at or below the client's has a request with this accessor.
    """

    def __init__(self, ctx: RequestContext, accessor: str, find: Find = find_request) -> None:
        assert ctx.token_record is not None, "these operations are authenticated"
        held = find(ctx.view, clean_value(accessor))
        if held is None or not held.view.namespace.is_within(ctx.view.namespace.id):
            raise InvalidRequest("invalid accessor" if accessor else "missing accessor")  # Clients match these words.
        check_open(held.view)
        self._ctx = ctx
        self.held = held
        self.token = ctx.token_record
        self.approvers = Approvers(held)
        self.is_member = self.approvers.is_member(self.token)
        is_same_token = token_hash(ctx.request) == held.approval.requester.token_hash
        self.is_own = is_same_token or self.approvers.is_requester(self.token)
        # A token of a child namespace must not learn the people and groups of its parent.
        # So `has` denies everything unless the request's home is at or below the namespace of the client's token.
        self._is_visible = held.home.namespace.is_within(self.token.namespace_id)
        self._entity = self.approvers.identities.resolve_entity(held.approval.requester.entity_id)
        self._acl = acl_of(ctx.view, self.token)

    def has(self, capability: str, route: str) -> bool:
        """Tell whether the client has a capability at `sys/control-group/<route>`, and may use it for this request."""
        return self._is_visible and (self._acl.is_root or capability in self._acl.capabilities(ROUTES + route))

    @cached_property
    def is_approver(self) -> bool:
        return self.is_member and self.has("update", "authorize")

    @cached_property
    def may_decide(self) -> bool:
        """Whether the client is an approver, or an operator with `sudo`. Both may deny, but only the first may approve."""
        return self.is_approver or self.has("sudo", "requests/")

    @property
    def is_involved(self) -> bool:
        """Whether the client may be the requester, under any token."""
        # `is_excluded` also follows the creators of both tokens, so a token that the requester has created counts, too.
        return self.is_own or self.approvers.is_excluded(self.token)

    @property
    def is_listed(self) -> bool:
        """Whether the client's lists show this request.

        An ended one is only for the requester, the approvers, and the client that has denied it.
        """
        if self.held.ending is None:
            return self.is_own or self.may_decide
        return self.is_own or self.is_approver or self.approvers.has_denied(self.token)

    @property
    def can_approve(self) -> bool:
        return self.held.ending is None and self.is_approver and self.obstacle() is None

    def obstacle(self) -> RequestError | None:
        """Return why the client cannot approve, whatever its groups are."""
        if self.is_involved:
            return PermissionDenied("token owner cannot be approver: nobody can approve their own request")
        if not self.token.entity_id:
            return PermissionDenied(
                "a token without an entity cannot approve; log in as a member of an approving group"
            )
        if self.held.approval.denial is not None:
            return InvalidRequest(DENIED)
        if self.approvers.has_approved(self.token):
            return InvalidRequest("approver has already authorized")
        if len(self.held.approval.authorizations) >= APPROVALS_MAX:
            return InvalidRequest(f"a request has at most {APPROVALS_MAX} approvals")
        return None

    def summary(self) -> dict[str, Any]:
        """Describe the request without its values."""
        view = self.held.view
        token = self.held.token
        approval = self.held.approval
        ending = self.held.ending
        denial = approval.denial
        # An open request is judged by today's groups. An ended one counts as approved only if it has run.
        is_approved = self.approvers.is_approved if ending is None else ending is Ending.RAN
        if ending:
            status = ending.value
        elif denial:
            status = "denied"
        else:
            status = "approved" if is_approved else "pending"
        return {
            "accessor": token.accessor,
            "approved": is_approved,
            "status": status,
            "namespace": view.namespace.path,
            "request_path": token.path,
            "request_operation": approval.operation,
            "requester": approval.requester.display_name,
            "requester_entity": self._entity.name if self._entity else "",  # A requester can choose the display name.
            "requester_name": self._name_of(approval.requester.entity_id)
            or f"{approval.requester.display_name} (no entity)",
            "reason": approval.reason,
            "creation_time": rfc3339(view.to_wall(token.created_ns)),
            "expire_time": rfc3339(view.to_wall(token.by_wall_clock(view).expires_ns, view.now_ns)),
            "end_time": rfc3339(view.to_wall(self.held.ended_ns)) if self.held.ended_ns else None,
            "factors": [
                {
                    "name": factor.name,
                    "group_names": self.held.group_names(factor),
                    "approvals": factor.approvals,
                    "approved": self.approvers.count(factor),
                }
                for factor in approval.factors
                if ending is None  # Today's groups say nothing about an earlier decision.
            ],
            "authorizations": [self._author(each) | {"comment": each.reason} for each in approval.authorizations],
            "denial": None if denial is None else self._author(denial) | {"reason": denial.reason},
            "is_own": self.is_own,
            "can_approve": self.can_approve,
            "can_deny": self.may_decide and not self.is_own and denial is None and ending is None,
        }

    def _author(self, decision: Decision) -> dict[str, str]:
        name = self._name_of(decision.entity_id) or decision.display_name
        return {"entity_id": decision.entity_id, "entity_name": decision.display_name, "name": name}

    def _name_of(self, entity_id: str) -> str:
        """Return what people call an entity; empty if there is none."""
        identities = self.approvers.identities
        mounts = self.held.home.router.auth_mounts
        entity = identities.resolve_entity(entity_id)
        if entity is None:
            return ""
        aliases = (
            {"name": each.name, "mount_path": mount.path, "mount_type": mount.type, "metadata": each.metadata}
            for each in identities.aliases_of(entity)
            if (mount := mounts.get(each.mount_accessor))
        )
        return display_name(entity.name, aliases)

    @cached_property
    def _sees_values(self) -> bool:
        """True for approvers, root, and those of the requester's tokens that could send the request."""
        if self._acl.is_root:
            return True
        if not self.is_own:
            return self.is_approver
        # The client has the requester's token or entity, but its policies may be weaker. So they must allow the operation at
        # the request's path, and `capabilities_at` drops what a rule at another route to the same object withholds.
        acl = acl_of(self.held.view, self.token)
        path = self.held.token.path
        granted = acl.capabilities(target_at(self.held.view, path))
        return self.held.approval.operation in capabilities_at(self._held_context, acl, path, granted)

    def content(self) -> dict[str, Any]:
        """Return the request's values, if the client may see them."""
        if not self._sees_values:
            return {"request_data": None}
        view = self.held.view
        request = self._held_context.request
        location = router_at(view, request.path).locate(request.path, view.namespace)
        engine = None if location.mount is None else view.engine_of(location.mount)
        route = None if engine is None else match_of(engine, location.relative_path, request.operation)
        if location.mount is None or engine is None or route is None:
            raise InvalidRequest("this node has no handler for the request's path, so it cannot show what would run")
        return content_of(self._held_context.for_mount(location.mount), engine, route)

    @property
    def is_outdated(self) -> bool:
        """Whether the request cannot run, because the object that it would overwrite has changed since it was sent."""
        return has_changed(self._preview, self.held)

    def effect(self) -> dict[str, Any]:
        """Return which keys of a secret the request would change, or else that the request is outdated.

        A client that may read the secret without an approval gets the names of the keys, and, except for a patch, learns
        whether a value stays the same. Other approvers get only the names. A requester who may not read the secret gets
        nothing, under any of their tokens.
        """
        preview = self._preview
        nothing = {"changes": None, "is_outdated": False}
        if preview is None or not self._sees_values:
            return nothing
        may_read = permits(self._held_context, preview.read_path, Operation.READ)
        if not may_read and self.is_involved:
            return nothing
        if self.is_outdated:
            return {"changes": None, "is_outdated": True}
        # The request changes only settings or older versions, or was stored without a revision (`changes.py`).
        if not preview.has_keys or self.held.approval.revision is None:
            return nothing
        # Whether a value stays the same would let an approver test a guess at the secret, so that needs the right to read it.
        compares = may_read and not preview.is_patch
        changes = {**changed_keys(preview, compares_values=compares), "values_compared": compares}
        return {"changes": changes, "is_outdated": False}

    @cached_property
    def _preview(self) -> Preview | None:
        return preview_of(self._held_context)

    @cached_property
    def _held_context(self) -> RequestContext:
        """The context of the held request, with the client's token."""
        ctx = self._ctx
        held = self.held
        operation = Operation(self.held.approval.operation)
        # Policies tell a creation from an update, but a client sends both as UPDATE.
        request = structs.replace(
            ctx.request,
            operation=Operation.UPDATE if operation is Operation.CREATE else operation,
            namespace=held.view.namespace.path,
            path=held.token.path,
            body=held.get("body"),
            query=held.approval.query,
        )
        return RequestContext(ctx.plan, request, held.view, self.token, ctx.runtime)

    def entity(self) -> dict[str, Any]:
        """Describe the requester's entity with OpenBao's names; empty if there is none."""
        identities = self.approvers.identities
        home = self.held.home
        entity = self._entity
        if entity is None:
            return {}
        place = {"namespace_id": home.namespace.shown_id}
        mounts = home.router.auth_mounts
        aliases = []
        for alias in identities.aliases_of(entity):
            if mount := mounts.get(alias.mount_accessor):
                name = login_name({"name": alias.name, "mount_type": mount.type, "metadata": alias.metadata})
                aliases.append(
                    {
                        "ID": alias.id,
                        "mount_accessor": alias.mount_accessor,
                        "mount_type": mount.type,
                        **place,
                        "name": name,
                    }
                )
        return {"ID": entity.id, "name": entity.name, "aliases": aliases} | place


def reviews(ctx: RequestContext, accessors: Iterable[str], find: Find = find_request) -> Iterator[Review | None]:
    """Yield the review of each accessor's request, or None if the client's lists do not show it.

    Yielding None instead of skipping lets the caller pause after each accessor.
    """
    for accessor in accessors:
        try:
            review = Review(ctx, accessor, find)
        except RequestError:  # It is not there, or its namespace is elsewhere or locked.
            yield None
        else:
            yield review if review.is_listed else None


def approving_groups(view: StateView, token: TokenRecord) -> list[GroupHead]:
    """Return the groups of a token's entity, if the token may write `sys/control-group/authorize`; otherwise none."""
    if not token.entity_id or {"root", "update"}.isdisjoint(acl_of(view, token).capabilities(f"{ROUTES}authorize")):
        return []
    identities = Identities(view.above(token.namespace_id).area(AREA_IDENTITY), view.random, view.now_ns)
    entity = identities.resolve_entity(token.entity_id)
    return [] if entity is None else identities.groups_of(entity.id)


def awaited(ctx: RequestContext, groups: list[GroupHead]) -> Iterator[bool]:
    """Yield for each request whether it waits for the client. Only those that name one of its groups are reviewed."""
    for accessor, factors in listed_factors(ctx.view):
        review = next(reviews(ctx, [accessor])) if names_any(factors, groups) else None
        yield review is not None and review.can_approve and not review.approvers.is_approved
