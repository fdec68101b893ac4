"""Nodes on etcd, in the situations of docs/guides/operate/etcd.md."""

import contextlib
import json
import os
import re
import signal
import time

import pytest

from tests.support.harness import Cluster, Node, wait_until
from tests.support.programs import program
from tests.support.stores.etcd import etcd_cluster

pytestmark = pytest.mark.suite("stores")
LOGIN = {"username": "vault", "password": "hunter2"}


@contextlib.contextmanager
def nodes_on(block, directory, **variables):
    with Cluster(directory, storage=block, more_environment=variables, is_forked=not variables) as cluster:
        cluster.start()
        yield cluster
    assert "hunter2" not in cluster.logs()


def write_through_all(cluster, value):
    for node in cluster.nodes:
        wait_until(lambda node=node: cluster.write(node, "key", value=value)[0] == 200, f"{node.name} writes")


def wait_for_fault(cluster, text):
    """Wait until every node reports a fault, and return the last report."""

    def report(node):
        status, body = node.request("GET", "sys/health?standbyok=true")
        return status == 503 and text in json.dumps(body) and json.dumps(body)

    return [wait_until(lambda node=node: report(node), f"{node.name} reports {text}") for node in cluster.nodes][-1]


def guard(etcd):
    etcd.add_user("vault", "hunter2", "/vault/")
    etcd.enable_auth()


@pytest.mark.parametrize(
    ("keys", "problem"),
    [(LOGIN | {"password": "hunter22"}, "username or the password"), (LOGIN | {"path": "/other"}, "readwrite")],
)
def test_a_wrong_setting_ends_a_starting_node_with_one_line(tmp_path, keys, problem):
    with etcd_cluster() as etcd:
        guard(etcd)

        done = Node(tmp_path, "a", storage=etcd.block(**keys)).run("server")

    assert done.returncode == 1
    assert problem in done.stderr.splitlines()[-1]
    assert "Traceback" not in done.stderr
    assert "hunter2" not in done.stdout + done.stderr


def test_nodes_serve_while_one_member_is_killed_or_frozen(tmp_path):
    with etcd_cluster(3) as etcd, nodes_on(etcd.block(request_timeout="2s"), tmp_path) as cluster:
        etcd.members[0].stop()
        write_through_all(cluster, "killed")
        etcd.members[0].resume()
        etcd.members[1].freeze()
        write_through_all(cluster, "frozen")

        assert cluster.read(cluster.leader(), "key") == {"value": "frozen"}
        assert [node.end(signal.SIGTERM) for node in cluster.nodes] == [0, 0, 0]


def test_nodes_report_the_quota_and_resume_after_the_documented_steps(tmp_path):
    with etcd_cluster(1, f"--quota-backend-bytes={8 << 20}") as etcd, nodes_on(etcd.block(), tmp_path) as cluster:
        write_through_all(cluster, "before")
        while etcd.members[0].ask("put", "of-another-program", os.urandom(60_000).hex()):
            pass

        wait_for_fault(cluster, "NOSPACE")
        assert cluster.write(cluster.nodes[0], "rejected", value="")[0] == 503
        etcd.ask("compact", "--physical", str(etcd.members[0].status()["header"]["revision"]))
        etcd.ask("defrag", "--cluster")
        etcd.ask("alarm", "disarm")

        for node in cluster.nodes:
            cluster.wait_serving(node)
        assert cluster.read(cluster.leader(), "key") == {"value": "before"}
        write_through_all(cluster, "after")


def wait_until_reads_leave_the_head_alone(cluster, etcd):
    def is_unchanged():  # Background work writes now and then, and a slow leader is challenged.
        before, statuses = etcd.ask("get", "/vault//conclave/head", "--hex"), set()
        for node in cluster.nodes * 5:
            statuses.add(node.request("GET", "secret/data/key", token=cluster.token)[0])
            time.sleep(0.2)
        return statuses == {200} and before and etcd.ask("get", "/vault//conclave/head", "--hex") == before

    wait_until(is_unchanged, "reads add no revision")


@pytest.mark.suite("new-etcd")
def test_health_and_diagnose_warn_of_a_denied_compaction_until_etcd_compacts_by_itself(tmp_path, monkeypatch):
    monkeypatch.setenv("CONCLAVE_TEST_ETCD", str(program("etcdutl").parent))  # Older ones let every user compact.

    def warnings(cluster):
        return {"store_compaction" in str(node.request("GET", "sys/health")[1]) for node in cluster.nodes}

    def diagnosis(cluster):
        return cluster.nodes[0].run("operator", "diagnose").stdout

    with etcd_cluster() as etcd:
        etcd.add_user("vault", "hunter2", "/vault//conclave/")
        etcd.enable_auth()
        assert etcd.members[0].ask("compact", "1", "--user=vault:hunter2") is None
        with nodes_on(etcd.block(**LOGIN), tmp_path) as cluster:
            write_through_all(cluster, "value")
            wait_until_reads_leave_the_head_alone(cluster, etcd)
            wait_until(lambda: warnings(cluster) == {True}, "all nodes warn")
            assert "denies compaction" in diagnosis(cluster)

            etcd.stop()
            etcd.members[0].flags.append("--auto-compaction-retention=1s")
            etcd.resume()

            wait_until(lambda: warnings(cluster) == {False}, "no node warns", 90)
            assert "denies compaction" not in diagnosis(cluster)


def test_a_restored_snapshot_stops_all_nodes_until_the_loss_is_accepted(tmp_path):
    with etcd_cluster() as etcd:
        guard(etcd)
        with nodes_on(etcd.block(**LOGIN), tmp_path) as cluster:
            write_through_all(cluster, "saved")
            etcd.ask("snapshot", "save", tmp_path / "snapshot")
            write_through_all(cluster, "lost")

            etcd.stop()
            etcd.members[0].restore(tmp_path / "snapshot")
            etcd.resume()

            report = wait_for_fault(cluster, "operator take-over")
            assert cluster.nodes[0].request("GET", "secret/data/key", token=cluster.token)[0] == 503
            assert cluster.write(cluster.nodes[1], "key", value="rejected")[0] == 503

            cluster.configure(storage=etcd.block(**LOGIN, accept_data_loss=re.search(r"up to entry (\d+)", report)[1]))
            cluster.restart_nodes()
            cluster.unseal(*cluster.nodes)

            assert cluster.read(cluster.leader(), "key") == {"value": "saved"}
            write_through_all(cluster, "after")
