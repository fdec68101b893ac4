"""Keeps the stored rules of an unsealed node in memory: audit devices, rate limits, settings of HTTP, and engines."""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from functools import partial

from conclave.core.audit.broker import AuditBroker, AuditTable
from conclave.core.core_node import CoreNode
from conclave.core.local_node import Event
from conclave.core.quotas.rate_limits import RateLimiter, RateLimitTable
from conclave.core.request.namespace_routing import open_namespaces
from conclave.core.routing.engines import ON_DEMAND
from conclave.core.scope import ENDED, Scope
from conclave.core.state.cluster_settings import Settings
from conclave.core.state.http_settings import OWN_HEADERS, HttpRules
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
from conclave.sdk.registry import NotLoaded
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
        self._loading: asyncio.Task[None] | None = None
        self._node = node
        self._broker = broker
        self._rate_limiter = rate_limiter
        self._http_rules = http_rules
        self._scope = ENDED
        self._logged_faults: set[str] = set()  # of plugins

    def follow(self, scope: Scope) -> None:
        """Read all rules now, and each again when it changes."""
        self._scope, self.engine_ids = scope, frozenset()
        self._follow(self._use_audit_devices, AREA_AUDIT)
        self._follow(self._use_rate_limits, AREA_QUOTAS, use_key=self._use_rate_limit)
        self._follow(self._use_settings, AREA_SETTINGS)
        self._follow(self._use_mounts, AREA_MOUNTS, AREA_NAMESPACES)

    async def await_engines(self, seconds_max: float | None) -> None:
        """Wait until the mounted engines and their libraries are imported."""
        if self._loading is not None:
            await asyncio.wait([self._loading], timeout=seconds_max)

    def _follow(
        self, use: Callable[[StateView], None], *areas: str, use_key: Callable[[bytes, StateView], None] | None = None
    ) -> None:
        """Call `use` now and for each new role. After each change in these areas, call `use_key`, or else `use`."""
        node, scope, keys = self._node, self._scope, self._node.serving_keys()

        def read(use: Callable[[StateView], None] = use) -> None:
            try:
                use(node.view(keys, node.store.reading()))
            except StorageError as error:  # called by the feed, which must not be blocked; the old rules remain
                node.failure(error)

        def changed(_index: int, key: bytes) -> None:
            read(partial(use_key, key) if use_key else use)
            node.publish(Event.RULES_CHANGED)

        for area in areas:
            scope.defer(node.store.overlay.subscribe(area_id(keys.barrier, area), changed))
        node.subscribe(scope, Event.ROLE_CHANGED, read)
        read()

    def _use_audit_devices(self, view: StateView) -> None:
        """Open the devices. A secondary opens none: they may be in the lost region, and would prevent its promotion."""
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
        settings.show(self._http_rules)

    def _use_mounts(self, view: StateView) -> None:
        router, below = view.router, view.namespaces
        self._http_rules.passed_headers = self.own_headers | router.passed_headers() | below.passed_headers()
        self._http_rules.wants_certificates = _wants_certificates(view)
        engine_ids = {(mount.is_auth, mount.engine_key) for mount in router.one_of_each_engine()}
        if view.engines.is_lazy and not engine_ids <= self.engine_ids:
            self.engine_ids |= engine_ids
            self._loading = self._scope.spawn(self._load_engines(view))

    async def _load_engines(self, root: StateView) -> None:
        """Import what all mounts need before their first requests; also on a standby, which may become the leader."""
        mounts = ((ns, it) for ns in open_namespaces(root) for it in ns.router.mounts if it.engine_key != ON_DEMAND)
        with contextlib.suppress(StorageError):  # Requests for those records report it.
            async for view, mount in cooperatively(mounts, at_once=16):
                self.engine_ids |= {(mount.is_auth, mount.engine_key)}
                await view.load_engines([mount])
                try:
                    engine = view.engines_of(mount).require(mount.engine_key)
                    await engine.load_libraries(view.mount_storage(mount.uuid))
                except NotLoaded as error:
                    if str(error) not in self._logged_faults:
                        self._logged_faults.add(str(error))
                        log.warning("cannot serve a mount", extra={"mount": mount.path, "reason": str(error)})
            self._http_rules.wants_certificates = _wants_certificates(self._node.reading())
        self._node.publish(Event.RULES_CHANGED)


def _wants_certificates(view: StateView) -> bool:
    """Whether a mount reads client certificates. An auth method that is not imported yet may do so."""
    for mount in view.router.one_of_each_engine():
        engines = view.engines_of(mount)
        engine = engines.loaded.get(mount.engine_key)
        if engine.reads_certificates if engine else mount.is_auth and mount.engine_key in engines:
            return True
    return view.namespaces.wants_certificates
