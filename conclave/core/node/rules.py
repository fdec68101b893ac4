"""Keeps the stored rules of an unsealed node in memory: audit devices, rate limits, settings of HTTP, and engines.

These *rules* are records of the replicated state, but they take effect through objects of each node: its open audit devices,
its rate limiter, its listeners, and its imported engines. So `Rules` reads them at each unsealing, and subscribes to their
*areas*, the directories of the state that hold them. The overlay's *feed* then calls back with the storage key of each
committed change.

A real node imports an engine only when a mount needs it (`engines.is_lazy`). `Rules` starts these imports in the background.
Mounts of the root namespace are in `AREA_MOUNTS`. New mounts of other namespaces are noticed in the *mount index*, which
lists the namespace of each such mount (`core/state/mount_index.py`).
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain

from conclave.core.audit.broker import AuditBroker, AuditTable
from conclave.core.core_node import CoreNode
from conclave.core.local_node import Event
from conclave.core.quotas.rate_limits import RateLimiter, RateLimitTable
from conclave.core.routing.engines import ON_DEMAND
from conclave.core.routing.mounts import Mount
from conclave.core.scope import ENDED, Scope
from conclave.core.state.cluster_settings import Settings
from conclave.core.state.http_settings import OWN_HEADERS, HttpRules
from conclave.core.state.mount_index import AREA_MOUNT_INDEX, SWEPT, view_of_mount
from conclave.core.state.role import read_role
from conclave.core.state.view import (
    AREA_AUDIT,
    AREA_MOUNTS,
    AREA_NAMESPACES,
    AREA_QUOTAS,
    AREA_SETTINGS,
    StateView,
    area_id,
)
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.errors import RequestError, Sealed
from conclave.sdk.registry import NotLoaded, cause_of
from conclave.storage.errors import StorageError

log = logging.getLogger(__name__)


class Rules:
    """Reads the rules from the state, and follows their changes.

    Attributes:
        own_headers: the request headers that the core reads.
        engine_ids: `is_auth` and `engine_key` of the mounts since the last unseal. Workers import these engines, too.
    """

    def __init__(self, node: CoreNode, broker: AuditBroker, rate_limiter: RateLimiter, http_rules: HttpRules) -> None:
        self.own_headers = OWN_HEADERS
        self.engine_ids: frozenset[tuple[bool, str]] = frozenset()
        self._loading: set[asyncio.Task[None]] = set()
        self._indexed: set[bytes] = set()  # storage keys of changed records of the mount index, until a task takes them
        self._node = node
        self._broker = broker
        self._rate_limiter = rate_limiter
        self._http_rules = http_rules
        self._scope = ENDED
        self._logged_faults: set[str] = set()  # of plugins

    def follow(self, scope: Scope) -> None:
        """Read all rules now, and each again when it changes."""
        self._scope = scope
        self.engine_ids = frozenset()
        self._indexed = set()
        self._follow(self._use_audit_devices, AREA_AUDIT)
        self._follow(self._use_rate_limits, AREA_QUOTAS, use_key=self._use_rate_limit)
        self._follow(self._use_settings, AREA_SETTINGS)
        self._follow(self._use_mounts, AREA_MOUNTS, AREA_NAMESPACES)
        if (root := self._node.reading_if_unsealed()) and root.engines.is_lazy:
            # `_use_mounts` has covered only the root namespace, and one mount of each engine.
            self._load(_all_mounts(root))
            index_id = area_id(root.barrier, AREA_MOUNT_INDEX)
            scope.defer(self._node.store.overlay.subscribe(index_id, self._mount_indexed))

    async def await_engines(self, seconds_max: float | None) -> None:
        """Wait until the mounted engines and their libraries are imported."""
        if self._loading:
            await asyncio.wait(self._loading, timeout=seconds_max)

    def _follow(
        self, use: Callable[[StateView], None], *areas: str, use_key: Callable[[bytes, StateView], None] | None = None
    ) -> None:
        """Call `use` now, and whenever the cluster's role in DR replication changes.

        After each change of a record in these areas, call `use_key` with its storage key. Without `use_key`, call `use`.
        """
        node = self._node
        scope = self._scope
        keys = self._node.serving_keys()

        def read(use: Callable[[StateView], None] = use) -> None:
            try:
                use(node.view(keys, node.store.reading()))
            except StorageError as error:  # called by the feed, which must not be blocked; the old rules remain
                node.failure(error)

        def changed(_index: int, key: bytes) -> None:
            read(partial(use_key, key) if use_key else use)
            node.publish(Event.RULES_CHANGED)  # so that the workers get the new rules

        for area in areas:
            scope.defer(node.store.overlay.subscribe(area_id(keys.barrier, area), changed))
        node.subscribe(scope, Event.ROLE_CHANGED, read)
        read()

    def _use_audit_devices(self, view: StateView) -> None:
        """Open the devices.

        A DR secondary opens none. Its records name the devices of the primary, which may be lost together with the primary's
        region. Their failure would then prevent the secondary's promotion.
        """
        try:
            self._broker.use([] if read_role(view).is_secondary else AuditTable(view.area(AREA_AUDIT)).all())
        except Exception as error:  # noqa: BLE001  # Whatever has failed, no request may go unrecorded.
            self._node.failure(error)
            if not self._broker.has_devices:  # otherwise, the open ones remain in use
                self._broker.reject_all()

    def _use_rate_limits(self, view: StateView) -> None:
        self._rate_limiter.load(RateLimitTable(view.area(AREA_QUOTAS)))

    def _use_rate_limit(self, key: bytes, view: StateView) -> None:
        self._rate_limiter.load_changed(RateLimitTable(view.area(AREA_QUOTAS)), key)

    def _use_settings(self, view: StateView) -> None:
        settings = Settings(view.area(AREA_SETTINGS))
        self._rate_limiter.configure(settings.quotas)
        # `show` gives the listeners the settings of CORS, the audited headers, and the headers of the web interface.
        settings.show(self._http_rules)

    def _use_mounts(self, view: StateView) -> None:
        # `view` is the root namespace, and `below` is the tree of the namespaces below it.
        router = view.router
        below = view.namespaces
        self._http_rules.passed_headers = self.own_headers | router.passed_headers() | below.passed_headers()
        self._http_rules.wants_certificates = _wants_certificates(view)
        new = [
            mount for mount in router.one_of_each_engine() if (mount.is_auth, mount.engine_key) not in self.engine_ids
        ]
        if new and view.engines.is_lazy:
            self.engine_ids |= {(mount.is_auth, mount.engine_key) for mount in new}
            self._load((view, mount) for mount in new)

    def _mount_indexed(self, _index: int, key: bytes) -> None:
        # While keys are waiting and a task runs, no further task is needed: `_indexed_mounts` goes on until the set is empty.
        # A new task starts only after this call, so it finds the key that is added below.
        if not (self._indexed and self._loading):
            self._load(self._indexed_mounts())
        self._indexed.add(key)

    def _indexed_mounts(self) -> Iterator[tuple[StateView, Mount]]:
        while self._indexed:
            key = self._indexed.pop()
            root = self._node.reading()
            uuid = root.area(AREA_MOUNT_INDEX).directory.name_under(key)
            if not uuid or uuid == SWEPT:  # The record was deleted, or it is the index's subdirectory and not a mount.
                continue
            view = view_of_mount(root, uuid)
            if mount := view.router.by_uuid.get(uuid):
                yield view, mount

    def _load(self, mounts: Iterable[tuple[StateView, Mount]]) -> None:
        task = self._scope.spawn(self._load_engines(mounts))
        self._loading.add(task)
        # A finished task must not be kept: if sealing has cancelled it, its traceback still refers to the node's keys.
        task.add_done_callback(self._loading.discard)

    async def _load_engines(self, mounts: Iterable[tuple[StateView, Mount]]) -> None:
        """Import what mounts need before their first requests; also on a standby, which may become the leader."""
        with contextlib.suppress(StorageError, RequestError):  # Requests report damaged records, and a node's removal.
            async for view, mount in cooperatively(mounts, at_once=16):
                # `ON_DEMAND` is the identity engine. It is always mounted, but only requests to its own paths need it.
                if mount.engine_key != ON_DEMAND:
                    await self._load_engine(view, mount)
            # Until its import, an auth method has counted as one that reads client certificates.
            self._http_rules.wants_certificates = _wants_certificates(self._node.reading())
        self._node.publish(Event.RULES_CHANGED)

    async def _load_engine(self, view: StateView, mount: Mount) -> None:
        self.engine_ids |= {(mount.is_auth, mount.engine_key)}
        try:
            await view.load_engines([mount])
            with contextlib.suppress(Sealed):  # The mount's namespace is sealed, so its storage cannot be read.
                await view.engines_of(mount).require(mount.engine_key).load_libraries(view.mount_storage(mount.uuid))
        except Exception as error:  # noqa: BLE001  # the edge of a plugin; the other mounts do not depend on it
            reason = str(error) if isinstance(error, NotLoaded) else cause_of(error)
            if reason not in self._logged_faults:
                self._logged_faults.add(reason)
                log.warning("cannot serve a mount", extra={"mount": view.namespace.path + mount.path, "reason": reason})


def _all_mounts(root: StateView) -> Iterator[tuple[StateView, Mount]]:
    """Yield the mounts of all namespaces, also of sealed ones. No router is built, and nothing is cached."""
    for view in chain([root], map(root.within, root.namespaces.descendants(root.namespace))):
        area = view.area(AREA_MOUNTS)
        for name in area.directory.list():
            if mount := area.get(name, Mount):
                yield view, mount


def _wants_certificates(view: StateView) -> bool:
    """Whether a mount reads client certificates. An auth method that is not imported yet may do so."""
    for mount in view.router.one_of_each_engine():
        engines = view.engines_of(mount)
        engine = engines.loaded.get(mount.engine_key)
        if engine:
            if engine.reads_certificates:
                return True
        elif mount.is_auth and mount.engine_key in engines:
            return True
    return view.namespaces.wants_certificates
