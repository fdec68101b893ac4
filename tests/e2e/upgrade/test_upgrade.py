"""What a release left behind goes on: its cluster is upgraded node by node under load, and its snapshots are restored."""

import http.client
import random
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.e2e.processes.chaos import VERSIONS_MAX, NodeRuntime, Run
from tests.e2e.processes.load import MOUNT, Load, places_of
from tests.e2e.upgrade.alarms import no_alarm
from tests.e2e.upgrade.released import (
    SNAPSHOT,
    Pack,
    ask,
    cluster_in,
    differences,
    finish_upgrade,
    older_packs,
    packs,
    program_of,
    unpacked,
)
from tests.support.harness import Cluster, Node, wait_until

CLIENTS = 4
"""Enough to notice a gap; more would make a history that takes long to judge."""


def differing(pack: Pack, node: Node, *, last: bool = False) -> list[str]:
    """Send a release's requests to a node, and return where the responses differ; `last` adds single-use ones."""
    found = []
    for question in pack.questions:
        if question.is_asked_once is last:
            token = pack.tokens[question.token]
            found += differences(question, *ask(node, question.method, question.path, question.fields, token))
    return found


def let_lead(cluster: Cluster, node: Node, before_each: Callable[[], None] = lambda: None) -> None:
    """Let leadership move until this node has it. That may take several handovers."""

    def leads() -> bool:
        leader = cluster.leader()
        if leader is not node:
            before_each()
            leader.request("PUT", "sys/step-down", token=cluster.token)
        return cluster.leader() is node

    wait_until(leads, f"{node.name} leads")


def use_a_new_token(cluster: Cluster) -> str:
    """Create a token, find it on every node by its text and by its accessor, and return it."""
    auth = ask(cluster.leader(), "POST", "auth/token/create", {"ttl": "1h"}, cluster.token)[1]["auth"]
    token, named = str(auth["client_token"]), {"accessor": auth["accessor"]}
    for node in cluster.nodes:
        assert ask(node, "POST", "auth/token/lookup-accessor", named, token)[0] == 200
    assert ask(cluster.leader(), "POST", "auth/token/revoke-accessor", named, cluster.token)[0] == 204
    return token


def use_a_namespace(cluster: Cluster) -> None:
    """Create a namespace with a secret through a standby, and read it on every node with the release's root token."""
    writes = {"sys/namespaces/first": {}, "first/sys/mounts/kv": {"type": "kv"}, "first/kv/a": {"k": "v"}}
    for path, fields in writes.items():
        assert ask(cluster.standbys()[0], "POST", path, fields, cluster.token)[0] in (200, 204)
    for node in cluster.nodes:
        assert ask(node, "GET", "first/kv/a", None, cluster.token)[1]["data"] == {"k": "v"}


def lose_a_node_and_restart_the_others(cluster: Cluster) -> None:
    """Stop the first node. Afterwards, no running node has heard from it."""
    for node in cluster.nodes:
        node.end(signal.SIGTERM)
    cluster.start_nodes(cluster.nodes[1:])
    cluster.unseal(*cluster.nodes[1:])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("packed", "watched_seconds"),
    [
        *((packed, 0) for packed in packs()[:-1]),
        (packs()[-1], 5),
        pytest.param(packs()[-1], 70, marks=pytest.mark.long),
    ],
    ids=lambda value: Path(str(value)).name.partition(".")[0],
)
def test_a_released_cluster_is_upgraded_node_by_node_under_load(
    packed: Path, watched_seconds: int, tmp_path: Path
) -> None:
    pack, cluster = unpacked(packed, tmp_path), cluster_in(tmp_path)
    cluster.key, cluster.token = pack.key, pack.tokens["root"]
    try:
        cluster.start_nodes()
        cluster.unseal(*cluster.nodes)
        keep_all = {"max_versions": VERSIONS_MAX}  # of what the load writes, to be judged
        assert cluster.leader().request("POST", f"{MOUNT}/config", keep_all, cluster.token)[0] in (200, 204)
        load = Load(places_of(cluster.nodes), cluster.token, canary="canary-of-an-upgrade", seed=1, clients=CLIENTS)
        with load, no_alarm(cluster.nodes):
            run = Run(cluster, load, None, NodeRuntime({}, {}, {}), random.Random(1))
            run.cluster.wait_whole()
            assert differing(pack, cluster.leader()) == []
            for node in [*cluster.standbys(), cluster.leader()]:
                with run.fault("upgrade", node):
                    assert node.end(signal.SIGTERM) == 0
                    node.more_environment = {}
                    run.restart(node)
                    run.cluster.wait_whole()
                let_lead(cluster, node)  # by turns an old node follows a new one, and a new one an old one
                assert [differing(pack, each) for each in cluster.nodes] == [[], [], []]
                use_a_new_token(cluster)
            finish_upgrade(cluster)
            token = use_a_new_token(cluster)
            assert token.startswith("hvs.B")  # a bucketed token; the old nodes would have rejected one
            with run.fault("first namespace", cluster.leader()):
                use_a_namespace(cluster)
            time.sleep(watched_seconds)  # There is no event to wait for: nothing may happen.
            verdict = run.finish()
        assert differing(pack, cluster.leader(), last=True) == []
        lose_a_node_and_restart_the_others(cluster)
        assert ask(cluster.leader(), "POST", "sys/mounts/pki", {"type": "pki"}, cluster.token)[0] == 204
        cluster.stop()
        cluster.configure(more_environment=program_of(tmp_path))
        if packed in older_packs():
            ends = cluster.at_once(lambda node: node.run("server"))
            assert [(each.returncode, "a newer version wrote it" in each.stderr) for each in ends] == [(1, True)] * 3
        else:
            cluster.start_nodes()
            cluster.unseal(*cluster.nodes)
            assert ask(cluster.leader(), "GET", "first/kv/a", None, cluster.token)[1]["data"] == {"k": "v"}
    finally:
        cluster.stop()

    assert verdict.complaints == []
    assert [event.failed for event in verdict.events] == [[], [], [], []]


def restore(node: Node, snapshot: bytes, token: str, route: str = "snapshot-force") -> tuple[int, bytes]:
    """Let a snapshot replace everything; by default also one of another vault."""
    connection = http.client.HTTPConnection("127.0.0.1", node.api_port, timeout=20)
    try:
        connection.request("POST", f"/v1/sys/storage/raft/{route}", snapshot, {"X-Vault-Token": token})
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


@pytest.mark.slow
@pytest.mark.parametrize("packed", packs(), ids=lambda path: path.name.partition(".")[0])
def test_a_released_snapshot_is_restored(packed: Path, tmp_path: Path) -> None:
    pack, cluster = unpacked(packed, tmp_path), cluster_in(tmp_path)
    node = cluster.nodes[0]
    node.configure(data=tmp_path / "data-new")
    try:
        node.start()
        cluster.initialize()
        status, response = restore(node, (tmp_path / SNAPSHOT).read_bytes(), cluster.token)
        assert status == 204, response
        cluster.key, cluster.token = pack.key, pack.tokens["root"]
        cluster.unseal(node)

        assert differing(pack, node) == []
    finally:
        cluster.stop()
