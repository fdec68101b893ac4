"""Reports with real processes: reads on every node and worker, clean stops, metrics, and the command line."""

import contextlib
import json
import signal
import subprocess

import pytest

from tests.support.harness import conclave, environment, started, wait_until
from tests.workers.processes import Line, lines_to

pytestmark = pytest.mark.suite("events")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with started(tmp_path_factory.mktemp("reports"), workers=2) as running:
        yield running


def ask(cluster, *request):
    line = Line(cluster.leader(), cluster.token)
    with contextlib.closing(line.connection):
        return line.ok(*request)


def is_recorded(cluster, name):
    return "last_read_time" in ask(cluster, "GET", f"secret/metadata/{name}")["data"]


def read_in_every_process(cluster, nodes, folder):
    """Write and read one secret in each process, and return their names."""
    with contextlib.ExitStack() as stack:
        lines = [line for node in nodes for line in stack.enter_context(lines_to(node, cluster.token, 2))]
        for line in lines:
            line.ok("POST", f"secret/data/{folder}/{line.pid}", {"data": {"k": "v"}})
            line.ok("GET", f"secret/data/{folder}/{line.pid}")
        return [f"{folder}/{line.pid}" for line in lines]


def test_reads_of_every_process_reach_the_report_and_the_metrics(cluster):
    settings = {"record_reads": True, "flush_interval": 1, "metrics_interval": 1, "unused_for": 0}
    ask(cluster, "POST", "sys/reports/config", settings)
    ask(cluster, "POST", "secret/data/all/idle", {"data": {"k": "v"}})

    names = read_in_every_process(cluster, cluster.nodes, "all")

    wait_until(lambda: all(is_recorded(cluster, name) for name in names), "all reads are recorded")
    for node in cluster.nodes:
        _, report = node.request("GET", "sys/reports/findings?path=secret/all/", token=cluster.token)
        assert [each["path"] for each in report["data"]["findings"]] == ["secret/all/idle"]
    counted = b'vault_reports_findings{kind="unused-secret"} 1'
    wait_until(lambda: counted in ask(cluster, "GET", "sys/metrics?format=prometheus"), "the leader has counted")


@pytest.mark.parametrize("role", ["standby", "leader"])
def test_a_clean_stop_stores_the_notes(cluster, role):
    ask(cluster, "POST", "sys/reports/config", {"record_reads": True, "flush_interval": "1h"})
    node = cluster.leader() if role == "leader" else cluster.standbys()[0]
    names = read_in_every_process(cluster, [node], role)

    assert node.end(signal.SIGTERM) == 0

    assert all(is_recorded(cluster, name) for name in names)
    node.start()
    cluster.unseal(node)
    cluster.wait_whole()


def test_an_export_and_an_import_carry_the_deadlines_into_the_report(cluster, tmp_path):
    variables = environment(tmp_path, VAULT_ADDR=cluster.standbys()[0].address, VAULT_TOKEN=cluster.token)

    def run(*words):
        return subprocess.run(conclave(*words), env=variables, capture_output=True, text=True, check=True).stdout

    run("kv", "put", "secret/from/a", "k=v")
    run("kv", "metadata", "put", "-owner=ops", "-expire-time=2020-01-01", "-rotation-period=90d", "secret/from/a")
    (tmp_path / "export").write_text(run("kv", "export", "secret/from"))

    run("kv", "import", "secret/to", str(tmp_path / "export"))
    run("kv", "metadata", "patch", "-owner=", "secret/from/a")

    (found,) = json.loads(run("report", "-format=json", "-owner=ops", "-kind=expired-secret"))["findings"]
    assert (found["path"], found["due_time"]) == ("secret/to/a", "2020-01-01T00:00:00Z")
    assert "2160h" in run("kv", "metadata", "get", "secret/to/a")
