"""Authorization: the check of a request's token, and of the permission that its policies give.

A token is found in its own namespace. Its policies are relative to that namespace, and grant nothing above or beside it.

A rule can have a *control group*: other people must approve a request before it runs (`approvals/`). So the policies are
first checked as if nobody had approved. Only after a denial are they checked again with `is_approved`. If they permit the
request then, it needs an approval.

The other terms of this file:

* A `Plan` has the mount, the engine and the route of a request (`core/context/plans.py`).
* A `Session` is the cached record of a token. Its `TokenAccess` has the ACL from all its policies.
* A *target* is what policies judge: the request's path, and the other spellings and routes that reach the same object
  (`core/policy/targets.py`).
"""

import contextlib
from functools import partial
from typing import Final

from msgspec import Struct, structs

from conclave.core.audit.records import Subject
from conclave.core.context.equivalents import judged_fields
from conclave.core.context.permissions import (
    Session,
    TokenAccess,
    access_of,
    check_token_use,
    find_session,
    rejection_of_unknown,
    session_in,
)
from conclave.core.context.plans import Plan
from conclave.core.context.request_context import RequestContext, Runtime
from conclave.core.context.targets import with_other_routes
from conclave.core.leases.revocation import note_cubbyhole, use_token
from conclave.core.policy.acl import OF_ROOT
from conclave.core.policy.control_groups import ControlGroup
from conclave.core.policy.permissions import Permissions
from conclave.core.policy.targets import Target
from conclave.core.request import wrapping
from conclave.core.request.approvals.holding import use_approval
from conclave.core.request.approvals.records import ROUTES
from conclave.core.request.namespace_routing import UNWRAPPING_PATHS
from conclave.core.request.planning import Planner
from conclave.core.routing.mounts import CUBBYHOLE_PATH
from conclave.core.routing.namespaces import namespace_id_in
from conclave.core.state.clock import ahead_then_ns
from conclave.core.state.view import StateView
from conclave.core.tokens.operation_tokens import FOR_REPAIRS, OPERATION_TOKEN, is_operation_token
from conclave.core.tokens.store import TokenRecord, Tokens
from conclave.sdk.engine import Declaration, Operation, Request
from conclave.sdk.errors import (
    NEEDS_APPROVAL,
    NEEDS_REASON,
    OTHER_ROUTE,
    InvalidRequest,
    PermissionDenied,
    invalid_token,
    permission_denied,
)

USES_NOT_COUNTED: Final = "a DR secondary cannot count uses, so it needs a token without a use limit"
_CANNOT_WAIT: Final = "operations on one node, a loaded snapshot or a DR secondary cannot wait for one"
_UPDATE: Final = Operation.UPDATE
# This has the defaults for the audit record of a path without a route.
_NO_ROUTE: Final = Declaration("", Operation.READ)


class NeedsLeader(Exception):
    """Only a writing transaction can do this: the token counts its uses, or the named record must be created first.

    Nothing was done or recorded.
    """


class NeedsApproval(NeedsLeader):
    """A control group guards the request, so the leader stores it instead of running it."""

    def __init__(self, authorized: Authorized, operation: Operation, group: ControlGroup) -> None:
        super().__init__()
        self.authorized = authorized
        self.token = authorized.record
        self.operation = operation
        self.group = group


class Authorized(Struct, gc=False):
    """A permitted token: its record after this use, and what the check has found."""

    record: TokenRecord
    session: Session
    access: TokenAccess
    permissions: Permissions  # of the rules that permit the request


class Authorizer:
    """Authorizes the requests of one node.

    Args:
        runtime: for the contexts in which engines tell create from update.
        planner: knows whether the cluster is a secondary, and which routes work there.
    """

    def __init__(self, runtime: Runtime, planner: Planner) -> None:
        self._planner = planner
        self._runtime = runtime

    def authorize(self, plan: Plan, request: Request, view: StateView) -> Authorized | None:
        """Check the token, and count its use if the transaction writes; return None if no token is needed.

        Raises:
            PermissionDenied: there is no valid token, or its policies do not permit the request.
            InvalidRequest: the operation needs a wrapping token, and this is not one.
            NeedsLeader: this transaction cannot count the token's use, or create the named record.
            NeedsApproval: the policies permit the request after an approval. No use was counted.
        """
        if not plan.is_authenticated:
            return None
        session = _session_of(request, view) or self._without_session(request, view)
        record = session.record
        access = _usable_access(request, view, record)
        if record.num_uses > 0:  # The token has a use limit; 0 means unlimited.
            if not view.transaction.is_writable:
                raise NeedsLeader
            if self._planner.is_secondary:
                raise PermissionDenied(USES_NOT_COUNTED)
        permissions = self._permitting(plan, request, view, record, access)
        if permissions is None:
            # `_require` raises if an approval would not help. `_check_approval` raises if a needed one is missing.
            permissions = self._require(plan, request, view, record, access, is_approved=True)
            self._check_approval(plan, request, view, Authorized(record, session, access, permissions))
        elif request.approval:  # The request was approved, but its control group has been removed since.
            context = RequestContext(plan, request, view, record, self._runtime)
            # The approval is used up all the same. None means that there is no control group to satisfy.
            use_approval(context, self._operation(plan, request, view, record), None)
        # A route with `only_creates` writes only if the named record is missing. A read-only transaction can serve it if the
        # record exists, and otherwise leaves it to the leader.
        is_left = plan.only_creates and not view.transaction.is_writable
        if is_left and not self._exists(plan, request, view, record):
            raise NeedsLeader
        # A token can write to a cubbyhole in a namespace below its own. That is noted, so that the cubbyhole is deleted with
        # the token. A token without a name is not stored, like a batch token.
        if record.namespace_id != view.namespace.id and record.name and _fills_cubbyhole(plan):
            note_cubbyhole(view, record)
        if record.num_uses > 0:
            record = use_token(view, record)
        return Authorized(record, session, access, permissions)

    def reauthorize(
        self, plan: Plan, request: Request, view: StateView, authorized: TokenRecord | None
    ) -> TokenRecord | None:
        """Check a token again in a later step of the same request, without counting another use.

        `authorized` is the record from `authorize`.

        Raises:
            PermissionDenied: it has expired or was revoked in the meantime, or its policies no longer permit the request.
        """
        if not plan.is_authenticated:
            return None
        if authorized is OPERATION_TOKEN:  # It is not looked up again, because a promotion deletes its own token.
            return authorized
        if authorized is None or authorized.num_uses >= 0:
            record = (_session_of(request, view) or self._without_session(request, view)).record
        else:
            # A negative count means that this request has spent the token's last use. The token's record may already be
            # deleted, but its parents must still be valid.
            record = authorized
            if not Tokens(view.above(record.namespace_id)).is_valid(structs.replace(record, num_uses=0)):
                raise invalid_token()
        access = _usable_access(request, view, record)
        # `ROUTES` is the prefix of the paths that handle approvals. They need none themselves; see `_check_approval`.
        is_approved = bool(request.approval) or request.path.startswith(ROUTES)
        self._require(plan, request, view, record, access, is_approved=is_approved)
        return record

    def authorize_inner(self, plan: Plan, request: Request, view: StateView, record: TokenRecord) -> Authorized | None:
        """Check an inner write, without counting a use; return None if it is denied or needs an approval.

        `record` is the token of the outer request, which `reauthorize` has checked in this step.
        """
        access = _usable_access(request, view, record)
        permissions = self._permitting(plan, request, view, record, access)
        if permissions is None:
            return None
        if record.namespace_id != view.namespace.id and record.name and _fills_cubbyhole(plan):
            note_cubbyhole(view, record)
        return Authorized(record, Session(record), access, permissions)

    def count_use(self, plan: Plan, request: Request, view: StateView) -> None:
        """Count the use of a rejected request's token.

        Requests that need no token do not count. Neither do attempts from addresses that the token forbids: otherwise
        somebody who cannot use the token could still spend its uses.
        """
        record = self.known_token(plan, request, view)
        if record is None or self._planner.is_secondary:
            return
        with contextlib.suppress(PermissionDenied):
            _usable_access(request, view, record)
            use_token(view, record)

    def _without_session(self, request: Request, view: StateView) -> Session:
        """Handle a token that is not stored: accept a DR operation token, or raise the fitting rejection.

        An operation token works on a secondary, and for repairs on a cluster that has stopped serving because it is behind
        its archive.
        """
        # Nobody can log in on such a cluster, so this token is made from key shares (`core/tokens/operation_tokens.py`).
        if self._planner.is_secondary and is_operation_token(view, request, self._planner.places):
            return Session(OPERATION_TOKEN)
        if self._planner.is_stopped and is_operation_token(view, request, self._planner.places, FOR_REPAIRS):
            return Session(OPERATION_TOKEN)
        if request.path in UNWRAPPING_PATHS and request.token:
            raise InvalidRequest(wrapping.NOT_VALID)
        if request.path in UNWRAPPING_PATHS and not request.parameters().get("token"):
            raise PermissionDenied(wrapping.NOTHING_GIVEN)
        raise rejection_of_unknown(view, request.token)

    def _require(
        self,
        plan: Plan,
        request: Request,
        view: StateView,
        record: TokenRecord,
        access: TokenAccess,
        *,
        is_approved: bool,
    ) -> Permissions:
        """Return the rules that permit a request, or raise `PermissionDenied`.

        If a guard at another route is the cause, the error says so. It omits that route, whose path could reveal a name.
        """
        # A *guard* is a `deny`, a parameter rule or a control group. A guard at another route of the target holds here, too.
        permitting = partial(self._permitting, plan, request, view, record, access, is_approved=is_approved)
        if (found := permitting()) is not None:
            return found
        target = self._target(plan, request, view, record)
        # `others=list` returns no other routes. If the request is permitted without them, a guard at one of them denies it.
        if isinstance(target, Target) and target.others and permitting(target=structs.replace(target, others=list)):
            raise permission_denied(OTHER_ROUTE)
        raise permission_denied()

    def _check_approval(self, plan: Plan, request: Request, view: StateView, authorized: Authorized) -> None:
        """Stop a request that needs an approval, unless it has one."""
        record = authorized.record
        access = authorized.access
        # The paths that handle approvals need none. Otherwise, with a control group on `sys/*`, each would need another.
        if request.path.startswith(ROUTES):
            return
        operation = self._operation(plan, request, view, record)
        target = self._target(plan, request, view, record)
        group = access.acl_in(view, record.namespace_id).control_group(target, operation)
        assert group is not None, "nothing else depends on is_approved"
        if request.approval:
            use_approval(RequestContext(plan, request, view, record, self._runtime), operation, group)
        elif plan.is_local or request.snapshot is not None or self._planner.is_secondary:
            raise PermissionDenied(f"permission denied: {NEEDS_APPROVAL}, but {_CANNOT_WAIT}")
        elif request.is_approval_unwanted:
            # The client prefers a denial to waiting, and matches the end of this message.
            advice = f"{NEEDS_REASON}, because " if group.requires_reason and not request.approval_reason else ""
            raise PermissionDenied(f"permission denied: {advice}{NEEDS_APPROVAL}")
        else:
            raise NeedsApproval(authorized, operation, group)

    def _permitting(
        self,
        plan: Plan,
        request: Request,
        view: StateView,
        record: TokenRecord,
        access: TokenAccess,
        *,
        is_approved: bool = False,
        target: Target | None = None,
    ) -> Permissions | None:
        """Return the rules that permit a request; None if the policies deny it. `target` replaces the request's own."""
        acl = access.acl_in(view, record.namespace_id)
        if acl.is_root:
            return OF_ROOT
        declared = plan.declaration
        return acl.check(
            target or self._target(plan, request, view, record),
            request.operation,
            parameters=lambda: judged_fields(
                plan, request, lambda: RequestContext(plan, request, view, record, self._runtime)
            ),
            sudo_needed=declared is not None and declared.sudo,
            exists=lambda: self._exists(plan, request, view, record),
            wrap_ttl_seconds=request.wrap_ttl_seconds or None,
            # `is_granted` is unrelated to grants: the route needs no rule, in the token's namespace and below it.
            is_granted=declared is not None and declared.is_granted and view.namespace.is_within(record.namespace_id),
            is_approved=is_approved,
        )

    def _target(self, plan: Plan, request: Request, view: StateView, record: TokenRecord) -> str | Target:
        """Return what policies judge. For most routes, that is only the path."""
        engine = plan.engine
        path = plan.location.relative_path
        # Only a path that begins with one of `same_route_starts` can have other routes.
        if engine is None or plan.declaration is None or not path.startswith(engine.same_route_starts):
            return plan.target or plan.location.path
        return with_other_routes(plan, view, partial(RequestContext, plan, request, view, record, self._runtime))

    def _operation(self, plan: Plan, request: Request, view: StateView, record: TokenRecord) -> Operation:
        """Return the operation as policies and approvers see it."""
        return Operation.CREATE if self._exists(plan, request, view, record) is False else request.operation

    def _exists(self, plan: Plan, request: Request, view: StateView, record: TokenRecord) -> bool | None:
        """Tell whether the object of a write exists: if not, policies see a create. None if the engine does not tell."""
        if request.operation is not Operation.UPDATE or plan.engine is None or plan.declaration is None:
            return None
        context = RequestContext(plan, request, view, record, self._runtime)
        return plan.engine.exists(context, plan.location.relative_path)

    def known_token(self, plan: Plan, request: Request, view: StateView) -> TokenRecord | None:
        """Return the record of a rejected request's token, if it is valid."""
        session = _session_of(request, view) if plan.is_authenticated else None
        return None if session is None else session.record

    def rejected_subject(self, plan: Plan, request: Request, view: StateView) -> Subject:
        return self.subject(plan, request, view, None, None)

    def subject(
        self, plan: Plan, request: Request, view: StateView, authorized: Authorized | None, token: TokenRecord | None
    ) -> Subject:
        """Return the data of a request for the audit log. It has any valid token, even if the route needs none.

        Args:
            authorized: the result of `authorize`; None if the request was rejected, or needs no token.
            token: the authorized record after its use. With it, the engine is asked whether an update is really a create. So
                pass None if `view` is too old to tell; the record in `authorized` is then logged.
        """
        operation = request.operation
        location = plan.location
        declared = plan.declaration or _NO_ROUTE
        # authorized   token   the logged token                  is an update checked for being a create?
        # given        given   `token`                           yes
        # given        None    that of `authorized`              no
        # None         any     the request's, if it is valid;    if there is a logged token, and the route needs one
        #                      otherwise `token`
        #
        # `shown` has the token's part of an audit record, already encoded. It is valid only for the session's own record,
        # not for one whose count of uses has changed.
        access = shown = None
        if authorized is not None:
            access = authorized.access
            shown = authorized.session.shown if token is authorized.session.record else None
        elif (session := _session_of(request, view)) is not None:
            token = session.record
            access = access_of(view, session.record)
            shown = None if token.num_uses else session.shown
        if token is None:
            token = None if authorized is None else authorized.record
        elif operation is _UPDATE and plan.is_authenticated and self._exists(plan, request, view, token) is False:
            operation = Operation.CREATE
        # The arguments follow the fields of `Subject` (`core/audit/records.py`), which explains each of them.
        return Subject(
            request,
            operation,
            location.mount,
            token,
            () if access is None else access.policies,
            plan.is_authenticated,
            location.namespace,
            declared.audited_in_clear,
            plan.version or ("" if location.mount is None else view.version_of(location.mount)),
            ahead_then_ns(view, token.arrived_ns) if view.ahead_ns and token else 0,
            declared.works,
            shown,
            () if access is None else access.rights.policies,
            frozenset() if authorized is None else authorized.permissions.sources,
            authorized is None and is_stranger(request, view),
        )


def is_stranger(request: Request, view: StateView) -> bool:
    """Tell whether a request lacks a valid token that its client may use."""
    with contextlib.suppress(PermissionDenied):
        if (session := _session_of(request, view)) is not None:
            _usable_access(request, view, session.record)
            return False
    return True


def _session_of(request: Request, view: StateView) -> Session | None:
    if not request.token:
        return None
    if view.namespace.id:
        return find_session(view, request.token)
    session = session_in(view, request.token)
    # A token of a lower namespace may be sent to the root namespace. Its policies will deny the request, but it is still
    # looked up, so that the audit log names it.
    if session is None and namespace_id_in(request.token):
        return find_session(view, request.token)
    return session


def _usable_access(request: Request, view: StateView, record: TokenRecord) -> TokenAccess:
    """Return the access of a valid token; raises like `check_token_use`."""
    access = access_of(view, record)
    if record.bound_cidrs or not access.rights.is_good:
        check_token_use(record, request.remote_address, access.rights)
    return access


def _fills_cubbyhole(plan: Plan) -> bool:
    return plan.writes and plan.location.mount is not None and plan.location.mount.path == CUBBYHOLE_PATH
