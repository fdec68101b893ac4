"""Planning: from the path of a request to its namespace, mount and declared operation.

The result is a `Plan`; `core/context/plans.py` explains its fields. `Planner.route` is the entry: it finds the namespace, and
calls `Planner.plan`, which tries three ways, the cheapest first:

1. The cached plan of the same path.
2. The cached plan of another path with the same first segment, if the handler is the same: that of `secret/data/a` also
   serves `secret/data/b` (`_plan_like_another`).
3. A lookup of the mount and of its engine's route (`_plan`).

A request that cannot be served gets a plan, too, with a `rejection` instead of a handler. The rejection waits until the token
is checked, so that a client without a valid token learns nothing, not even whether a path exists. In the calls below,
`Plan(None, None, {}, …)` means: no engine, no declaration, and no values of placeholders.

The path is normalised as its route declares. All later steps see only that spelling.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec import structs

from conclave.caching import BUDGET
from conclave.core.context.caches import Caches
from conclave.core.context.plans import Plan
from conclave.core.context.targets import match_of, normal_of, router_at
from conclave.core.request import namespace_routing
from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import SYSTEM_PATH
from conclave.core.routing.places import Places, places_of
from conclave.core.routing.router import no_handler
from conclave.core.standing import STOPPED
from conclave.core.state.role import DEMOTED, PATH_DISABLED
from conclave.core.state.view import StateView
from conclave.core.tokens.operation_tokens import FOR_REPAIRS
from conclave.sdk.engine import Declaration, Engine, Match, MountInfo, Operation, Request, Works
from conclave.sdk.errors import (
    InvalidRequest,
    RequestError,
    Sealed,
    Unavailable,
    UnsupportedOperation,
    unsupported_path,
)
from conclave.sdk.registry import NotLoaded
from conclave.storage.errors import StorageError
from conclave.telemetry.metrics import Metrics

STILL_LOADING: Final = "this node is still loading the engine of this mount; try again"
_PREFLIGHT_PATH: Final = SYSTEM_PATH + "internal/ui/mounts/"
AMBIGUOUS_NAME: Final = "in its normal spelling, this name is the path of another operation; choose another name"


class Planner:
    """Plans the requests of one process.

    Attributes:
        places: the `Works` flags of the routes of `sys/`, such as whether one works in a namespace or on a secondary.
        open_paths: the node's configuration serves these without a token.
        unaudited_paths: these have no audit records.
        is_secondary: whether the cluster is a secondary. Its workers plan nothing.
        is_stopped: whether the cluster lacks writes that its archive has, and so serves only routes for repairs
            (`core/standing.py`). Its workers then plan nothing either.
        plan_for_snapshot: adds the handler to the plan of a request about a loaded snapshot. Workers have none.
    """

    def __init__(self, caches: Caches, metrics: Metrics) -> None:
        self.places = places_of(Engine)
        self.open_paths: frozenset[str] = frozenset()
        self.unaudited_paths: frozenset[str] = frozenset()
        self.is_secondary = self.is_stopped = False
        self.plan_for_snapshot: Callable[[Plan, Request], Plan] = lambda plan, _: plan
        self._opened = Works.IN_ROOT  # the last argument of `open`, which `add_system` applies again
        self._caches = caches
        self._metrics = metrics
        # The paths at which some operation works on a sealed node. Each has all its operations, also those that need keys,
        # so that `plan_sealed` can tell these from unsupported ones.
        self._while_sealed: dict[str, dict[Operation, Declaration]] = {}
        self._before_init: dict[tuple[str, Operation], Declaration] = {}

    def open(self, works: Works) -> None:
        """Set `open_paths` to the routes of `sys/` that have any of these flags, so that they need no token."""
        self.open_paths = self.places.paths(works)
        self._opened = works

    def route(self, request: Request, root: StateView) -> tuple[Plan, Request, StateView]:
        """Return the plan of a request, the request with its path within its namespace, and that namespace's records."""
        if self.is_secondary or self.is_stopped:
            if self.is_secondary:
                disabled = _disabled_on_secondary(request, self.places)
            else:
                disabled = _disabled_by_stop(request, self.places)
            if disabled:
                return disabled, request, root
            is_open = request.path in self.places.paths(Works.OPEN_ON_SECONDARY)
            if is_open and not (request.needs_token or request.namespace):
                return structs.replace(self.plan(request, root), is_authenticated=False), request, root
        if not request.namespace:
            # Most requests belong to the root namespace, so it is tried first. `may_leave` marks the two kinds of request
            # that can belong to another namespace even without a header:
            #
            #   the path matches no mount                      it may start with a namespace's name, so `locate` decides
            #   a token or lease decides, as for lookup-self   the plan is right unless `target_id` finds a namespace's id
            plan = self.plan(request, root)
            if not plan.may_leave or (plan.location.mount and not namespace_routing.target_id(request, request.path)):
                return plan, _as_planned(request, plan), root
        view = root
        try:
            request, view = namespace_routing.locate(request, root, self.places)
            namespace_routing.check_serves(view, request, self.places)
        except RequestError as error:
            location = Location(request.path, namespace=view.namespace)
            rejection = partial(type(error), *error.messages)
            is_for_leader = isinstance(error, Sealed)  # The leader may have a key that this node still lacks.
            plan = Plan(None, None, {}, location, rejection=rejection, writes=is_for_leader, is_authenticated=False)
            return plan, request, view
        plan = self.plan(request, view)
        return plan, _as_planned(request, plan), view

    def plan(self, request: Request, view: StateView) -> Plan:
        """Return the plan of a request. Impossible ones are planned as rejections, because the token is checked first."""
        key = (view.namespace.id, request.operation, request.path, False)  # False: the key has the whole path
        plan = self._caches.plan_at(key, view)
        if plan is None:
            plan = self._plan_like_another(request, view)
            if BUDGET.admits():  # When the caches are full, only a random share of the plans is kept.
                self._caches.keep_plan(key, view, plan)
        # A plan without a declaration is normalised, too, if its path has a route for another operation.
        if plan.declaration is None or plan.declaration.spellings:
            plan = _normalized(plan, request, view)
        # `needs_token` comes from a listener that requires a token even for the open paths.
        if request.path in self.open_paths and not (request.needs_token or view.namespace.id):
            plan = structs.replace(plan, is_authenticated=False)
        if request.wrap_ttl_seconds or request.is_for_leader:
            return self._for_leader(plan, request)
        return plan

    def _for_leader(self, plan: Plan, request: Request) -> Plan:
        """Adapt the plan of a request that wraps its response, asks for the leader, or is about a loaded snapshot.

        `writes=True` sends a request to the leader, whether its handler writes or not.
        """
        if request.snapshot is None:
            return plan if plan.is_local else structs.replace(plan, writes=True, only_creates=False)
        # Nothing of the live handler remains, so no process can serve the request from the live state.
        bare = Plan(
            None, None, {}, plan.location, plan.info, rejection=unsupported_path, writes=True, may_leave=plan.may_leave
        )
        return self.plan_for_snapshot(structs.replace(bare, target=plan.target), request)

    def _plan_like_another(self, request: Request, view: StateView) -> Plan:
        """Plan a new path. Most have the mount and the handler of the last one with the same first segment."""
        first_segment = request.path.partition("/")[0]
        key = (view.namespace.id, request.operation, first_segment, True)  # True: the key has only the first segment
        other = self._caches.plan_at(key, view)
        plan = None if other is None else _for_path(other, request)
        if plan is None:
            plan = self._plan(request, view)
            if plan.declaration is not None:
                self._caches.keep_plan(key, view, plan)
        return plan

    def _plan(self, request: Request, view: StateView) -> Plan:
        router = router_at(view, request.path)
        location = router.locate(request.path, view.namespace)
        if _is_trimmed(request, location):
            location = router.locate(request.path.rstrip("/"), view.namespace)
        mount = location.mount
        relative_path = location.relative_path
        if mount is None:
            return Plan(None, None, {}, location, rejection=partial(no_handler, location.path), may_leave=True)
        info = router.info(mount, view.limits.default_lease_ttl_seconds, view.limits.max_lease_ttl_seconds)
        declared_path = relative_path.rstrip("/") if request.operation.is_listing else relative_path
        if view.is_loading(mount):
            return _without_engine(location, info, NotLoaded(STILL_LOADING), is_loading=True)
        try:
            engine = view.engines_of(mount).require(mount.engine_key)
        except NotLoaded as error:
            return _without_engine(location, info, error, is_missing=mount.engine_key not in view.engines_of(mount))
        try:
            match = engine.match(declared_path, request.operation)
        except UnsupportedOperation as error:
            unsupported = partial(UnsupportedOperation, *error.messages)
            return Plan(engine, None, {}, location, info, rejection=unsupported)
        if match is None:
            return Plan(engine, None, {}, location, info, rejection=unsupported_path)
        declaration = match.declaration
        writes = declaration.writes and not declaration.is_local
        # With `only_creates`, it writes only if its record is missing. That is checked later, so the plan is no write.
        only_creates = writes and declaration.only_creates
        return Plan(
            engine,
            declaration,
            match.arguments,
            location,
            info,
            writes=writes and not only_creates,
            only_creates=only_creates,
            times=self._metrics.routes.to(
                request.operation, mount.path, is_login=mount.is_auth and not declaration.authenticated
            ),
            is_local=declaration.is_local,
            is_authenticated=declaration.authenticated,
            is_costly=declaration.handler_name in engine.costly,
            is_preparable=declaration.handler_name in engine.preparable,
            may_leave=namespace_routing.may_move(request.path),
            version=view.version_of(mount),
            may_have_effects=engine.calls_outside or declaration.calls_outside or is_about_system(location.path),
        )

    def replan(self, before: Plan, request: Request, root: StateView) -> tuple[Plan, StateView]:
        """Plan a coroutine's request again, with the current mounts.

        Raises:
            RequestError: its mount no longer exists, or its namespace or cluster no longer serves requests.
        """
        plan, _, view = self.route(request, root)
        # A rejection without a mount comes from the cluster or the namespace, or means that nothing is mounted there now.
        if plan.rejection is not None and plan.location.mount is None:
            raise Unavailable(DEMOTED) if self.is_secondary else plan.rejection()
        mount = before.location.mount
        # Another mount may have taken the path meanwhile.
        if mount is not None and (plan.location.mount is None or plan.location.mount.uuid != mount.uuid):
            raise no_handler(request.path)
        return plan, view

    def place_of(self, request: Request, view: StateView | None) -> tuple[str, str, str]:
        """Describe a request for logs, without any data of the client: mount, pattern and operation.

        Args:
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

    # -- the operations of `sys/` --

    def add_system(self, system: Engine) -> None:
        """Learn where the operations of `sys/` work, and which of them need no keys."""
        self.places = places_of(type(system))  # type: ignore[arg-type]  # mypy takes the class for unhashable
        self.unaudited_paths = self.places.paths(Works.WITHOUT_AUDIT)
        self.open(self._opened)
        declarations = list(system.declarations())
        patterns = {declared.pattern for declared in declarations if declared.while_sealed}
        assert not any("{" in pattern for pattern in patterns), "operations of sealed nodes have no placeholders"
        for declared in declarations:
            if declared.pattern in patterns:
                self._while_sealed.setdefault(SYSTEM_PATH + declared.pattern, {})[declared.operation] = declared
            if declared.before_init:
                instead = structs.replace(declared, handler_name=declared.before_init)
                self._before_init[SYSTEM_PATH + declared.pattern, declared.operation] = instead

    def plan_before_init(self, request: Request) -> Match | None:
        """Return the operation if a node without any state serves it; otherwise None."""
        declared = self._before_init.get((request.path, request.operation))
        return None if declared is None or request.namespace else Match(declared, {})

    def plan_sealed(self, request: Request) -> Match | None:
        """Return the operation if it works in any state of the node; otherwise None.

        Raises:
            UnsupportedOperation: the path works in any state, but does not support this operation.
        """
        by_operation = self._while_sealed.get(request.path)
        if by_operation is None or request.namespace or request.snapshot:
            return None
        declared = by_operation.get(request.operation)
        if declared is None:
            raise UnsupportedOperation
        return Match(declared, {}) if declared.while_sealed else None


def is_about_system(path: str) -> bool:
    """Tell whether a path is in `sys/`. The lookup of a mount does not count: clients send it before an ordinary read."""
    return path.startswith(SYSTEM_PATH) and not path.startswith(_PREFLIGHT_PATH)


def _disabled_on_secondary(request: Request, places: Places) -> Plan | None:
    """Return a secondary's rejection of a request; None if it serves the request.

    The rejection checks no token. A valid token may not be replicated yet, and a denial would make its client discard it.
    """
    is_served = Works.ON_SECONDARY in places.of(request.path, request.operation) and request.snapshot is None
    if is_served and not request.wrap_ttl_seconds:
        return None
    rejection = partial(InvalidRequest, "a DR secondary cannot wrap responses" if is_served else PATH_DISABLED)
    return Plan(None, None, {}, Location(request.path), rejection=rejection, is_authenticated=False)


def _disabled_by_stop(request: Request, places: Places) -> Plan | None:
    """Return the rejection of a cluster that is behind its archive. Like a secondary's, it checks no token."""
    if places.of(request.path, request.operation) & FOR_REPAIRS and not (request.snapshot or request.wrap_ttl_seconds):
        return None
    return Plan(None, None, {}, Location(request.path), rejection=partial(Unavailable, STOPPED), is_authenticated=False)


def _for_path(plan: Plan, request: Request) -> Plan | None:
    """Adapt the plan of another path to a request; None unless the request has the same mount and handler.

    Mounts are not nested, so a path that starts with the mount's path belongs to that mount.
    """
    mount = plan.location.mount
    path = request.path
    if mount is None or plan.engine is None or not path.startswith(mount.path) or path.endswith("/"):
        return None
    relative_path = path[len(mount.path) :]
    try:
        match = plan.engine.match(relative_path, request.operation)
    except UnsupportedOperation:
        return None
    if match is None or match.declaration is not plan.declaration:
        return None
    location = Location(path, mount, relative_path, plan.location.namespace)
    return structs.replace(
        plan, arguments=match.arguments, location=location, may_leave=namespace_routing.may_move(path)
    )


def _normalized(plan: Plan, request: Request, view: StateView) -> Plan:
    """Return a plan with the normal spelling of its path. That can depend on the mount's settings, so it is not cached."""
    engine = plan.engine
    location = plan.location
    if plan.declaration is None:
        match = None if engine is None else match_of(engine, location.relative_path, request.operation)
    else:
        match = Match(plan.declaration, dict(plan.arguments))
    if engine is None or match is None or not match.declaration.spellings:
        return plan
    normal = normal_of(view, location, match, request.typed_path)
    # `normal_of` returns the same `location` object if the path was already normal.
    if normal.location is not location:
        again = match_of(engine, normal.location.relative_path, request.operation)
        # Policies judge the normal path. If that path belongs to another route, the rules for that route would permit
        # this handler.
        if again is None or again.declaration is not match.declaration:
            return Plan(engine, None, {}, location, plan.info, rejection=partial(InvalidRequest, AMBIGUOUS_NAME))
    return structs.replace(plan, location=normal.location, arguments=normal.arguments, target=normal.target)


def _without_engine(
    location: Location, info: MountInfo, error: NotLoaded, *, is_loading: bool = False, is_missing: bool = False
) -> Plan:
    """Return the plan for a mount whose engine this node cannot use now.

    Without its declarations, any request to an auth method may be a login. So it needs no token, and gets no details.
    """
    mount = location.mount
    messages = tuple(error.messages)
    assert mount is not None, "only mounts have engines"
    if mount.is_auth and is_missing:
        messages = (f'this node does not have the plugin "{mount.type}" of this auth method',)
    elif mount.is_auth:
        messages = (f'this node cannot load the plugin "{mount.type}" of this auth method; its log has the reason',)
    return Plan(
        None,
        None,
        {},
        location,
        info,
        rejection=partial(NotLoaded, *messages),
        is_authenticated=not mount.is_auth,
        lacks_engine=True,
        is_loading=is_loading,
    )


def _is_trimmed(request: Request, location: Location) -> bool:
    """Whether the mount takes a request's path without its trailing slash."""
    if location.mount is None or not location.mount.trim_request_trailing_slashes:
        return False
    return request.operation in (Operation.UPDATE, Operation.PATCH) and location.relative_path.endswith("/")


def _as_planned(request: Request, plan: Plan) -> Request:
    """Return a request with the path that serves it, so that policies, quotas and the audit log see the same one."""
    if request.path == plan.location.path and plan.target is None:
        return request
    return structs.replace(request, path=plan.location.path, typed_path=request.typed_path or request.path)
