"""A server: one node (`system/assembly.py`) on the storage of a configuration, with its listeners and workers.

It decides nothing about requests, consensus or storage: it starts the parts, and stops them in the reverse order, each within
a time limit. `Server.__init__` builds and connects the parts; `start`, `stop` and `reloads` are the rest of their life.

Within the node, `vault` is the core, which serves requests. `node.provided` holds what the routes of `sys/` need from the
server. A *managed* certificate is one that the cluster issues and renews itself, for listeners with `tls_managed`.

A node that cannot start prints one line that names the cause (`StartFailed`), and exits with code 1.
"""

import asyncio
import contextlib
import logging
import os
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import structs

from conclave.api.listener import Listeners
from conclave.caching import BUDGET
from conclave.cluster.errors import ClusterError
from conclave.config.addresses import Addresses
from conclave.config.cpu_count import process_cache_bytes
from conclave.config.display import sanitized
from conclave.config.schema import RaftStorage, ServerConfig
from conclave.core.levels import Level
from conclave.core.local_node import Event
from conclave.core.scope import ENDED
from conclave.core.state.view import Limits
from conclave.engines import REGISTRY as ENGINES
from conclave.formats.files import exists, is_directory
from conclave.formats.network.address_rules import AddressRules
from conclave.methods import REGISTRY as METHODS
from conclave.sdk.seals import SealFailed
from conclave.server import traces
from conclave.server.early_warnings import EarlyWarnings, written_paths
from conclave.server.options import DevOptions, StartFailed
from conclave.server.recover import recover_stores
from conclave.server.reloading import in_use
from conclave.server.self_init.marker import require_complete
from conclave.server.series import SeriesPruner
from conclave.server.settings import declared_devices, diagnostics, lockouts, node_info, snapshot_schedule
from conclave.server.sockets import (
    join_targets,
    listener_settings,
    managed_file,
    managed_names,
    require_free_addresses,
    unsafe_options,
)
from conclave.server.storages import open_node_storage, open_storage, track_corruption
from conclave.storage.errors import StorageError
from conclave.storage.state.store import LmdbState
from conclave.system.assembly import STOP_SECONDS_MAX, NodeOptions, VaultNode, bounded
from conclave.system.backup.schedule import remove_unfinished
from conclave.system.lifecycle.declared_audit import check as check_audit_devices
from conclave.system.lifecycle.external_keys.hsm import Libraries
from conclave.system.lifecycle.join.requests import JoinTarget
from conclave.system.lifecycle.node import Lifecycle
from conclave.system.lifecycle.seals import load_seals
from conclave.tasks import together
from conclave.telemetry import logs
from conclave.telemetry.runtime import CollectorWatch
lazy from conclave.server import dev
lazy from conclave.server.directories import CACHE_MARKER
lazy from conclave.server.self_init.procedure import initialize
lazy from conclave.server.service_registration import PodLabels
lazy from conclave.system.lifecycle.tls.renewal import ManagedCertificate
lazy from conclave.workers.pool import supervisor
lazy from conclave.workers.pool.fork_server import ForkServer
lazy from conclave.workers.pool.supervisor import Pool

log = logging.getLogger(__name__)

NO_RECOVERY: Final = "nodes on an external store need no recovery, because any one of them can lead"


def recover_directory(directory: Path, *, is_dry: bool) -> int:
    """Describe a stopped node's data, or make that node the only member; return the process's exit code."""
    # The marker shows that the state is only the cache of an external store.
    if not is_directory(directory / "state") or exists(directory / CACHE_MARKER):
        print(f"Error recovering: {directory} holds no node's data; {NO_RECOVERY}", file=sys.stderr)  # noqa: T201  (there is no log)
        return 1
    try:
        log_store, state_store = open_storage(ServerConfig(storage=RaftStorage(path=str(directory)), listener=()))
        with contextlib.closing(log_store), contextlib.closing(state_store):
            print(recover_stores(log_store, state_store, is_dry=is_dry))  # noqa: T201  (as above)
    except (StartFailed, ClusterError, StorageError, ValueError) as error:
        print(f"Error recovering: {error}", file=sys.stderr)  # noqa: T201  (as above)
        return 1
    return 0


class Server:
    """One node, assembled from its parts.

    Args:
        where: its addresses.
        fork_server: forks its workers; None for a single process.

    Raises:
        StartFailed: its data cannot be opened, or a seal is misconfigured.
    """

    def __init__(self, config: ServerConfig, where: Addresses, fork_server: ForkServer | None = None) -> None:
        self.config = config
        self.where = where
        try:
            seals = load_seals(config.seal)
        except SealFailed as error:
            raise StartFailed(str(error)) from error
        schedule = snapshot_schedule(config)
        if schedule is not None:
            remove_unfinished(schedule.directory)  # first, because opening the data may need the disk space
        self._storage = open_node_storage(config, where)
        node_id = self._node_id = self._storage.node_id
        options = NodeOptions(
            info=node_info(config, where, node_id),
            engines=ENGINES,
            methods=METHODS,
            seals=seals,
            limits=Limits(int(config.default_lease_ttl_seconds), int(config.max_lease_ttl_seconds)),
            lockouts=lockouts(config),
            unsafe_options=unsafe_options(config),
            audit_devices=declared_devices(config),
            snapshot_schedule=schedule,
            archive_paths=[Path(each) for each in config.snapshots.allowed_paths if each],
            webhook_rules=AddressRules(config.webhooks.allowed_addresses),
            pkcs11_libraries=Libraries(config.pkcs11_aliases, config.pkcs11_namespaces),
            non_seal_keys=config.non_seal_keys,
            directory=self._storage.directory,
            time_directory=config.storage.data_directory,
            advice_on_corruption=self._storage.advice_on_corruption,
            is_paused=config.pause_jobs,
            sanitized_config=sanitized(config, where),
            diagnostics=diagnostics(config),
        )
        self.node = VaultNode(options, self._storage.state, self._storage.new_node)
        self.vault = self.node.vault
        self.lifecycle = self.node.lifecycle
        self.metrics = self.vault.pipeline.metrics
        self._storage.report_to(self.metrics)
        track_corruption(self.node.store, self._storage.state, self.metrics)
        self.metrics.routes.prune = SeriesPruner(self.vault)
        self.metrics.cache_used_bytes.follow(lambda: BUDGET.used_bytes)
        BUDGET.on_evicted = self.metrics.cache_evictions.add
        self._collector = CollectorWatch(self.metrics)
        self._pod_labels = _pod_labels(config, self.lifecycle)
        self.node.provided.watch_log = logs.watch
        self.listeners = Listeners(
            self.vault, listener_settings(config, node_id), self.metrics, self.vault.http_rules, self.vault.health
        )
        self._warnings = EarlyWarnings(self.vault.health, self.listeners.states, self._written_paths)
        self.metrics.certificate_expiry.follow(lambda: self._warnings.expiries)
        self.metrics.disk_free.follow(lambda: self._warnings.free_bytes)
        self._stop_traces: Callable[[], Awaitable[None]] | None = None
        self._renewal = ENDED  # the scope of the task that renews the managed certificate; none runs yet
        self._pool: Pool | None = None
        if fork_server is not None:
            assert isinstance(self._storage.state, LmdbState), "only LMDB can be shared"
            self._pool = supervisor.Pool(config, fork_server, self.vault, self.listeners, self._storage.state)
            self._pool.traces = None if config.traces is None else (config.traces, node_id)
        self._size_caches(config)

    def _written_paths(self) -> dict[str, str]:
        return written_paths(self.config, self._storage.directory, self.vault.audit_broker.devices or ())

    def _connect(self, pool: Pool) -> None:
        """Keep the workers up to date, until the node has stopped."""
        vault = self.vault
        scope = self.vault.scope(Level.CREATED)
        self.node.replica.on_read_lease = pool.feed.show_read_lease
        scope.defer(vault.store.follow_entries(pool.applied, pool.feed.reloaded))
        vault.subscribe(scope, Event.RULES_CHANGED, pool.sync_config)
        vault.subscribe(scope, Event.CLOCK_STEERED, pool.feed.publish)
        # The node's requests in flight include those in the workers' last reports. `gather` asks for new reports.
        vault.http_rules.listeners.append(pool.in_flight)
        vault.http_rules.poll_workers = pool.gather

    def _size_caches(self, config: ServerConfig) -> None:
        """Set the budget of this process; each worker gets the same."""
        processes = 1 if self._pool is None else 1 + self._pool.child_count
        BUDGET.resize(process_cache_bytes(config, processes))
        self.metrics.cache_limit_bytes.set(BUDGET.limit_bytes * processes)

    async def start(
        self, *, is_invited: bool = False, dev_options: DevOptions | None = None, stopped: asyncio.Event | None = None
    ) -> dev.DevVault | None:
        """Start every part; if one fails, stop those before it. An invited node joins only the cluster of `retry_join`.

        Development mode is prepared, and the `initialize` blocks run, before the listeners open. Scripts log in after the
        first response, and no node may join a cluster whose blocks can still fail.

        Args:
            stopped: ends the wait of those blocks for an external store.

        Raises:
            StartFailed: an address is in use, a certificate cannot be read, the data is corrupt, a block has failed.
        """
        try:
            check_audit_devices(declared_devices(self.config))
            if self.config.traces is not None:
                self._stop_traces = traces.start(self.config.traces, self._node_id, self.vault)
            managed = await self._prepare_certificate(self.config)  # first, because retry_join may name its ca.pem
            targets = self._join_targets()
            self.lifecycle.joining.inviters = targets if is_invited else []  # before any listener is open
            require_free_addresses(self.config, self.where)
            # This binds the addresses, but accepts no client yet. The workers can start only after it, and they get the
            # sockets only once `listeners.start` has opened them.
            await self.listeners.prepare()
            if self._pool is not None:
                self._connect(self._pool)
                await self._pool.start()
            # `require_complete` fails the start if the `initialize` blocks of an earlier start have stopped halfway.
            await self.node.start(lambda: require_complete(self.config, self.lifecycle))
            self._renew(managed)
            self.vault.spawn(self._warnings.run())
            prepared = None if dev_options is None else await dev.prepare(self.vault, dev_options)
            if self.config.initialize:
                await initialize(self.config, self.lifecycle, targets, os.environ, stopped or asyncio.Event())
            await self.listeners.start()
            if self._pool is not None:
                self._pool.share_sockets()
            if self._pod_labels is not None:
                self._pod_labels.start()
            if targets:
                assert isinstance(self.config.storage, RaftStorage), "no other storage has peers"
                self.lifecycle.joining.retry(targets, is_voter=not self.config.storage.retry_join_as_non_voter)
        except (OSError, ValueError, StorageError, ClusterError) as error:
            await self.stop()
            raise StartFailed(str(error)) from error
        except StartFailed:
            await self.stop()
            raise
        return prepared

    async def _prepare_certificate(
        self, config: ServerConfig, *, is_serving: bool = False
    ) -> ManagedCertificate | None:
        """Return the managed certificate of a configuration, once its file exists; raises like its `prepare`."""
        if (path := managed_file(config)) is None:
            return None
        present = self._warnings.managed  # the certificate in use, which `_renew` has set
        if present and present.path == path:
            return present

        managed = ManagedCertificate(self.vault, path, managed_names(config, self.where))
        await managed.prepare(is_serving=is_serving)
        return managed

    def _renew(self, managed: ManagedCertificate | None) -> None:
        """Renew this certificate from now on, instead of the previous one; None ends the renewals."""
        if managed is self._warnings.managed:
            return
        self._renewal.end()
        self._warnings.managed = managed
        self.lifecycle.node = structs.replace(self.lifecycle.node, is_tls_managed=managed is not None)
        self.node.provided.listener_cas = lambda: managed.bundle if managed else ""
        if managed:
            scope = self._renewal = self.vault.scope(Level.CREATED).child("listener certificate")
            load = partial(self.listeners.reload_certificate, managed.path)
            scope.spawn(managed.run(scope, load, self._warnings.check_certificates))

    def _join_targets(self) -> list[JoinTarget]:
        return [each for each in join_targets(self.config) if each.leader_api_address != self.where.api]

    async def stop(self) -> None:
        """Transfer leadership, finish pending requests, and stop every part, each within its time limit."""
        try:
            await self._stop_parts()
        finally:
            self._collector.stop()
        log.info("stopped")

    async def _stop_parts(self) -> None:
        labels = self._pod_labels
        await self.node.prepare_hand_over()
        # In Kubernetes, a Service finds the leader by a label of its pod. The label stays during the handover, so that this
        # Service is never empty (`service_registration.py`).
        if labels is not None:
            await bounded("the pod's labels", labels.freeze())
        await self.node.hand_over()
        if labels is not None:
            await bounded("moving the active Service", labels.linger())
            await bounded("the pod's labels", labels.stop())
        # Each has its own `bounded`, so that a failure of one does not cut the other's requests short.
        draining = [part for part in (self._pool, self.listeners) if part is not None]
        await together(bounded("the listeners", part.stop(), STOP_SECONDS_MAX) for part in draining)
        await self.node.stop()
        self._storage.close()
        if self._stop_traces is not None:
            stop_traces, self._stop_traces = self._stop_traces, None
            await stop_traces()

    def reloads(self) -> dict[str, Callable[[ServerConfig], Awaitable[None]]]:
        """Return the reload step of each subsystem (`reloading.py`)."""

        async def audit(config: ServerConfig) -> None:
            try:
                await self.node.declared_audit.reload(declared_devices(config))
            finally:  # A rejected block must not stop the rotation of logs.
                await self.vault.audit_broker.reopen()

        async def settings(config: ServerConfig) -> None:
            self._use_settings(config)

        return {"listener": self._reload_listeners, "audit": audit, "settings": settings}

    async def _reload_listeners(self, config: ServerConfig) -> None:
        wanted = listener_settings(config, self._node_id)
        try:
            managed = await self._prepare_certificate(config, is_serving=True)
        except ValueError:
            # There is no managed certificate to load. Each listener keeps its TLS settings, but gets all other changes.
            kept = {each.name: each.tls for each, _ in self.listeners.states()}
            await self.listeners.reload([structs.replace(each, tls=kept.get(each.name)) for each in wanted])
            raise
        try:
            await self.listeners.reload(wanted)
        finally:  # A listener that has rejected its new files still needs renewals.
            self._renew(self._certificate_in_use(managed))
        self._warnings.check_certificates()

    def _certificate_in_use(self, configured: ManagedCertificate | None) -> ManagedCertificate | None:
        """Return the managed certificate that a listener serves: the newly configured one, or else the previous one."""
        served_files = set()
        for settings, _ in self.listeners.states():
            if settings.tls and not settings.tls.key_file:  # A managed certificate has its key in the same file.
                served_files.add(Path(settings.tls.cert_file))
        for certificate in (configured, self._warnings.managed):
            if certificate and certificate.path in served_files:
                return certificate
        return None

    def _use_settings(self, config: ServerConfig) -> None:
        """Apply the reloadable settings other than files and listeners."""
        pipeline = self.vault.pipeline
        pipeline.limits.default_lease_ttl_seconds = int(config.default_lease_ttl_seconds)
        pipeline.limits.max_lease_ttl_seconds = int(config.max_lease_ttl_seconds)
        pipeline.lockouts.use_settings_of(lockouts(config))
        pipeline.caches.clear()  # plans hold the effective lifetimes of their mount
        self._size_caches(config)
        self.vault.publish(Event.RULES_CHANGED)
        self.lifecycle.unsafe_options = unsafe_options(config)
        self.node.provided.diagnostics = diagnostics(config)
        self.node.webhooks.rules = AddressRules(config.webhooks.allowed_addresses)
        self.node.provided.sanitized_config = sanitized(in_use(self.config, config), self.where)


def _pod_labels(config: ServerConfig, lifecycle: Lifecycle) -> PodLabels | None:
    if config.service_registration is None:
        return None

    def condition() -> str:
        # An unhealthy node leads only if no other is fitter, so the Service for the active node keeps it.
        if lifecycle.status.condition == "unhealthy" and lifecycle.vault.leads:
            return "active"
        return lifecycle.status.condition

    return PodLabels(config.service_registration, os.environ, condition)
