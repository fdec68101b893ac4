"""The caches that derive from the mounts: routers, and the plans of requests.

Decoded records are cached by the barrier (`Records.recall`), and permissions by `core/state/derived.py`.
"""

from collections.abc import Callable
from typing import Final, TypeAlias, TypeVar

from conclave.caching import Cache
from conclave.core.context.plans import Plan
from conclave.core.routing.router import Router
from conclave.core.state.doorkeeper import Doorkeeper
from conclave.core.state.router_cache import NamespaceRouterCache, RouterCache, new_router
from conclave.core.state.view import AREA_MOUNTS, StateView, area_id
from conclave.sdk.engine import Operation, Request
from conclave.storage.barrier.cipher import CACHED_PATH_CHARACTERS_MAX, Barrier
from conclave.storage.state.overlay import Overlay

T = TypeVar("T")
P = TypeVar("P")
CACHED_PLANS_MAX: Final = 8_192
REPEATED_PATHS: Final = 512
"""A plan is cached if its path is requested twice among about this many others."""
_PLAN_BYTES: Final = 800

_PlanKey: TypeAlias = tuple[str, Operation, str]


class Caches:
    """The caches of one process; empty and unused while it is sealed."""

    def __init__(self) -> None:
        self.plans: Cache[_PlanKey, tuple[Plan, tuple[bytes], int]] = Cache()  # with the mounts' area and its version
        self._doorkeeper = Doorkeeper(REPEATED_PATHS)
        self._routes = RouterCache()
        self._namespace_routes = NamespaceRouterCache()
        self._overlay: Overlay | None = None
        self._unsubscribe: Callable[[], None] | None = None

    def attach(self, overlay: Overlay, barrier: Barrier) -> None:
        """Start to cache the mounts under this barrier, and follow the feed."""
        assert self._overlay is None, "detach() comes first"
        self.clear()
        self._overlay = overlay
        self._unsubscribe = overlay.subscribe(area_id(barrier, AREA_MOUNTS), self._mount_changed)

    def detach(self, overlay: Overlay) -> None:
        """Empty the caches, and stop following the feed."""
        assert self._overlay in (overlay, None), "a node has one overlay"
        if self._unsubscribe is not None:
            self._unsubscribe()
        self._overlay = self._unsubscribe = None
        self.clear()

    def clear(self) -> None:
        """Empty the caches after a snapshot has replaced the state."""
        self.plans.clear()
        self._routes = RouterCache()
        self._namespace_routes.clear()

    def forget_unused(self) -> None:
        """Drop the routers that deleted namespaces would leave behind; called regularly."""
        self._namespace_routes.forget_unused()

    def _mount_changed(self, _index: int, key: bytes) -> None:
        self._routes.mount_changed(key)

    def router(self, view: StateView) -> Router:
        """Return the router of the mounts as seen by this transaction."""
        if self._overlay is None:
            return new_router(view)
        if view.namespace.id:
            return self._namespace_routes.router(view, self._overlay)
        return self._routes.router(view)

    def plan(self, request: Request, view: StateView, new_plan: Callable[[Request, StateView], Plan]) -> Plan:
        """Return the result of `new_plan`, which depends only on the namespace, its mounts, the operation and the path."""
        namespace = view.namespace
        key = (namespace.id, request.operation, request.path)
        known = self.plans.get(key)
        if known is not None:
            plan, areas, version = known
            if view.transaction.version_of(areas) == version and plan.location.namespace is namespace:
                return plan
        plan = new_plan(request, view)
        if self._doorkeeper.has_seen(key) and self._may_keep(plan):
            areas = (view.area(AREA_MOUNTS).directory.id,)
            if version := view.transaction.version_of(areas):
                self.plans.put(key, (plan, areas, version), _PLAN_BYTES + 3 * len(request.path))
        return plan

    def _may_keep(self, plan: Plan) -> bool:
        """The paths of a sealable namespace must not outlast its seal."""
        if self._overlay is None or plan.lacks_engine or plan.location.namespace.seal_ids:
            return False
        return len(plan.location.path) <= CACHED_PATH_CHARACTERS_MAX


def bounded_put(cache: dict[T, P], key: T, value: P, size_max: int) -> None:
    """Add an entry; a full cache is emptied first, which is cheaper than tracking the order of use."""
    if len(cache) >= size_max:
        cache.clear()
    cache[key] = value
