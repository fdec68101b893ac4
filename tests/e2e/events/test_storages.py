"""Events on every kind of storage: both protocols deliver each write once, and cursors outlast the nodes."""

import asyncio
import contextlib
import subprocess

import pytest

from tests.e2e.events.streams import SSE, WEBSOCKET, messages
from tests.e2e.processes.chaos import running
from tests.support.harness import WAIT_SECONDS_MAX, Cluster, Node, conclave, environment, wait_until
from tests.support.stores.etcd import EtcdCluster
from tests.support.stores.postgresql import PostgresStore, storage_block

pytestmark = pytest.mark.suite("events")


@pytest.fixture(params=["file", "postgresql", "etcd"])
def site(request, tmp_path):
    with contextlib.ExitStack() as stack:
        block, names = f'storage "file" {{\n  path = "{tmp_path}/data"\n}}\n', "a"
        if request.param == "postgresql":
            postgres = PostgresStore()
            stack.callback(postgres.remove)
            block, names = storage_block(postgres.new_url()), "ab"
        elif request.param == "etcd":
            etcd = EtcdCluster(1)
            stack.callback(etcd.remove)
            etcd.resume()
            block, names = etcd.block(), "ab"
        yield stack.enter_context(Cluster(tmp_path, names, storage=block, is_forked=True))


def received(protocol, node, token, count, cursor="", then=lambda: None):
    """Subscribe, call `then`, and return the paths of the next events and the last cursor."""

    async def receive():
        paths = []
        stream = messages(protocol, node.api_port, token, "kv*", cursor)
        async with asyncio.timeout(WAIT_SECONDS_MAX), contextlib.aclosing(stream):
            message = await anext(stream)
            then()
            while len(paths) < count:
                message = await anext(stream)
                paths += [message.event["data"]["event"]["metadata"]["path"]] if message.event else []
        return paths, message.cursor

    return asyncio.run(receive())


def test_a_cursor_outlasts_all_nodes(site):
    def write(*names):
        for name in names:
            site.insist(site.nodes[0], "POST", f"kv/data/{name}", {"data": {"v": 1}})

    site.start(kv_version=1)
    site.insist(site.nodes[0], "POST", "sys/mounts/kv", {"type": "kv-v2"})
    first, cursor = received(SSE, site.nodes[-1], site.token, 2, then=lambda: write("a", "b", "c"))
    site.restart_nodes()
    for node in site.nodes:
        wait_until(lambda node=node: node.status().get("initialized"), f"{node.name} has loaded its state")
    site.unseal(*site.nodes)
    write("d")

    assert first == ["kv/data/a", "kv/data/b"]
    for node in site.nodes:
        for protocol in (SSE, WEBSOCKET):
            assert received(protocol, node, site.token, 2, cursor)[0] == ["kv/data/c", "kv/data/d"]


def test_a_development_server_has_events(tmp_path):
    node = Node(tmp_path, "dev")
    command = conclave("server", "-dev", "-dev-root-token-id=root", f"-dev-listen-address=127.0.0.1:{node.api_port}")

    def write():
        assert node.request("POST", "secret/data/a", {"data": {"v": 1}}, "root")[0] == 200

    with subprocess.Popen(command, env=environment(tmp_path), stdout=subprocess.DEVNULL) as server:
        try:
            wait_until(lambda: node.request("GET", "secret/config", token="root")[0] == 200, "the server is ready")
            for protocol in (SSE, WEBSOCKET):
                assert received(protocol, node, "root", 1, then=write)[0] == ["secret/data/a"]
        finally:
            server.kill()


def test_subscribers_on_raft_get_exactly_the_writes_while_nodes_fail(tmp_path):
    with running(tmp_path, seed=6, has_subscribers=True) as run:
        run.harm_seconds = 0.6
        run.kill(run.cluster.leader())
        run.cut_off(run.cluster.leader())
        run.kill_all()
        verdict = run.finish()

    assert verdict.complaints == []
