"""The caches that derive from the mounts: routers, and the plans of requests.

A *router* finds the mount of a path. A *plan* (`plans.py`) is a request's namespace, mount and operation. Both stay valid
until the mounts change, whose records are one *area*: a directory of the core's records (`core/state/view.py`).

Decoded records are cached by the barrier (`Records.recall`), and permissions by `core/state/derived.py`.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from conclave.caching import Cache
from conclave.core.context.plans import Plan
from conclave.core.routing.router import Router
from conclave.core.state.router_cache import NamespaceRouterCache, RouterCache, new_router
from conclave.core.state.view import AREA_MOUNTS, StateView, area_id
from conclave.sdk.engine import Operation
from conclave.storage.barrier.cipher import CACHED_PATH_CHARACTERS_MAX, Barrier
from conclave.storage.state.overlay import Overlay

_PLAN_BYTES: Final = 800
"""The estimated size of a cached plan without its paths, for the budget of all caches."""

type PlanKey = tuple[str, Operation, str, bool]
"""A namespace's id, an operation, a path, and whether that is only the first segment of the planned path.

The plan under such a segment is a model for other paths with the same mount and handler (`Planner._plan_like_another`).
"""


class _KeptPlan(Struct, gc=False):
    plan: Plan
    areas: tuple[bytes]  # the id of the mounts' area, in the form that `Transaction.version_of` takes
    version: int  # of that area, when the plan was made
    revision: int  # of the whole state, when the version was last compared


class Caches:
    """The caches of one process; empty and unused while it is sealed."""

    def __init__(self) -> None:
        self.plans: Cache[PlanKey, _KeptPlan] = Cache()
        self._routes = RouterCache()
        self._namespace_routes = NamespaceRouterCache()
        # `Pipeline.committed` keeps a view of the committed state here, whose transaction its later views share.
        self.reader: StateView | None = None
        self._overlay: Overlay | None = None  # None while the process is sealed
        self._unsubscribe: Callable[[], None] | None = None

    def attach(self, overlay: Overlay, barrier: Barrier) -> None:
        """Start to cache the mounts under this barrier, and subscribe to the overlay's feed of committed changes to them."""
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
        self.reader = None
        self._routes = RouterCache()
        self._namespace_routes.clear()

    def forget_unused(self) -> None:
        """Drop what deleted mounts and namespaces would leave behind; called regularly."""
        self.reader = None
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

    def plan_at(self, key: PlanKey, view: StateView) -> Plan | None:
        """Return a cached plan, unless the namespace or its mounts have changed.

        Two numbers keep that check cheap. The state's revision changes with any committed record; while it is the same, so
        are the mounts. Otherwise the version of the mounts' area decides. Revision 0 means unknown, so a plan keeps -1
        instead, which equals no revision.
        """
        known = self.plans.get(key)
        transaction = view.transaction
        if known is None or known.plan.location.namespace is not view.namespace:
            return None
        if known.revision != transaction.revision.number:
            if transaction.version_of(known.areas) != known.version:
                return None
            known.revision = transaction.revision.number or -1
        return known.plan

    def keep_plan(self, key: PlanKey, view: StateView, plan: Plan) -> None:
        """Cache a plan, unless it lacks an engine, or its path is too long.

        Plans in or below a namespace with its own seal are not cached, because their paths must not outlast its sealing.
        """
        length = len(plan.location.path)
        if (
            self._overlay is None
            or plan.engine is None
            or view.namespace.seal_ids
            or length > CACHED_PATH_CHARACTERS_MAX
        ):
            return
        areas = (view.area(AREA_MOUNTS).directory.id,)
        # The version is 0 if it cannot vouch for the mounts, as when the transaction may see uncommitted ones.
        if version := view.transaction.version_of(areas):
            kept = _KeptPlan(plan, areas, version, view.transaction.revision.number or -1)
            _, _, key_path, _ = key
            self.plans.put(key, kept, _PLAN_BYTES + 3 * length + len(key_path))
