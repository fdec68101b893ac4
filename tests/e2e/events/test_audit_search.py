"""Three nodes with workers search their own logs, through rotations and a failover."""

import signal
import subprocess

import pytest

from tests.support.harness import Cluster, wait_until
from tests.support.programs import program

pytestmark = [pytest.mark.suite("events"), pytest.mark.programs("logrotate")]
DEVICE = 'audit "file" "{0}" {{\n options {{\n file_path = "/proc/self/cwd/{0}.log"\n chain = "{1}"\n }}\n}}\n'
RULE = "{}/*.log {{\n rotate 9\n nocreate\n compress\n delaycompress\n}}\n"


def rotate(node):
    rule = node.working_directory / "rule"
    rule.touch(0o600)
    rule.write_text(RULE.format(rule.parent))
    subprocess.run([program("logrotate"), "--force", "--state=state", rule], cwd=rule.parent, check=True)
    reloads = node.log.read_text().count("reloaded: ")
    node.send(signal.SIGHUP)
    wait_until(lambda: node.log.read_text().count("reloaded: ") > reloads, "it has reloaded")


def read_everywhere(cluster):
    nodes = cluster.alive() * 5
    return [cluster.insist(node, "GET", "secret/data/x")["request_id"] for node in nodes]


def search(cluster, node):
    data = cluster.insist(node, "GET", "sys/audit-search?path=secret/x&operation=read")["data"]
    return sorted(each["request_id"] for each in data["requests"] if each["outcome"] == "ok"), data["incomplete"]


def test_the_search_finds_exactly_the_reads_and_names_what_it_lacks(tmp_path):
    devices = DEVICE.format("plain", "false") + DEVICE.format("chained", "true")
    with Cluster(tmp_path, workers=2, more_config=devices) as cluster:
        for node in cluster.nodes:
            node.working_directory = tmp_path / node.name
            node.working_directory.mkdir(0o700)
        cluster.start()
        wait_until(lambda: len(list(tmp_path.glob("?/*.log"))) == 6, "the devices are open")
        cluster.insist(cluster.standbys()[0], "PUT", "secret/data/x", {"data": {"k": "v"}})
        reads = []
        for _ in range(2):
            reads += read_everywhere(cluster)
            for node in cluster.nodes:
                rotate(node)
        (old := cluster.leader()).end(signal.SIGKILL)
        reads += read_everywhere(cluster)

        assert search(cluster, cluster.leader())[1] == [
            f"Node {old.name} did not respond, so its log was not searched."
        ]

        old.start()
        wait_until(lambda: "is sealed" in str(search(cluster, cluster.leader())[1]), "it is named as sealed")
        cluster.unseal(old)
        cluster.wait_whole()
        reads += read_everywhere(cluster)

        for node in cluster.nodes:
            assert search(cluster, node) == (sorted(reads), [])

        for file in tmp_path.glob("b/*.log.1"):
            file.unlink()

        assert ["on node b lacks" in each for each in search(cluster, old)[1]] == [True, True]
