"""Opens an external store and the cache of a node on it; `measured_store.py` times its calls. Raft needs neither."""

import logging
from collections.abc import Callable
from pathlib import Path

from msgspec import structs

from conclave.cluster.external.compaction import RecordCheck
from conclave.cluster.external.node import ExternalNode, StoreSettings
from conclave.cluster.external.stores.store import Store, StoreMisconfigured
from conclave.cluster.external.timing import StoreTiming
from conclave.cluster.health import Check, Health
from conclave.cluster.node.node import tls_transport_factory
from conclave.cluster.replica import ClusterNode, StateMachine
from conclave.config.addresses import Addresses
from conclave.config.schema import EtcdStorage, ExternalStorage, PostgreSqlStorage
from conclave.extras import install_advice
from conclave.server.directories import CacheDirectory
from conclave.server.external_storage.measured_store import MeasuredStore
from conclave.server.options import StartFailed
from conclave.storage.errors import StorageError
from conclave.storage.state.store import LmdbState, StateStore
from conclave.telemetry.metrics import Metrics
lazy from conclave.cluster.external.stores.etcd import EtcdSettings, EtcdStore
lazy from conclave.cluster.external.stores.postgresql import PostgreSqlStore

log = logging.getLogger(__name__)


class StoreAndCache:
    """A connection to a store, and a state that starts empty: the `storages.NodeStorage` of an external store."""

    def __init__(self, settings: ExternalStorage, where: Addresses, advice_on_corruption: str) -> None:
        self._settings = settings
        self._where = where
        self._health = Health()  # replaced by that of the node, which is created after its store
        self._store = MeasuredStore(
            open_store(settings, lambda text: self._health.report(Check.STORE_COMPACTION, text))
        )
        self.node_id = settings.node_id or where.cluster
        self.advice_on_corruption = advice_on_corruption
        self._cache = CacheDirectory(settings.cache_path)
        self.directory: Path | None = self._cache.path
        try:
            self.state: StateStore = LmdbState(self._cache.path / "state")
        except (OSError, StorageError) as error:
            self._cache.close()
            raise StartFailed(f"the cache in {self.directory} cannot be opened: {error}") from error
        log.info("created the cache", extra={"directory": str(self.directory)})

    def new_node(self, machine: StateMachine, check: RecordCheck) -> ClusterNode:
        """Return the node's part in the cluster."""
        settings = self._settings
        node = ExternalNode(
            node_id=self.node_id,
            cluster_address=self._where.cluster,
            store=self._store,
            state=self.state,
            machine=machine,
            connect=tls_transport_factory(self._where.cluster_listen) if settings.has_peers else None,
            settings=StoreSettings(_timing(settings), settings.accept_data_loss, self._cache.path),
        )
        node.set_record_check(check)
        self._health = node.health
        return node

    def report_to(self, metrics: Metrics) -> None:
        """Measure the calls of the store."""
        self._store.metrics = metrics

    def close(self) -> None:
        self.state.close()
        self._cache.close()


def open_store(settings: ExternalStorage, report: Callable[[str], None] = lambda _: None) -> Store:
    """Return the driver of a store, which connects at its first call. It calls `report` with a problem of compaction.

    Raises:
        StartFailed: its extra is not installed, or its settings are invalid.
    """
    try:
        return _driver(settings, report)
    except StoreMisconfigured as error:
        raise StartFailed(f'storage "{settings.name}": {error}') from error
    except ImportError as error:
        name = settings.name
        raise StartFailed(f'storage "{name}" needs the module {error.name}; {install_advice(name)}') from error


def _timing(settings: ExternalStorage) -> StoreTiming:
    timing = StoreTiming(confirms_reads=settings.confirm_reads).scaled(settings.performance_multiplier or 1)
    if isinstance(settings, EtcdStorage) and settings.request_timeout_seconds:
        return structs.replace(timing, call_seconds=settings.request_timeout_seconds)
    return timing


def _etcd_driver(settings: EtcdStorage, report: Callable[[str], None]) -> Store:
    return EtcdStore(
        EtcdSettings(
            endpoints=settings.endpoints,
            discovery_srv=settings.discovery_srv,
            discovery_srv_name=settings.discovery_srv_name,
            sync=settings.sync,
            path=settings.key_prefix,
            username=settings.username,
            password=settings.password,
            tls_ca_file=settings.tls_ca_file,
            tls_cert_file=settings.tls_cert_file,
            tls_key_file=settings.tls_key_file,
            compaction_seconds=settings.compaction_interval_seconds,
            compaction_bytes=settings.compaction_size_bytes,
        ),
        report,
    )


def _driver(settings: ExternalStorage, report: Callable[[str], None]) -> Store:
    if isinstance(settings, EtcdStorage):
        return _etcd_driver(settings, report)
    assert isinstance(settings, PostgreSqlStorage), "there is no other store"

    return PostgreSqlStore(
        settings.connection_url,
        table=settings.table,
        may_create_table=not settings.skip_create_table,
        connections_max=settings.max_parallel,
        idle_connections_max=settings.max_idle_connections,
    )
