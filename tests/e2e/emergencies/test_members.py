"""Members that are sealed, down or new, and clusters in which nothing is wrong."""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.processes.faults import wipe
from tests.support.harness import wait_until

pytestmark = pytest.mark.suite("emergencies")


def test_a_sealed_node_is_unsealed(deploy):
    cluster, operator = deploy("sealed", 3)
    first, second = cluster.standbys()
    first.end()
    first.start()

    operator.sees("sealed", f"Node {first.name} is sealed")
    assert not first.status()["sealed"]
    second.end()
    second.start()
    assert [each["name"] for each in operator.at(second).status()["faults"]] == ["sealed"]
    operator.run("journalctl", "unseal")

    operator.sees_health()


def test_a_lost_node_is_replaced(deploy):
    cluster, operator = deploy("node-lost", 3)
    first, _, lost = cluster.nodes
    lost.end()
    lost.key_file.chmod(0o644)
    lost.configure(retry_join=[first])

    operator.at(lost).sees("no_response", "connection refused")
    operator.at(first).sees("unreachable", "node-3")
    operator.at(lost).run("journalctl")
    assert "is readable" in operator.run("diagnose", code=2)  # It warns of the mode of the test's key file.
    operator.at(first).run("remove-peer")
    operator.at(lost).run("systemctl stop", "mv ", "systemctl start")
    wait_until(lambda: lost.status()["initialized"], "it has found the cluster")
    operator.run("unseal")

    operator.sees_health()
    assert len(operator.last["members"]) == 3


def test_a_crashed_leader_on_a_store_is_missed_until_it_returns(deploy, store):
    cluster, operator = deploy("node-lost", 2, storage=store[1])
    lost, (other,) = cluster.leader(), cluster.standbys()
    lost.end()

    operator.at(other).sees("unreachable", "without shutting down")
    operator.at(lost).run("systemctl start")
    wait_until(lambda: lost.status().get("initialized"), "it has loaded the state")
    operator.run("unseal")

    operator.sees_health()


def test_a_majority_that_returns_elects_a_leader(deploy):
    cluster, operator = deploy("no-leader", 3)
    stopped = cluster.standbys()
    for node in stopped:
        node.end()

    operator.sees("no_leader", "majority of the voters")
    assert "(no_leader)" in operator.run("-address", code=2)
    for node in stopped:
        operator.at(node).run("systemctl start", "unseal")

    operator.sees_health()


def test_the_survivor_of_a_lost_majority_becomes_a_cluster(deploy):
    cluster, operator = deploy("majority-lost", 3)
    lost = cluster.standbys()
    for node in lost:
        node.end()
        wipe(node.data)

    operator.sees("no_leader", "majority of the voters")
    assert "Last Term" in operator.run("systemctl stop", "raft recover")
    operator.run("-apply", "systemctl start", "unseal")
    operator.wait(lambda status: [each["name"] for each in status["faults"]] == ["lost_writes"], "it asks")
    operator.run("take-over")
    for node in lost:
        node.start()
        cluster.join(node, operator.node)

    operator.sees_health()
    assert cluster.read(lost[0], "app") == {"password": "first"}


def test_a_node_joins_once_it_trusts_the_cluster(deploy, machines):
    cluster, operator = deploy("cannot-join")
    (new,) = machines(name="new", more_raft=f'retry_join {{ leader_api_addr = "{operator.node.address}" }}').nodes
    new.start()

    operator.at(new).sees("join", "is not trusted")
    new.configure(more_raft="", retry_join=cluster.nodes)
    operator.run("systemctl restart")
    wait_until(lambda: new.status()["initialized"], "it has found the cluster")
    operator.run("unseal")

    operator.sees_health()
    assert len(operator.last["members"]) == 2


def test_frequent_elections_are_a_fault(deploy):
    cluster, operator = deploy("slow", 3)

    def freeze_leader(status):
        if status["faults"]:
            return True
        leader, others = cluster.leader(), cluster.standbys()
        leader.send(signal.SIGSTOP)
        wait_until(lambda: any(node.is_active() for node in others), "another node leads", poll_seconds=0.2)
        leader.send(signal.SIGCONT)
        cluster.wait_whole()
        return False

    operator.wait(freeze_leader, "the elections are noticed")

    operator.sees("elections", "elected 3 times")
    assert "state changed" in operator.run("journalctl")
    cluster.configure(more_raft="performance_multiplier = 2")
    cluster.restart_nodes()
    cluster.unseal(*cluster.nodes)
    operator.sees_health()


@pytest.mark.parametrize("store", ["raft", "postgresql", "etcd"], indirect=True)
def test_load_and_a_rolling_restart_ask_for_no_repair(deploy, store, stack):
    cluster, operator = deploy("slow", 3, storage=store[1])
    is_done, written, faults = threading.Event(), [], []

    def write(node):
        while not is_done.wait(0.01):
            written.append(cluster.write(node, node.name, value="x")[0])

    threads = stack.enter_context(ThreadPoolExecutor())
    stack.callback(is_done.set)
    threads.map(write, cluster.nodes)
    operator.wait(lambda status: faults.extend(status["faults"]) or written.count(200) > 300, "there is load")
    for position, node in enumerate(cluster.nodes):  # The leader is first, which causes the most elections.
        operator.at(cluster.nodes[position - 1])
        node.end(signal.SIGTERM)
        faults.extend(operator.status()["faults"])
        node.start()
        faults.extend(operator.status()["faults"])
        cluster.enter_key(node)
        operator.wait(lambda status: faults.extend(status["faults"]) or status["state"] == "healthy", "it is back")

    assert faults == []
