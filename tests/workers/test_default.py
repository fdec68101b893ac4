"""A real node without a number of workers."""

import contextlib
import os
import signal
import socket
import sys

import pytest

from tests.support.harness import Cluster, Node, wait_until
from tests.workers.processes import Line, children, lines_to, open_files

pytestmark = pytest.mark.servers
TWO_CORES = (
    "from conclave.config import cpu_count as c; os.sched_getaffinity = lambda _: {0, 1}; c._groups = lambda _: ()"
)
NO_FORK = "def fork(): raise PermissionError(1, 'Operation not permitted')\nos.fork = fork"


def program_after(*statements):
    return [
        sys.executable,
        "-c",
        "\n".join(["import os, runpy", *statements, "runpy.run_module('conclave', run_name='__main__')"]),
    ]


@pytest.fixture
def cores():
    return 2


@pytest.fixture
def cluster(tmp_path, cores):
    cluster = Cluster(tmp_path, "a")
    (node,) = cluster.nodes
    node.program = program_after(TWO_CORES, f"os.sched_getaffinity = lambda _: set(range({cores}))")
    node.more_environment = {"VAULT_WORKERS": ""}
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()
    assert "Traceback" not in node.log.read_text()


@pytest.mark.parametrize(("cores", "prepares"), [(2, False), (3, True)])
def test_workers_prepare_writes_only_with_enough_cores(cluster, cores, prepares):
    with lines_to(cluster.nodes[0], cluster.token, cores) as lines:
        for number in range(20):
            lines[1].ok("POST", f"secret/data/{number}", {"data": {}})
        metrics = lines[0].ok("GET", "sys/metrics?format=prometheus")

    assert (b'origin="worker"' in metrics) == prepares


def test_a_burst_of_connections_is_spread_over_the_processes(cluster):
    (node,) = cluster.nodes

    def is_spread(worker):
        with contextlib.ExitStack() as stack:
            before = len(open_files(worker))
            for _ in range(200):
                stack.enter_context(socket.create_connection((node.host, node.api_port)))
            node.status()
            return 80 <= len(open_files(worker)) - before <= 120

    with lines_to(node, cluster.token, 2) as lines:  # On a busy machine, a process may miss its turns.
        wait_until(lambda: is_spread(lines[1].pid), "the worker has taken about half")


def test_a_hung_worker_neither_blocks_clients_nor_keeps_a_stopping_node_listening(cluster):
    (node,) = cluster.nodes

    def is_refused():
        with socket.socket() as probe:
            return probe.connect_ex((node.host, node.api_port)) != 0

    with lines_to(node, cluster.token, 2) as lines, contextlib.ExitStack() as stack:
        os.kill(lines[1].pid, signal.SIGSTOP)
        for _ in range(5):
            stack.callback(Line(node, cluster.token).connection.close)
        node.send(signal.SIGTERM)
        wait_until(is_refused, "the port is closed")

        assert children(node.process.pid) == [lines[1].pid]


@pytest.mark.parametrize("workers", ["", "2"])
def test_only_the_default_falls_back_to_one_process_in_a_sandbox(tmp_path, workers):
    node = Node(tmp_path, "a", program=program_after(TWO_CORES, NO_FORK), more_environment={"VAULT_WORKERS": workers})
    try:
        if workers:
            with pytest.raises(AssertionError, match="workers cannot be started: Operation not permitted"):
                node.start()
        else:
            node.start()
            assert children(node.process.pid) == []
            assert "Workers: 1" in node.log.read_text()
    finally:
        node.end()
