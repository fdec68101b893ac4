"""A cluster as in production, on each storage: with TLS, an automatic seal and the default workers."""

import signal

import pytest

from tests.support.database_servers import running
from tests.support.harness import DEFAULT_WORKERS, STATIC_SEAL, Authority, Cluster
from tests.support.stores.etcd import etcd_cluster
from tests.support.stores.postgresql import PostgresStore, storage_block


@pytest.fixture(params=["raft", "postgresql", "etcd"])
def storage(request):
    if request.param == "etcd":
        with etcd_cluster() as etcd:
            yield etcd.block()
    elif request.param == "postgresql":
        with running(PostgresStore()) as postgres:
            yield storage_block(postgres.new_url())
    else:
        yield ""


def test_writes_survive_a_restart_of_the_leader(tmp_path, storage):
    names, tls = "ab" if storage else "abc", Authority(tmp_path)
    with Cluster(tmp_path, names, storage=storage, seal=STATIC_SEAL, tls=tls, workers=DEFAULT_WORKERS) as cluster:
        cluster.start(kv_version=1)
        cluster.insist(cluster.standbys()[0], "POST", "secret/before", {"v": 1})

        old = cluster.leader()
        assert old.end(signal.SIGTERM) == 0
        cluster.insist(cluster.leader(), "POST", "secret/after", {"v": 2})
        old.start()

        for node in cluster.nodes:
            assert [cluster.get(node, f"secret/{name}") for name in ("before", "after")] == [{"v": 1}, {"v": 2}]
