"""A real node without a number of workers."""

import contextlib
import sys

import pytest

from conclave.api.moving import TO_MAIN, TO_WORKER
from tests.e2e.processes.nodes import Cluster, Node, wait_until
from tests.workers.processes import children, lines_to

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


def test_a_connection_follows_its_requests_between_the_processes(tmp_path):
    cluster = Cluster(tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.program, node.more_environment = program_after(TWO_CORES), {"VAULT_WORKERS": ""}
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start()
        _, line = stack.enter_context(lines_to(node, cluster.token, 2))

        def holder_after(count, *request):
            for _ in range(count):
                line.ok(*request)
            return line.holder()

        write, read = ("POST", "secret/data/a", {"data": {}}), ("GET", "secret/data/a")
        wait_until(lambda: holder_after(TO_MAIN.score_to_move, *write) == node.process.pid, "the writer has moved")
        wait_until(lambda: holder_after(TO_WORKER.score_to_move, *read) == line.pid, "the reader has moved")
    assert "Traceback" not in node.log.read_text()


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
