import contextlib

import pytest

from tests.e2e.emergencies.on_call import OnCall
from tests.e2e.processes.faults import SmallDisk
from tests.support.harness import Authority, Cluster
from tests.support.stores.etcd import etcd_cluster
from tests.support.stores.postgresql import PostgresStore, storage_block


@pytest.fixture
def stack():
    with contextlib.ExitStack() as cleanup:
        yield cleanup


@pytest.fixture
def machines(tmp_path, stack):
    """Return a function that configures nodes with TLS and an audit log."""
    tls = Authority(tmp_path)

    def configure(size=1, name="node", more_config="", **settings):
        for folder in ("log", "backups"):
            (tmp_path / folder).mkdir(exist_ok=True)
        more_config += f'\naudit "file" "main" {{ options {{ file_path = "{tmp_path}/log/audit.log" }} }}\n'
        more_config += f'snapshots {{ allowed_paths = ["{tmp_path}/backups"] }}\n'
        names = [f"{name}-{number + 1}" for number in range(size)]
        return stack.enter_context(
            Cluster(tmp_path, names, tls=tls, more_config=more_config, is_forked=True, **settings)
        )

    return configure


@pytest.fixture
def deploy(machines):
    """Return a function that starts a healthy cluster with one secret, and returns it with its operator."""

    def start(page, size=1, cluster=None, **settings):
        cluster = cluster or machines(size, **settings)
        cluster.start()
        cluster.insist(cluster.leader(), "POST", "secret/data/app", {"data": {"password": "first"}})
        operator = OnCall(page, cluster)
        operator.sees_health()
        return cluster, operator

    return start


@pytest.fixture
def small_disk(stack):
    return lambda path: stack.enter_context(contextlib.closing(SmallDisk(path, 160 << 20)))


@pytest.fixture
def postgresql(stack):
    server = PostgresStore()
    stack.callback(server.remove)
    return server


@pytest.fixture
def etcd(stack):
    return stack.enter_context(etcd_cluster())


@pytest.fixture(params=["postgresql", "etcd"])
def store(request):
    """Return a server and its `storage` block."""
    if request.param == "raft":
        return None, ""
    server = request.getfixturevalue(request.param)
    return server, server.block() if request.param == "etcd" else storage_block(server.new_url())
