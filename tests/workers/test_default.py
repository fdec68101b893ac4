"""A real node without a number of workers."""

import contextlib
import sys

import pytest

from conclave.api.moving import TO_MAIN, TO_WORKER
from tests.support.harness import Cluster, Node, wait_until
from tests.workers.processes import Line, children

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


def test_a_connection_follows_its_requests_between_the_processes(tmp_path):
    cluster = Cluster(tmp_path, "a")
    (node,) = cluster.nodes
    node.program, node.more_environment = program_after(TWO_CORES), {"VAULT_WORKERS": ""}
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start()
        write, read = ("POST", "secret/data/a", {"data": {}}), ("GET", "auth/token/lookup-self")

        def is_in_main_after(line, count, request):
            for _ in range(count):
                line.ok(*request)
            return line.holder() == node.process.pid

        def new_line_at_worker():
            line = Line(node, cluster.token)
            stack.callback(line.connection.close)
            return not is_in_main_after(line, 8, read) and line

        line = wait_until(new_line_at_worker, "a new reader has gone to the worker")
        wait_until(lambda: is_in_main_after(line, TO_MAIN.score_to_move, write), "the writer has returned")
        wait_until(lambda: not is_in_main_after(line, TO_WORKER.score_to_move, read), "the reader has moved again")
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
