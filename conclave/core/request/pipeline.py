"""The steps of a request, as small functions: route, token, policy, fields, engine, answer.

    route       the namespace                              namespace_routing
    plan        the mount and the declared operation        Router, Engine.match
    admit       the token, and whether its policies        Admission
                permit the request
    perform     the engine's handler, with its fields        Engine
    complete    a login's token, a wrapped response            second_factors, logins, wrapping

The steps run within one transaction and without waiting, so they see a single state. They do not know where the transaction's
effects go (`core/node/vault.py`), and nothing of HTTP. `core/context/caches.py` holds data between requests.

Rejections have the same order as Vault's: a client without a valid token learns nothing, not even whether a path exists.
Messages and order recorded from a real server.
"""

import asyncio
import os
import time
from collections.abc import Coroutine, Mapping
from functools import partial
from http import HTTPStatus
from typing import Any, Final

from msgspec import structs

from conclave.core.context.attempts import Attempt
from conclave.core.context.caches import Caches
from conclave.core.context.node_context import NodeContext
from conclave.core.context.plans import Plan
from conclave.core.context.request_context import RequestContext, Runtime
from conclave.core.login import issue
from conclave.core.login.lockout import DEFAULTS, NAME_UNKNOWN, Lockouts
from conclave.core.login.mfa import SecondFactors, is_enforced
from conclave.core.policy.acl import CACHED_PATH_CHARACTERS_MAX
from conclave.core.request import activity, namespace_routing, wrapping
from conclave.core.request.authorization import Authorizer, NeedsLeader
from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import IDENTITY_PATH, SYSTEM_PATH, TOKEN_PATH, LockoutSettings, Mount, MountTable
from conclave.core.routing.router import no_handler
from conclave.core.state.router_cache import router_for
from conclave.core.state.view import AREA_MOUNTS, Limits, StateView
from conclave.core.tokens.store import TokenRecord
from conclave.sdk.engine import (
    CALL_SECONDS_MAX,
    Auth,
    Declaration,
    Engine,
    Feature,
    Later,
    Login,
    Match,
    MountInfo,
    Operation,
    Request,
    Response,
    Step,
)
from conclave.sdk.errors import (
    InternalError,
    InvalidCredentials,
    PermissionDenied,
    RequestError,
    Sealed,
    TooLarge,
    Unavailable,
    UnsupportedOperation,
    unsupported_path,
)
from conclave.sdk.fields.bodies import bounded, decode_fields, reject_long
from conclave.sdk.fields.marks import check_marks
from conclave.sdk.names import ROOT_NAME
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.errors import LimitExceeded, StorageError
from conclave.storage.state.transaction import Transaction
from conclave.telemetry.metrics import Metrics, Times, ttl_label

SYSTEM_ENGINE: Final = "system"
DEFAULT_LEASE_TTL_SECONDS: Final = 2_764_800
"""32 days: Vault's default for both lifetimes."""
NO_RESPONSE: Final = f"the external system did not answer within {CALL_SECONDS_MAX} seconds"


class Pipeline:
    """The engines of a node, and the steps of a request.

    Args:
        engines: secrets engines by `Mount.engine_key`.
        methods: auth methods by type.
        runtime: runs the steps of coroutines.
        limits: the system's lifetimes.
    """

    def __init__(
        self,
        engines: Mapping[str, Engine],
        methods: Mapping[str, Engine],
        runtime: Runtime,
        limits: Limits | None = None,
    ) -> None:
        self.engines: dict[str, Engine] = dict(engines)
        self.methods: dict[str, Engine] = dict(methods)
        self.limits = limits or Limits(DEFAULT_LEASE_TTL_SECONDS, DEFAULT_LEASE_TTL_SECONDS)
        self.runtime = runtime
        self.caches = Caches()
        self.namespace_keys: dict[str, bytes] = {}  # filled by `NamespaceKeys`
        self.lockouts = Lockouts()
        self.second_factors = SecondFactors()
        self.metrics = Metrics()
        self.open_paths: frozenset[str] = frozenset()  # the node's configuration serves these without a token
        self._while_sealed: dict[str, dict[Operation, Declaration]] = {}
        self.authorizer = Authorizer(self.caches, runtime)

    def install_system(self, system: Engine) -> None:
        """Add the engine of `sys/`, which needs the vault and this pipeline."""
        self.engines[SYSTEM_ENGINE] = system
        declarations = list(system.declarations())
        patterns = {declared.pattern for declared in declarations if declared.while_sealed}
        assert not any("{" in pattern for pattern in patterns), "operations of sealed nodes have no placeholders"
        for declared in declarations:
            if declared.pattern in patterns:
                self._while_sealed.setdefault(SYSTEM_PATH + declared.pattern, {})[declared.operation] = declared

    def view(self, transaction: Transaction, barrier: Barrier, now_ns: int) -> StateView:
        """Return the vault's records within a transaction."""
        return StateView(
            transaction,
            barrier,
            now_ns=now_ns,
            random=os.urandom,
            limits=self.limits,
            engines=self.engines,
            methods=self.methods,
            router_of=self.caches.router,
            namespace_keys=self.namespace_keys,
        )

    # -- operations that sealed nodes support, too --

    def plan_sealed(self, request: Request) -> Match | None:
        """Return the operation if it works in any state of the node; otherwise None.

        Raises:
            UnsupportedOperation: the path works in any state, but does not support this operation.
        """
        by_operation = self._while_sealed.get(request.path)
        if by_operation is None or request.namespace:
            return None
        declared = by_operation.get(request.operation)
        if declared is None:
            raise UnsupportedOperation
        return Match(declared, {}) if declared.while_sealed else None

    def perform_sealed(self, match: Match, request: Request, now_ns: int) -> Response | Later:
        """Run such an operation."""
        context = NodeContext(request, now_ns, self.runtime)
        result = _call(self.engines[SYSTEM_ENGINE], match.declaration, match.arguments, request, context)
        return (
            _warned(result, context.warnings)
            if isinstance(result, Response)
            else _response_of(result, context.warnings)
        )

    # -- plan --

    def route(self, request: Request, root: StateView) -> tuple[Plan, Request, StateView]:
        """Return the plan of a request, the request with its path within its namespace, and that namespace's records."""
        if not request.namespace:
            plan = self.plan(request, root)
            if not plan.may_leave or (plan.location.mount and not namespace_routing.target_id(request, request.path)):
                return plan, _as_planned(request, plan), root
        view = root
        try:
            request, view = namespace_routing.locate(request, root)
            namespace_routing.check_open(view, request.path)
        except RequestError as error:
            location, rejection = (
                Location(request.path, namespace=view.namespace),
                partial(type(error), *error.messages),
            )
            is_for_leader = isinstance(error, Sealed)  # it may have a key that this node still lacks
            plan = Plan(None, None, {}, location, rejection=rejection, writes=is_for_leader, is_authenticated=False)
            return plan, request, view
        plan = self.plan(request, view)
        return plan, _as_planned(request, plan), view

    def plan(self, request: Request, view: StateView) -> Plan:
        """Return the plan of a request. Impossible ones are planned as rejections, because the token is checked first."""
        key = (request.operation, request.path)
        usable = self.caches.usable(view, AREA_MOUNTS)
        plan = self.caches.plans.get(key) if usable else None
        if plan is None:
            plan = self._plan(request, view)
            if usable and len(request.path) <= CACHED_PATH_CHARACTERS_MAX:
                self.caches.plans.offer(key, plan)
        assert isinstance(plan, Plan), "the cache contains only plans"
        if request.path in self.open_paths and not (request.needs_token or view.namespace.id):
            plan = structs.replace(plan, is_authenticated=False)
        if (request.wrap_ttl_seconds or request.is_for_leader) and not plan.is_local:
            return structs.replace(plan, writes=True, only_creates=False)
        return plan

    def _plan(self, request: Request, view: StateView) -> Plan:
        router = router_for(view, request.path) if view.namespace.id else view.router
        location = router.locate(request.path, view.namespace)
        if _is_trimmed(request, location):
            location = router.locate(request.path.rstrip("/"), view.namespace)
        mount, relative_path = location.mount, location.relative_path
        if mount is None:
            return Plan(None, None, {}, location, rejection=partial(no_handler, location.path), may_leave=True)
        engine = self.engine_of(mount)
        info = router.info(mount, self.limits.default_lease_ttl_seconds, self.limits.max_lease_ttl_seconds)
        if engine is None:
            unknown = partial(InternalError, f"no engine of type {mount.type!r}")
            return Plan(None, None, {}, location, info, unknown)
        is_listing = request.operation.is_listing
        try:
            match = engine.match(relative_path.rstrip("/") if is_listing else relative_path, request.operation)
        except UnsupportedOperation as error:
            unsupported = partial(UnsupportedOperation, *error.messages)
            return Plan(engine, None, {}, location, info, unsupported)
        if match is None:
            return Plan(engine, None, {}, location, info, unsupported_path)
        declaration = match.declaration
        writes = declaration.writes and not declaration.is_local
        only_creates = writes and declaration.only_creates
        return Plan(
            engine,
            declaration,
            match.arguments,
            location,
            info,
            writes=writes and not only_creates,
            only_creates=only_creates,
            times=self.metrics.routes.to(
                request.operation, mount.path, is_login=mount.is_auth and not declaration.authenticated
            ),
            is_local=declaration.is_local,
            is_authenticated=declaration.authenticated,
            is_costly=declaration.handler_name in engine.costly,
            is_preparable=declaration.handler_name in engine.preparable,
            may_leave=namespace_routing.may_move(request.path),
        )

    def place_of(self, request: Request, view: StateView | None) -> tuple[str, str, str]:
        """Describe a request for logs, without any data of the client: mount, pattern and operation.

        Args:
            request: the request.
            view: None on a sealed node.
        """
        operation = request.operation.value
        by_operation = self._while_sealed.get(request.path)
        if by_operation is not None:
            return SYSTEM_PATH, by_operation[next(iter(by_operation))].pattern, operation
        try:
            plan = self.route(request, view)[0] if view is not None else None
        except StorageError:  # the request itself has reported the corruption
            plan = None
        if plan is None or plan.location.mount is None:
            return "", "", operation
        return plan.location.mount.path, plan.declaration.pattern if plan.declaration is not None else "", operation

    def login_role(self, plan: Plan, request: Request, view: StateView) -> str:
        """Return the role that a login asks for; empty for other requests."""
        if plan.is_authenticated or plan.engine is None or not plan.engine.has_roles:
            return ""
        context = RequestContext(plan, request, view, None, self.caches, self.runtime)
        try:
            return plan.engine.login_role(context, plan.location.relative_path)
        except RequestError:  # the handler rejects it for the same reason, with an audit record
            return ""

    def engine_of(self, mount: Mount) -> Engine | None:
        """Return the engine of a mount; None if this node does not have it."""
        registry = self.methods if mount.is_auth else self.engines
        return registry.get(mount.engine_key)

    def reject_long(self, request: Request, view: StateView) -> None:
        """Reject a long body that the leader would reject, instead of forwarding it.

        Clients without a valid token learn nothing from this.

        Raises:
            TooLarge: the operation does not accept such a body.
        """
        plan, request, view = self.route(request, view)
        declared = plan.declaration
        if declared is None or self.authorizer.known_token(plan, request, view) is None:
            return
        _check_size(declared, request.body)
        if declared.fields is not None:
            reject_long(request.body, declared.fields)

    # -- perform --

    def perform(
        self,
        plan: Plan,
        request: Request,
        view: StateView,
        token: TokenRecord | None,
        attempt: Attempt | None = None,
    ) -> Response | Later:
        """Run the handler of a permitted request.

        Args:
            plan: the request's handler and mount.
            request: the request.
            view: the vault's records within its transaction.
            token: the result of `admit`.
            attempt: the attempt of a coroutine's steps; None if nothing may be changed.

        Returns:
            the complete answer, or a coroutine that returns it.

        Raises:
            RequestError: the request was rejected.
        """
        if plan.rejection is not None:
            raise plan.rejection()
        assert plan.engine is not None, "a plan without an engine has a rejection"
        assert plan.declaration is not None, "a plan without a handler has a rejection"
        context = RequestContext(plan, request, view, token, self.caches, self.runtime, attempt)
        claimed = "" if plan.is_authenticated or self.lockouts.is_empty else self._claimed_name(plan, context)
        if claimed:
            self._reject_locked(claimed, context)
        times, began_seconds = plan.times, time.perf_counter()
        try:
            result = _call(plan.engine, plan.declaration, plan.arguments, request, context)
            if not isinstance(result, Response):
                times = None  # the coroutine measures the time
                later = self._perform_later(result, context, self._claimed_name(plan, context))
                return _timed(later, plan.times, began_seconds)
            response = self.complete(_warned(result, context.warnings), plan, request, view)
        except InvalidCredentials:
            self._count_login(self._claimed_name(plan, context), context, has_failed=True)
            raise
        except LimitExceeded as error:
            raise TooLarge(str(error)) from error
        finally:
            if times is not None:
                times.observe((time.perf_counter() - began_seconds) * 1e3)
        if claimed:
            self._count_login(claimed, context, has_failed=False)
        return response

    def prepare(
        self, plan: Plan, request: Request, view: StateView, token: TokenRecord | None
    ) -> tuple[Response, tuple[str, str] | None]:
        """Do the same as `perform` for a preparable write, without using this process's memory of other requests.

        Returns:
            the response; and for a login that can be locked, the mount's accessor and the user's name.

        Raises:
            NeedsLeader: the handler has to wait, or the login may need a second factor.
            RequestError: the request was rejected.
        """
        assert plan.engine is not None, "a preparable plan has an engine"
        assert plan.declaration is not None, "and a handler"
        context = RequestContext(plan, request, view, token, self.caches, self.runtime)
        result = _call(plan.engine, plan.declaration, plan.arguments, request, context)
        if not isinstance(result, Response):
            result.close()
            raise NeedsLeader
        if result.login is not None and is_enforced(view):
            raise NeedsLeader
        claimed = self._claimed_name(plan, context)
        response = self.complete(_warned(result, context.warnings), plan, request, view)
        return response, (context.mount.accessor, claimed) if claimed else None

    async def _perform_later(
        self, work: Coroutine[Any, Any, Response | Step], context: RequestContext, claimed: str
    ) -> Response:
        """Run a coroutine and its last step, whose response is recorded in the same entry, and wrapped on request."""
        try:
            async with asyncio.timeout(_seconds_for(context)):
                response = await work
        except TimeoutError:
            raise Unavailable(NO_RESPONSE) from None
        except OSError as error:
            if context.plan.engine is None or not context.plan.engine.calls_outside:
                raise
            raise Unavailable(f"the external system cannot be reached: {error}") from None
        except InvalidCredentials:
            self._reject_locked(claimed, context)
            self._count_login(claimed, context, has_failed=True)
            raise
        # Many guesses may have started before the first one failed: a result does not count if the name is locked by then.
        self._reject_locked(claimed, context)
        self._count_login(claimed, context, has_failed=False)
        if not isinstance(response, Response):
            return await self.runtime.atomically(context, response, is_last=True)
        if context.attempt is not None and context.attempt.is_concluded:
            return response
        if context.attempt is None or not _tells_something(response):
            return _typed(_warned(response, context.warnings), context.plan)
        # The response may depend on uncommitted changes. A step waits for these, and completes the response.
        return await self.runtime.atomically(context, lambda _: response, is_last=True)

    @staticmethod
    def _claimed_name(plan: Plan, context: RequestContext) -> str:
        """Return the user name in a login for which failures are counted; else ""."""
        if plan.is_authenticated or plan.engine is None or not plan.engine.has_lockout:
            return ""
        return plan.engine.login_alias(context, plan.location.relative_path)

    def _reject_locked(self, claimed: str, context: RequestContext) -> None:
        accessor = context.mount.accessor
        for name in (claimed, claimed + NAME_UNKNOWN) if claimed else ():
            if not self.lockouts.has_failures(accessor, name):
                continue
            rules = self._lockout_rules(context.plan.location.mount)
            is_locked = self.lockouts.is_locked(accessor, name, context.now_ns, rules)
            if is_locked and (name == claimed or not _is_known(claimed, context)):
                raise PermissionDenied("permission denied")

    def _count_login(self, claimed: str, context: RequestContext, *, has_failed: bool) -> None:
        if not claimed:
            return
        if has_failed:
            name = claimed if _is_known(claimed, context) else claimed + NAME_UNKNOWN
            rules = self._lockout_rules(context.plan.location.mount)
            self.lockouts.failed(context.mount.accessor, name, context.now_ns, rules)
        else:
            self.lockouts.succeeded(context.mount.accessor, claimed)

    def _lockout_rules(self, mount: Mount | None) -> LockoutSettings:
        return DEFAULTS if mount is None else self.lockouts.rules(mount.type, mount.lockout)

    def locked_names(self, view: StateView) -> dict[str, list[str]]:
        """Return the locked names of a namespace by their mount's accessor, sorted."""
        mounts = {mount.accessor: mount for mount in MountTable(view.area(AREA_MOUNTS)).all()}
        locked = self.lockouts.locked(view.now_ns, lambda accessor: self._lockout_rules(mounts.get(accessor)))
        return {accessor: names for accessor, names in locked.items() if accessor in mounts}

    def perform_step(self, step: Step, context: RequestContext, view: StateView, *, is_last: bool) -> Response:
        """Run one atomic step of a coroutine in a transaction of its own.

        Args:
            step: called with a context of that transaction.
            context: of the coroutine.
            view: in that transaction.
            is_last: whether its response is the request's, and must be completed.

        Raises:
            RequestError: its token or mount has ended in the meantime, or the step rejected.
        """
        request = context.request
        plan, view = self._replan(context, view)
        record = self.authorizer.readmit(plan, request, view, context.token_record)
        inner = RequestContext(plan, request, view, record, self.caches, self.runtime, context.attempt)
        inner.warnings = context.warnings  # of the whole request
        try:
            response = step(inner)
            return self.complete(_warned(response, inner.warnings), plan, request, view) if is_last else response
        except LimitExceeded as error:
            raise TooLarge(str(error)) from error

    def _replan(self, context: RequestContext, root: StateView) -> tuple[Plan, StateView]:
        """Plan a coroutine's request again, with the present mounts.

        Raises:
            RequestError: its mount no longer exists, or its namespace no longer serves requests.
        """
        plan, _, view = self.route(context.request, root)
        if plan.rejection is not None and plan.location.mount is None:
            raise plan.rejection()
        before = context.plan.location.mount
        if before is not None and (plan.location.mount is None or plan.location.mount.uuid != before.uuid):
            raise no_handler(context.request.path)
        return plan, view

    # -- complete --

    def _count_token(self, auth: Auth, mount: Mount, view: StateView) -> None:
        lifetime = ttl_label(auth.lease_duration)
        namespace = view.namespace.path.rstrip("/") or ROOT_NAME
        self.metrics.token_creation.add(mount.type, lifetime, mount.path, namespace, auth.token_type)

    def complete(self, response: Response, plan: Plan, request: Request, view: StateView) -> Response:
        """Complete a response: create the token of a login, and wrap the response on request."""
        mount = plan.location.mount
        if response.headers and plan.info is not None and plan.info.path != IDENTITY_PATH:  # OAuth prescribes some
            allowed = plan.info.response_headers
            if response.status == HTTPStatus.TOO_MANY_REQUESTS:
                allowed |= {"retry-after"}
            response.headers = {name: text for name, text in response.headers.items() if name.lower() in allowed}
        if response.login is not None:
            self._complete_login(response, response.login, plan, request, view)
        elif response.auth is not None and mount is not None and mount.path == TOKEN_PATH:
            activity.note_client(view, mount, response.auth)
            if plan.location.relative_path.startswith("create"):
                self._count_token(response.auth, mount, view)
        _typed(response, plan)
        if plan.is_local or not request.wrap_ttl_seconds or not wrapping.is_wrappable(response):
            return response  # the leader wraps another node's response about itself later
        return Response(wrap_info=wrapping.wrap(view, response, request))

    def _complete_login(self, response: Response, login: Login, plan: Plan, request: Request, view: StateView) -> None:
        """Replace the login in a response by its token, or by the demand for a second factor."""
        mount, demand = plan.location.mount, None
        assert plan.info is not None, "a login comes from an auth method's mount"
        assert mount is not None, "as above"
        if is_enforced(view):
            demand = self.second_factors.challenge(view, mount, login, request)  # this confirms it, too
        elif login.confirm is not None:
            login.confirm(view.mount_storage(mount.uuid))
        response.auth, warnings = demand or self.issue_token(
            view, mount, plan.info, login, plan.location.path, request.remote_address
        )
        response.login = None
        response.warnings = [*response.warnings, *warnings]

    def issue_token(
        self, view: StateView, mount: Mount, info: MountInfo, login: Login, path: str, remote_address: str
    ) -> tuple[Auth, list[str]]:
        """Create the token of a login that has passed all checks; see `logins.complete_login`."""
        rights_of = partial(self.caches.rights, view)
        auth, warnings = issue.complete_login(
            view,
            info,
            mount.token_type,
            login,
            path,
            remote_address,
            rights_of,
            is_direct=self.runtime.cluster_version >= Feature.DIRECT_TOKENS.version,
        )
        self._count_token(auth, mount, view)
        activity.note_client(view, mount, auth)
        return auth, warnings


def _is_trimmed(request: Request, location: Location) -> bool:
    """Whether the mount takes a request's path without its trailing slash."""
    if location.mount is None or not location.mount.trim_request_trailing_slashes:
        return False
    return request.operation in (Operation.UPDATE, Operation.PATCH) and location.relative_path.endswith("/")


def _as_planned(request: Request, plan: Plan) -> Request:
    """Return a request with the path that serves it, so that policies, quotas and the audit log see the same one."""
    return request if request.path == plan.location.path else structs.replace(request, path=plan.location.path)


def _typed(response: Response, plan: Plan) -> Response:
    """Give a response the type of its mount. As in Vault, those without a token or with a status of their own have none."""
    if not plan.is_authenticated or response.status or plan.location.mount is None:
        return response
    is_unwrapped = plan.location.path in namespace_routing.UNWRAPPING_PATHS  # it keeps the type that it had
    if not is_unwrapped and (response.data is not None or response.warnings or _tells_something(response)):
        response.mount_type = plan.location.mount.type
    return response


async def _timed(work: Coroutine[Any, Any, Response], times: Times | None, began_seconds: float) -> Response:
    """Run a coroutine, and record its duration, including its waiting."""
    try:
        return await work
    finally:
        if times is not None:
            times.observe((time.perf_counter() - began_seconds) * 1e3)


def _seconds_for(context: RequestContext) -> float | None:
    """Return the time limit of a handler before its last step; None for one that works within the vault."""
    engine = context.plan.engine
    return CALL_SECONDS_MAX if engine is not None and engine.calls_outside else None


def _is_known(claimed: str, context: RequestContext) -> bool:
    assert context.plan.engine is not None, "a login has an engine"
    return context.plan.engine.knows_login(context, claimed)


def _tells_something(response: Response) -> bool:
    return any(part is not None for part in (response.data, response.auth, response.login, response.lease))


def _check_size(declared: Declaration, body: bytes) -> None:
    if 0 < declared.body_bytes_max < len(body):
        bounded(body)  # Vault's words for a value that is too large
        raise TooLarge(f"a request to this path has at most {declared.body_bytes_max} bytes")


def _call(
    engine: Engine,
    declaration: Declaration,
    arguments: Mapping[str, str],
    request: Request,
    context: RequestContext | NodeContext,
) -> Response | Coroutine[Any, Any, Response | Step]:
    """Call a handler with the path's placeholders and its declared fields; warn of unknown fields."""
    _check_size(declaration, request.body)
    handler = getattr(engine, declaration.handler_name)
    if declaration.fields is None:
        return handler(context, **arguments)  # type: ignore[no-any-return]  # checked by whoever declares an operation
    body, unknown = decode_fields(declaration.fields, request)
    unknown = [name for name in unknown if name not in arguments]  # some clients repeat the path's fields in the body
    if unknown:
        context.warn(f"Endpoint ignored these unrecognized parameters: [{' '.join(unknown)}]")
    check_marks(context, body)
    return handler(context, **arguments, body=body)  # type: ignore[no-any-return]  # as above


async def _response_of(work: Coroutine[Any, Any, Response | Step], warnings: list[str]) -> Response:
    response = await work
    assert isinstance(response, Response), "operations of sealed nodes have no steps"
    return _warned(response, warnings)


def _warned(response: Response, warnings: list[str]) -> Response:
    if warnings:
        response.warnings = [*response.warnings, *warnings]
    return response
