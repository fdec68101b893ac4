"""Real stores for the contract tests. Each server starts with the first test that needs it."""

import uuid
from collections.abc import Callable, Iterator

import pytest

from conclave.cluster.external.stores.etcd import EtcdSettings, EtcdStore
from conclave.cluster.external.stores.postgresql import PostgreSqlStore
from conclave.cluster.external.stores.store import Store
from tests.support.memory_store import MemoryStore
from tests.support.stores.etcd import EtcdCluster, etcd_cluster
from tests.support.stores.postgresql import PostgresStore

OpenStore = Callable[[], Store]
"""Returns another driver for one store, which is empty at first."""


@pytest.fixture(scope="session")
def postgresql_server() -> Iterator[PostgresStore]:
    server = PostgresStore()
    yield server
    server.remove()


@pytest.fixture(scope="module")
def etcd_server() -> Iterator[EtcdCluster]:
    """A start costs less CPU than ten idle seconds, so it does not stay for the session."""
    with etcd_cluster() as cluster:
        yield cluster


@pytest.fixture
def open_memory() -> OpenStore:
    store = MemoryStore()
    return lambda: store


@pytest.fixture
def open_postgresql(postgresql_server: PostgresStore) -> OpenStore:
    url = postgresql_server.new_url()
    return lambda: PostgreSqlStore(url)


@pytest.fixture
def open_etcd(etcd_server: EtcdCluster) -> OpenStore:
    settings = EtcdSettings(endpoints=(etcd_server.address,), path=f"/{uuid.uuid4()}")
    return lambda: EtcdStore(settings)
