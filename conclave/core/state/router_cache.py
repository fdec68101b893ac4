"""The node's router, updated after changes of the mounts: only changed mounts are read again.

A `Router` finds the mount of a path. The cached one contains the committed mounts. The *feed*, a subscription to the
committed writes (`Overlay.subscribe`), reports the storage key of each mount that changes.

A transaction may also see *unsettled* mounts: proposed changes, or its own. It then gets its own router, with those replaced.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Final

from conclave.caching import BUDGET
from conclave.core.routing.mounts import Mount, MountTable, record_name
from conclave.core.routing.router import Router
from conclave.core.state.view import AREA_MOUNTS, StateView
from conclave.storage.state.overlay import Overlay

BUDGET_BYTES_PER_ROUTER: Final = 32 << 10
"""One namespace's router is kept for this much of the cache budget. It takes about 10 KB, with a few mounts."""
LOOKED_UP_SEGMENTS_MAX: Final = 3
"""Segments of a path that `router_for` tries one by one."""


class RouterCache:
    """Updates the router of an unsealed node, until its state is replaced."""

    __slots__ = ("_changed", "_paths", "_router")

    def __init__(self) -> None:
        self._router: Router | None = None
        # The paths of all mounts that the router has or had, by storage key. A key is a hash, so once a mount's record is
        # deleted, only this map tells which path to remove from the router.
        self._paths: dict[bytes, str] = {}
        self._changed: set[bytes] = set()  # storage keys of mounts that changed after the router was built

    def mount_changed(self, key: bytes) -> None:
        """Handle the feed's report that the mount at this storage key was created, changed or removed."""
        self._changed.add(key)

    def router(self, view: StateView) -> Router:
        """Return a router with the mounts as seen by the transaction of `view`."""
        area = view.area(AREA_MOUNTS).directory.id
        unsettled = view.transaction.unsettled_keys(area)
        if self._router is None:
            router = new_router(view)
            if not unsettled:  # Only a router of committed mounts may be kept.
                self._router = router
                self._changed.clear()
                for mount in router.mounts:
                    self._paths[view.barrier.child_key(area, record_name(mount.path).encode())] = mount.path
            return router
        if unsettled:
            return self._router.replaced(self._read(view, self._changed | unsettled))
        if self._changed:
            self._router = self._router.replaced(self._read(view, self._changed))
            self._changed.clear()
        return self._router

    def _read(self, view: StateView, keys: Iterable[bytes]) -> dict[str, Mount | None]:
        """Return the mounts at some storage keys by path; None for removed ones."""
        area = view.area(AREA_MOUNTS)
        found: dict[str, Mount | None] = {}
        for key in keys:
            name = area.directory.name_under(key)
            mount = None if name is None else area.recall(name, Mount)
            if mount is not None:
                self._paths[key] = mount.path
                found[mount.path] = mount
            elif key in self._paths:
                found[self._paths[key]] = None
        return found


class NamespaceRouterCache:
    """The routers of recently used namespaces below the root; each is built when it is first needed."""

    def __init__(self) -> None:
        # By a namespace's uuid: its cache, and the function that ends its feed. The least recently used comes first.
        self._known: OrderedDict[str, tuple[RouterCache, Callable[[], None]]] = OrderedDict()
        self._used: set[str] = set()  # the uuids since the last `forget_unused`

    def router(self, view: StateView, overlay: Overlay) -> Router:
        """Return a router with the mounts of a namespace, as seen by the transaction of `view`."""
        uuid = view.namespace.uuid
        if uuid not in self._known:
            while len(self._known) > BUDGET.limit_bytes // BUDGET_BYTES_PER_ROUTER:
                self._drop_oldest()
            routes = RouterCache()
            area = view.area(AREA_MOUNTS).directory.id
            unsubscribe = overlay.subscribe(area, lambda _index, key: routes.mount_changed(key))
            self._known[uuid] = routes, unsubscribe
        self._known.move_to_end(uuid)
        self._used.add(uuid)
        cache, _ = self._known[uuid]
        return cache.router(view)

    def forget_unused(self) -> None:
        """Drop the routers that were not used since the last call."""
        while self._known and next(iter(self._known)) not in self._used:
            self._drop_oldest()
        self._used.clear()

    def clear(self) -> None:
        while self._known:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        _, (_, unsubscribe) = self._known.popitem(last=False)
        unsubscribe()


def router_for(view: StateView, path: str) -> Router:
    """Return a router that is sufficient for one path, so that a rarely used namespace reads one mount instead of all."""
    table = MountTable(view.area(AREA_MOUNTS))
    prefix = ""
    for segment in path.split("/", LOOKED_UP_SEGMENTS_MAX)[:LOOKED_UP_SEGMENTS_MAX]:
        prefix += segment + "/"
        mount = table.at(prefix)
        if mount is not None:  # mounts are not nested, so it is the only one
            return Router([mount])
    return view.router


def new_router(view: StateView) -> Router:
    """Return a router of all mounts, reading each of them."""
    return Router(MountTable(view.area(AREA_MOUNTS)).all())
