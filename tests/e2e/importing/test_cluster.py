"""Imports into three nodes, while the command or the leader is killed. Each round starts from a restored empty state."""

import contextlib
import os
import random
import subprocess

import httpx
import pytest

from tests.e2e.importing.multiplied import SECRET, Original, secret_name, token_text
from tests.support.harness import Cluster, Node, conclave, wait_until

pytestmark = pytest.mark.suite("import")
SEED = int(os.environ.get("IMPORT_SEED") or random.SystemRandom().randrange(1 << 32))
COUNT = 10_000
ROUNDS = 20
PHASES = ("receiving", "translating", "committing")


class Importing:
    """A large snapshot, with a token that expires as soon as it is imported."""

    def __init__(self, directory):
        self.snapshot = directory / "source.snap"
        self.shares = Original(directory, self._prepare).write(self.snapshot, COUNT)

    def _prepare(self, source):
        source.write("auth/token/create", ttl="2s")

    @contextlib.contextmanager
    def command(self, node, token):
        environment = {**os.environ, "VAULT_ADDR": node.address, "VAULT_TOKEN": token}
        words = conclave("operator", "import", f"-unseal-keys-file={self.shares}", str(self.snapshot))
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(words, env=environment, text=True, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()

    def run(self, node, token):
        with self.command(node, token) as process:
            output = process.communicate()[0]
        assert process.returncode == 0, output


@pytest.fixture(scope="module")
def importing(tmp_path_factory):
    return Importing(tmp_path_factory.mktemp("source"))


@pytest.fixture(scope="module", params=["1", "2"], ids=["one worker", "two workers"])
def prepared(request, tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("cluster"), workers=request.param)
    try:
        cluster.start()
        assert cluster.write(cluster.leader(), "own", kept="yes")[0] == 200
        yield cluster, snapshot_request(cluster, "GET").content, request.param
    finally:
        cluster.stop()
    assert [node.name for node in cluster.nodes if "Traceback" in node.log.read_text()] == []


@pytest.fixture
def cluster(prepared):
    cluster, empty, _ = prepared
    snapshot_request(cluster, "POST", empty)
    return cluster


def snapshot_request(cluster, method, content=None):
    url, headers = f"{cluster.leader().address}/v1/sys/storage/raft/snapshot", {"X-Vault-Token": cluster.token}
    return httpx.request(method, url, content=content, headers=headers, trust_env=False, timeout=60).raise_for_status()


def status(node, token):
    code, response = node.request("GET", "sys/import", token=token)
    return response["data"] if code == 200 else None


def view_of(node, token):
    """Return the responses that show whether a node has the import."""
    numbers = (1, COUNT // 2, COUNT - 1)
    secrets = [node.request("GET", f"moved/data/{secret_name(each)}", token=token) for each in numbers]
    return {
        "secrets": [code == 200 and response["data"]["data"] for code, response in secrets],
        "tokens": [node.request("GET", "auth/token/lookup-self", token=token_text(each))[0] for each in numbers],
        "is mounted": "moved/" in node.request("GET", "sys/mounts", token=token)[1]["data"],
        "accessors": len(node.request("LIST", "auth/token/accessors", token=token)[1]["data"]["keys"]),
        "own": node.request("GET", "secret/data/own", token=token)[0],
    }


NOTHING = {"secrets": [False] * 3, "tokens": [403] * 3, "is mounted": False, "accessors": 1, "own": 200}
EVERYTHING = {"secrets": [SECRET] * 3, "tokens": [200] * 3, "is mounted": True, "accessors": COUNT + 2, "own": 200}
"""With both root tokens, and without the token that has expired."""


def assert_everything(cluster):
    for node in cluster.nodes:
        wait_until(lambda node=node: view_of(node, cluster.token) == EVERYTHING, f"{node.name} has the import")
    assert cluster.write(cluster.leader(), "later", k="v")[0] == 200


def term_of(cluster):
    state = cluster.leader().request("GET", "sys/storage/raft/autopilot/state", token=cluster.token)[1]["data"]
    return state["servers"][state["leader"]]["last_term"]


@pytest.mark.parametrize("through", ["leader", "standby"])
def test_every_node_has_the_import_without_an_election(cluster, importing, through):
    term = term_of(cluster)

    importing.run(cluster.leader() if through == "leader" else cluster.standbys()[0], cluster.token)

    assert_everything(cluster)
    assert term_of(cluster) == term


def has_reached(found, phase, share):
    """Whether an import is at this part of a phase, or beyond it."""
    if found is None or not found["phase"]:
        return bool(found and found["imported"])
    return (PHASES.index(found["phase"]), found["done"] / max(found["total"], 1)) >= (PHASES.index(phase), share)


@pytest.mark.parametrize("number", range(ROUNDS // 2), ids=f"round {{}} of SEED={SEED}".format)
def test_a_kill_leaves_all_or_nothing_and_the_next_run_completes(prepared, cluster, importing, number):
    chosen = random.Random(f"{SEED} {prepared[2]} {number}")
    victim, phase, share = ("leader", "command")[number % 2], PHASES[number % 3], chosen.uniform(0, 0.9)
    leader, token = cluster.leader(), cluster.token
    through = chosen.choice([leader, cluster.standbys()[0]])

    with importing.command(through, token) as command:
        wait_until(lambda: has_reached(status(leader, token), phase, share), f"the import is {phase}", 120)
        if victim == "leader":
            leader.end()
            leader.start()
            cluster.unseal(leader)
            cluster.wait_whole()
        else:
            command.kill()
        output = command.communicate()[0]
    # Less than the silence limit: the leader must notice that the command is gone.
    found = wait_until(lambda: (each := status(cluster.leader(), token)) and not each["phase"] and each, "it ends", 25)

    if victim == "leader":
        assert (command.returncode == 0) == bool(found["imported"]), output
    if not found["imported"]:
        assert [view_of(node, token) for node in cluster.nodes] == [NOTHING] * 3
        importing.run(through, token)
    assert_everything(cluster)


def test_a_development_server_imports(importing, tmp_path):
    node = Node(tmp_path, "dev")
    words = conclave("server", "-dev", f"-dev-listen-address=127.0.0.1:{node.api_port}", "-dev-root-token-id=root")
    environment = {**os.environ, "HOME": str(tmp_path)}
    with subprocess.Popen(words, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            wait_until(lambda: node.request("POST", "secret/data/own", {"data": {}}, "root")[0] == 200, "it serves")

            importing.run(node, "root")

            wait_until(lambda: view_of(node, "root") == EVERYTHING, "it has the import")
        finally:
            server.terminate()
