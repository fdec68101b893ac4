"""Nodes on etcd, in the situations of docs/guides/operate/etcd.md."""

import contextlib
import json
import os
import re
import signal
import subprocess

import pytest

from tests.e2e.processes.nodes import Cluster, Node, conclave, wait_until
from tests.support.stores.etcd import etcd_cluster

LOGIN = {"username": "vault", "password": "hunter2"}


def configure(node, block):
    node.config.write_text(block + node.config.read_text().partition("}\n")[2])


@contextlib.contextmanager
def nodes_on(block, directory):
    cluster = Cluster(directory)
    try:
        for node in cluster.nodes:
            configure(node, block)
            node.more_environment = {"TMPDIR": str(directory)}
            node.start()
        cluster.initialize()
        unseal_all(cluster)
        mount = {"type": "kv", "options": {"version": "2"}}
        wait_until(
            lambda: cluster.leader().request("POST", "sys/mounts/secret", mount, cluster.token)[0] == 204, "mount"
        )
        yield cluster
    finally:
        cluster.stop()
    for node in cluster.nodes:
        assert "Traceback" not in node.log.read_text()
        assert "hunter2" not in node.log.read_text()


def unseal_all(cluster):
    for node in cluster.nodes:
        wait_until(lambda node=node: node.request("GET", "sys/init")[1].get("initialized"), "it has loaded the state")
        cluster.unseal(node)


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
    node = Node(tmp_path, "a")
    with etcd_cluster() as etcd:
        guard(etcd)
        configure(node, etcd.block(**keys))

        done = subprocess.run(
            conclave("server", f"-config={node.config}"), capture_output=True, text=True, timeout=60, check=False
        )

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

            report = wait_for_fault(cluster, "accept_data_loss")
            assert cluster.nodes[0].request("GET", "secret/data/key", token=cluster.token)[0] == 503
            assert cluster.write(cluster.nodes[1], "key", value="rejected")[0] == 503

            cluster.stop()
            for node in cluster.nodes:
                configure(node, etcd.block(**LOGIN, accept_data_loss=re.search(r"loss = (\d+)", report)[1]))
                node.start()
            unseal_all(cluster)

            assert cluster.read(cluster.leader(), "key") == {"value": "saved"}
            write_through_all(cluster, "after")
