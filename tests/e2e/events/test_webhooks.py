"""Webhooks on real nodes: the examples of the guide, the death of the leader, a restore, and an external store."""

import re
import signal
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
from standardwebhooks import Webhook

from tests.support.harness import Cluster, environment, free_ports, wait_until
from tests.support.manual import administrator, check_output, follow
from tests.support.receivers import receiving
from tests.support.stores.postgresql import PostgresStore, storage_block

pytestmark = pytest.mark.suite("events")
GUIDE = (Path(__file__).resolve().parents[3] / "docs/guides/operate/webhooks.md").read_text("utf-8")
HOOK = "sys/events/webhooks/app"


def blocks(kind):
    return re.findall(rf"^```{kind}\n(.*?)^```", GUIDE, re.DOTALL | re.MULTILINE)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """The nodes start without allowed addresses, and get one at SIGHUP."""
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    try:
        cluster.start()
        status, response = cluster.nodes[1].request("PUT", HOOK, {"url": "http://127.0.0.1:1"}, cluster.token)
        assert (status, "allowed_addresses" in response["errors"][0]) == (400, True)
        for node in cluster.nodes:
            node.configure(more_config=blocks("hcl")[0])
            node.send(signal.SIGHUP)
        wait_until(lambda: all("reloaded" in node.log.read_text() for node in cluster.nodes), "the nodes reload")
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def receiver(cluster):
    with receiving() as receiver:
        yield receiver
        cluster.leader().request("DELETE", HOOK, token=cluster.token)


def create(cluster, receiver):
    fields = {"url": receiver.url, "event_types": "kv-v2/data-write"}
    status, response = cluster.standbys()[0].request("PUT", HOOK, fields, cluster.token)
    assert status == 200, response
    return Webhook(response["data"]["secret"])


def status_of(cluster):
    return cluster.standbys()[0].request("GET", f"{HOOK}/status", token=cluster.token)[1]["data"]


def put(cluster, names):
    leader = cluster.leader()
    assert [cluster.write(leader, name, value="v")[0] for name in names] == [200] * len(names)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def test_the_receiver_of_the_guide_prints_what_the_page_says(cluster, tmp_path):
    (port,) = free_ports(1)
    creation, *others = (code.replace("9000", str(port)) for code in blocks("sh"))
    address = cluster.standbys()[0].address
    variables = environment(tmp_path, VAULT_ADDR=address, VAULT_TOKEN=administrator(address, cluster.token))
    program, printed = blocks("python")[0].replace("9000", str(port)), tmp_path / "printed"

    follow(creation, variables)
    with (
        printed.open("w") as out,
        subprocess.Popen([sys.executable, "-c", program], cwd=tmp_path, stdout=out) as process,
    ):
        try:
            wait_until(lambda: is_listening(port), "the receiver listens")
            check_output("guides/operate/webhooks.md", follow("".join(others), variables).stdout)
            wait_until(lambda: printed.read_text() == blocks("text")[1], "the receiver prints the events")
        finally:
            process.kill()
            cluster.leader().request("DELETE", "sys/events/webhooks/deploy", token=cluster.token)


def test_all_events_arrive_in_order_when_the_leader_dies_during_a_delivery(cluster, receiver):
    verifier, names = create(cluster, receiver), [f"secret{number}" for number in range(60)]
    put(cluster, names[:20])
    wait_until(lambda: len(receiver.requests) == 20, "the first events arrive")
    wait_until(lambda: status_of(cluster)["last_delivered_id"] == receiver.requests[-1].id, "the cursor is saved")
    receiver.is_responding.clear()
    put(cluster, names[20:40])
    wait_until(lambda: names[20] in receiver.names, "a delivery is in progress")

    dead = cluster.leader()
    dead.end()
    receiver.is_responding.set()
    put(cluster, names[40:])

    wait_until(lambda: names[-1] in receiver.names, "the last event arrives")
    assert receiver.names == [*names[:21], *names[20:]]
    assert [verifier.verify(each.body, each.headers)["id"] for each in receiver.requests] == [
        each.id for each in receiver.requests
    ]
    dead.start()
    cluster.unseal(dead)


def test_the_receiver_is_told_of_a_restore(cluster, receiver):
    create(cluster, receiver)
    url, headers = f"{cluster.leader().address}/v1/sys/storage/raft/snapshot", {"X-Vault-Token": cluster.token}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(url, headers=headers)) as download:
        snapshot = download.read()
    put(cluster, ["undone"])
    wait_until(lambda: receiver.requests, "the event arrives")

    opener.open(urllib.request.Request(url, snapshot, headers)).close()
    put(cluster, ["later"])

    wait_until(lambda: "later" in receiver.names, "the later event arrives")
    assert [each.type for each in receiver.requests] == ["kv-v2/data-write", "webhook/gap", "kv-v2/data-write"]
    wait_until(lambda: (status_of(cluster)["gap"] or {}).get("delivered"), "the status shows the gap")


def test_waiting_events_outlast_all_nodes_on_an_external_store(tmp_path, request):
    postgres = PostgresStore()
    request.addfinalizer(postgres.remove)
    block = storage_block(postgres.new_url())
    with (
        receiving() as receiver,
        Cluster(tmp_path, "ab", more_config=blocks("hcl")[0], storage=block, is_forked=True) as site,
    ):
        site.start(kv_version=1)
        site.insist(site.standbys()[0], "PUT", HOOK, {"url": receiver.url, "paths": "secret/*"})
        receiver.is_responding.clear()
        for name in "abc":
            site.insist(site.standbys()[0], "PUT", f"secret/{name}", {"value": "v"})
        wait_until(lambda: receiver.requests, "a delivery is in progress")

        site.restart_nodes()
        receiver.is_responding.set()
        for node in site.nodes:
            wait_until(lambda node=node: node.status().get("initialized"), f"{node.name} has loaded its state")
        site.unseal(*site.nodes)

        wait_until(lambda: "c" in receiver.names, "the last event arrives")
        assert list(dict.fromkeys(receiver.names)) == ["a", "b", "c"]
