"""The stores of all releases open, and the last release is upgraded node by node, under load."""

import contextlib
import itertools
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from conclave.cluster.features import PROTOCOL, PROTOCOL_MIN
from tests.e2e.processes.stores.findings import stops_of, stored
from tests.e2e.upgrade.alarms import no_alarm
from tests.e2e.upgrade.released import (
    DUMP,
    cluster_of,
    differing,
    finish_upgrade,
    last_program,
    releases_with,
    unpacked,
)
from tests.e2e.upgrade.test_upgrade import let_lead
from tests.e2e.upgrade.trials import check_the_way_back
from tests.support.harness import started, wait_until
from tests.support.programs import program
from tests.support.stores.etcd import etcd_cluster
from tests.support.stores.postgresql import PostgresStore, connection_url, storage_block

pytestmark = pytest.mark.suite("stores")
PAUSE_SECONDS = 0.3
"""Between two writes; long enough for a renewal."""


@pytest.fixture(params=["postgresql", "etcd"])
def block(request, monkeypatch):
    if request.param == "etcd":
        with etcd_cluster() as store:
            yield store.block()
    else:
        monkeypatch.setattr(PostgresStore, "FSYNC", "on")  # Otherwise, the nodes warn.
        server = PostgresStore()
        yield storage_block(server.new_url())
        server.remove()


@pytest.fixture
def cluster(tmp_path, block):
    with started(tmp_path, storage=block, more_environment=last_program(tmp_path)) as cluster:
        yield cluster


@contextlib.contextmanager
def load(cluster):
    """Write through the nodes in turn. Each acknowledged write must be on every node that serves, and last."""
    is_over, written = threading.Event(), set()

    def work():
        for number, node in enumerate(itertools.cycle(cluster.nodes)):
            if is_over.wait(PAUSE_SECONDS):
                return
            status, response = cluster.write(node, str(number), v=number)
            assert status in (0, 200, 307, 503), response  # A standby redirects until it has reached the leader.
            if status == 200:
                written.add(str(number))
                reads = [each.request("GET", f"secret/data/{number}", token=cluster.token) for each in cluster.nodes]
                assert {status for status, _ in reads} <= {0, 200, 307, 503}, reads

    with ThreadPoolExecutor(1) as threads:
        working = threads.submit(work)
        try:
            yield
        finally:
            is_over.set()
    working.result()
    for node in cluster.nodes:
        assert written <= set(cluster.insist(node, "LIST", "secret/metadata")["data"]["keys"])


def restart(cluster, node, **variables):
    assert node.end(signal.SIGTERM) == 0
    node.more_environment = variables
    node.start()
    cluster.unseal(node)
    cluster.wait_whole()


def log_in(node, user, password):
    def status():
        found = node.request("POST", f"auth/userpass/login/{user}", {"password": password})[0]
        return found not in (429, 503) and found

    return wait_until(status, f"{node.name} serves a login")


def is_locked(cluster, user):
    return all(log_in(node, user, "right") == 403 for node in cluster.nodes)


def lock_out(cluster, user):
    cluster.insist(cluster.leader(), "POST", f"auth/userpass/users/{user}", {"password": "right"})
    nodes = itertools.cycle(cluster.nodes)
    wait_until(lambda: log_in(next(nodes), user, "wrong") == 403, f"{user} is locked")
    assert is_locked(cluster, user)


@contextlib.contextmanager
def restored_postgresql(dump):
    server = PostgresStore()
    try:
        url = connection_url(server.port)
        subprocess.run((program("pg_restore"), f"--dbname={url}", dump), check=True)
        yield storage_block(url)
    finally:
        server.remove()


@contextlib.contextmanager
def restored_etcd(snapshot):
    with etcd_cluster() as etcd:
        etcd.stop()
        etcd.members[0].restore(snapshot)
        etcd.resume()
        yield etcd.block()


@pytest.mark.parametrize("release", releases_with("stores"))
@pytest.mark.parametrize(("kind", "restored"), [("postgresql", restored_postgresql), ("etcd", restored_etcd)])
def test_the_store_of_a_release_opens(tmp_path, release, kind, restored):
    pack = unpacked(release, tmp_path, kind)
    with restored(tmp_path / DUMP) as block, cluster_of(pack, tmp_path, "n", storage=block) as cluster:
        cluster.start_nodes()
        cluster.unseal(*cluster.nodes)

        assert differing(pack, cluster.leader()) == []
        assert differing(pack, cluster.leader(), last=True) == []
        assert stored(cluster)[0].version == PROTOCOL_MIN


def test_an_upgraded_cluster_goes_back_under_load_and_its_archive_restores(tmp_path, block):
    check_the_way_back(tmp_path, "abc", storage=block)


def test_the_last_release_is_upgraded_node_by_node(cluster, block):
    first, second, last = cluster.nodes
    cluster.insist(first, "POST", "sys/auth/userpass", {"type": "userpass"})

    with no_alarm(cluster.nodes), load(cluster):
        restart(cluster, first)
        restart(cluster, second)
        let_lead(cluster, second)
        lock_out(cluster, "during")
        restart(cluster, second, **last_program(cluster.directory))
        let_lead(cluster, second)
        restart(cluster, second)
        assert stored(cluster)[0].version < PROTOCOL

        restart(cluster, last)
        finish_upgrade(cluster)
        wait_until(lambda: stored(cluster)[0].version == PROTOCOL, "the upgrade is final")
        wait_until(lambda: stored(cluster)[0].is_renewable == ('"etcd"' in block), "the leader renews, only on etcd")
        lock_out(cluster, "after")
        restart(cluster, cluster.leader())
        assert is_locked(cluster, "after")

    assert [line for node in cluster.nodes for line in stops_of(node)] == []
