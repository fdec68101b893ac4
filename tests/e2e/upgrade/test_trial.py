"""During the trial period, the last release comes back without losing a write. Afterwards, it is refused."""

import contextlib
import itertools
import shutil
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from conclave.cluster.features import PROTOCOL
from tests.e2e.backup.archives import CONFIG, SNAPSHOT, run, wait_archived, write
from tests.e2e.replication import regions
from tests.e2e.upgrade.released import ask, finish_upgrade, older_packs, program_of, unpacked, wait_finished
from tests.support.harness import Cluster, started, wait_until
from tests.support.stores.etcd import etcd_cluster
from tests.support.stores.postgresql import PostgresStore, storage_block

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
ON_STORE = pytest.mark.suite("stores")
NEW = {}
LONG_PASSWORDS = {"policy": 'length = 500\nrule "charset" { charset = "abc" }'}
PAUSE_SECONDS = 0.05


@pytest.fixture
def old(tmp_path):
    unpacked(older_packs()[-1], tmp_path / "release")
    return program_of(tmp_path / "release")


@pytest.fixture
def storage(request):
    if request.param == "etcd":
        with etcd_cluster() as store:
            yield {"storage": store.block()}
    elif request.param == "postgresql":
        server = PostgresStore()
        yield {"storage": storage_block(server.new_url())}
        server.remove()
    else:
        yield {}


def roll(cluster, program, nodes=None):
    for node in nodes or [*cluster.standbys(), cluster.leader()]:
        assert node.end(signal.SIGTERM) == 0
        node.more_environment = program
        node.start()
        cluster.unseal(node)
        cluster.wait_whole()


def status(cluster):
    return cluster.get(cluster.leader(), "sys/upgrade")


def operator(cluster, *arguments, node=None):
    address = (node or cluster.leader()).address
    return run(cluster.directory, "operator", "upgrade", *arguments, VAULT_ADDR=address, VAULT_TOKEN=cluster.token)


def write_each_kind(cluster, node, name):
    """Yield for each acknowledged write a path, its token, and data that a read must return."""

    def post(path, **fields):
        code, response = node.request("POST", path, fields, cluster.token)
        assert code in (0, 200, 307, 503), response
        return code == 200 and response

    if post(f"secret/data/{name}", data={"v": name}):
        yield f"secret/data/{name}", cluster.token, {"data": {"v": name}}
    if made := post("pki/issue/any", common_name=name, ttl="1h"):
        yield f"pki/cert/{made['data']['serial_number']}", cluster.token, {"revocation_time": 0}
    if made := post("auth/token/create", policies=["default"], meta={"v": name}):
        yield "auth/token/lookup-self", made["auth"]["client_token"], {"meta": {"v": name}}
    if made := post("identity/entity", name=name):
        yield f"identity/entity/name/{name}", cluster.token, {"id": made["data"]["id"]}


@contextlib.contextmanager
def load(cluster):
    is_over, written = threading.Event(), []

    def work():
        for number, node in enumerate(itertools.cycle(cluster.nodes)):
            if is_over.wait(PAUSE_SECONDS):
                return
            written.extend(write_each_kind(cluster, node, f"n{number}"))

    with ThreadPoolExecutor(1) as threads:
        working = threads.submit(work)
        try:
            yield written
        finally:
            is_over.set()
            working.result()


def lost(node, written):
    reads = ((path, data, node.request("GET", path, token=token)[1]) for path, token, data in written)
    return [(path, found) for path, data, found in reads if not data.items() <= found.get("data", {}).items()]


@pytest.mark.parametrize(
    ("storage", "names"),
    [("raft", "abc"), ("raft", "a"), *(pytest.param(it, "abc", marks=ON_STORE) for it in ("postgresql", "etcd"))],
    indirect=["storage"],
)
def test_an_upgraded_cluster_goes_back_under_load_and_its_archive_restores(tmp_path, old, storage, names):
    archive = regions.local_archive(tmp_path)
    with regions.region(tmp_path, "east", len(names), is_forked=False, more_environment=old, **storage) as cluster:
        cluster.start()
        write(cluster, CONFIG, **archive)
        write(cluster, "sys/mounts/pki", type="pki")
        write(cluster, "pki/root/generate/internal", common_name="root", key_type="ec", ttl="24h")
        write(cluster, "pki/roles/any", allow_any_name=True, key_type="ec")
        with load(cluster) as written:
            roll(cluster, NEW)
            wait_until(lambda: status(cluster)["state"] == "trial", "the trial has begun")
            count = len(written)
            wait_until(lambda: len(written) > count + 40, "the new release has taken writes")
            wait_archived(cluster)
            saved, snapshot = list(written), ask(cluster.leader(), "GET", SNAPSHOT, token=cluster.token)[1]
            roll(cluster, old)
        assert [lost(node, written) for node in cluster.nodes] == [[]] * len(names)
        wait_archived(cluster)

    file, place = tmp_path / "fetched.snap", tmp_path / "archives" / regions.ARCHIVE
    done = run(tmp_path, "operator", "raft", "snapshot", "fetch", place, file, **old)
    assert done.returncode == 0, done.stderr
    for name, content, expected in (("x", file.read_bytes(), written), ("y", snapshot, saved)):
        with Cluster(tmp_path, name, more_environment=old) as copy:
            (node,), copy.key, copy.token = copy.nodes, cluster.key, cluster.token
            node.start()
            copy.insist(node, "POST", SNAPSHOT, content)
            copy.unseal(node)
            assert lost(copy.leader(), expected) == []


def test_a_hold_outlasts_a_restore_and_the_old_release_until_the_operator_finishes(tmp_path, old):
    with started(tmp_path, "a", more_environment=old) as cluster:
        assert "step-down" in operator(cluster, "hold").stderr
        roll(cluster, NEW)
        assert "Finishes" in operator(cluster, "status").stdout
        snapshot = ask(cluster.leader(), "GET", SNAPSHOT, token=cluster.token)[1]
        assert operator(cluster, "hold").returncode == 0
        cluster.insist(cluster.leader(), "POST", SNAPSHOT, snapshot)
        roll(cluster, old)
        roll(cluster, NEW)
        rejected = ask(cluster.leader(), "POST", "sys/policies/password/a", LONG_PASSWORDS, cluster.token)
        assert "conclave operator upgrade finish" in str(rejected)
        assert "-yes" in operator(cluster, "finish").stderr
        assert status(cluster)["state"] == "held"

        assert operator(cluster, "finish", "-yes").returncode == 0

        write(cluster, "sys/policies/password/a", **LONG_PASSWORDS)


def test_a_member_that_returns_to_the_old_release_too_late_is_refused_and_named(tmp_path, old):
    with started(tmp_path, more_environment=old) as cluster:
        node = cluster.standbys()[0]
        node.end(signal.SIGTERM)
        shutil.copytree(node.data, tmp_path / "before")
        cluster.stop(signal.SIGTERM)
        cluster.configure(more_environment=NEW)
        cluster.start_nodes()
        cluster.unseal(*cluster.nodes)
        finish_upgrade(cluster)
        cluster.stop(signal.SIGTERM)  # The others forget how far its log had got.
        shutil.rmtree(node.data)
        (tmp_path / "before").rename(node.data)
        node.more_environment = old
        others = [each for each in cluster.nodes if each is not node]
        cluster.start_nodes(others)
        cluster.unseal(*others)

        node.start()

        wait_until(lambda: status(cluster)["refused"] == [node.name], "it is named")
        wait_until(lambda: "upgrade this node" in str(node.conditions()), "it halts")
        assert status(cluster)["cluster_version"] == PROTOCOL
        write(cluster, "sys/policies/password/a", **LONG_PASSWORDS)
        roll(cluster, NEW, [node])
        assert status(cluster)["refused"] == []


def test_a_secondary_can_go_back_until_its_primary_finishes(tmp_path, old):
    with regions.paired(tmp_path, is_forked=False, more_environment=old) as (east, west):
        roll(west, NEW)
        roll(east, NEW)
        roll(west, old)
        regions.catch_up(west, east)
        roll(west, NEW)
        assert (status(west)["state"], status(west)["finish_time"]) == ("trial", None)

        finish_upgrade(east)
        regions.catch_up(west, east)

        wait_finished(west, *west.nodes)
