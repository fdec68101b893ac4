"""Seals, keys, namespaces, snapshots and the import, on each store. Nodes always start without local data."""

import httpx
import pytest

from tests.e2e.importing.moves import Move
from tests.e2e.seals.drill import Drill, drilled
from tests.support.harness import ONE_SHARE, Cluster, wait_until
from tests.support.state_damage import plant_record, records_of
from tests.support.stores.etcd import etcd_cluster
from tests.support.stores.postgresql import PostgresStore, storage_block

pytestmark = pytest.mark.suite("stores")


@pytest.fixture(scope="module", params=["postgresql", "etcd"])
def new_block(request):
    """Yield a function that returns the block of an empty store, for a name."""
    if request.param == "etcd":
        with etcd_cluster() as cluster:
            yield lambda name: cluster.block(path=f"/{name}")
    else:
        server = PostgresStore()
        yield lambda _name: storage_block(server.new_url())
        server.remove()


@pytest.fixture
def block(new_block, tmp_path):
    return new_block(tmp_path.name)


def test_a_sealed_leader_hands_over_and_new_keys_open_new_nodes(tmp_path, block):
    with Cluster(tmp_path, storage=block, is_forked=True) as site:
        site.start(kv_version=1)
        site.insist(old := site.leader(), "PUT", "sys/seal")
        site.insist(site.leader(), "POST", "secret/a", {"v": 1})
        site.unseal(old)
        # Only nodes that the new leader knows to be unsealed get the next keys. A read proves that it does.
        assert [site.get(each, "secret/a") for each in site.nodes] == [{"v": 1}] * 3

        node, old_key = site.standbys()[0], site.key
        site.insist(node, "POST", "sys/rotate")
        site.insist(node, "POST", "sys/rotate/root")
        nonce = site.insist(node, "POST", "sys/rotate/root/init", ONE_SHARE)["data"]["nonce"]
        made = site.insist(node, "POST", "sys/rotate/root/update", {"key": site.key, "nonce": nonce})
        site.key = made["data"]["keys_base64"][0]

        assert [site.get(each, "secret/a") for each in site.nodes] == [{"v": 1}] * 3
        site.insist(node, "POST", "secret/b", {"v": 2})  # New nodes apply the last batch only after an election.
        site.restart_nodes()
        assert node.request("PUT", "sys/unseal", {"key": old_key})[0] == 400
        site.unseal(*site.nodes)
        assert [site.get(each, "secret/a") for each in site.nodes] == [{"v": 1}] * 3


def test_an_automatic_seal_migrates_to_shares_and_back_while_nodes_are_killed(tmp_path, block):
    with drilled("static", tmp_path, storage=block) as drill:
        for number in (1, 2, 5):
            drill.play_round(number)

    assert drill.counts["migrations"] == 2


def test_a_namespace_with_a_seal_opens_on_every_node_and_only_with_its_shares(tmp_path, block):
    with Cluster(tmp_path, "ab", storage=block, is_forked=True) as site:
        site.start(kv_version=1)
        first, second = site.nodes
        seal = {"seal": 'seal "shamir" { shares = 1 threshold = 1 }'}
        (share,) = site.insist(first, "POST", "sys/namespaces/safe", seal)["data"]["key_shares"]
        site.insist(second, "POST", "sys/namespaces/safe/unseal", {"key": share})
        site.insist(first, "POST", "safe/sys/mounts/kv", {"type": "kv"})
        site.insist(second, "POST", "safe/kv/a", {"v": 1})

        (killed := site.leader()).end()
        killed.start()
        site.unseal(killed)
        assert [site.get(node, "safe/kv/a") for node in site.nodes] == [{"v": 1}] * 2
        site.restart_nodes()
        site.unseal(*site.nodes)

        assert site.get(first, "sys/namespaces/safe/seal-status")["sealed"]
        site.insist(first, "POST", "sys/namespaces/safe/unseal", {"key": share})
        assert [site.get(node, "safe/kv/a") for node in site.nodes] == [{"v": 1}] * 2


def test_saved_and_scheduled_snapshots_restore_on_all_nodes(tmp_path, block):
    schedule = f'snapshots {{\n path = "{tmp_path}/saved"\n interval = "1s"\n retain = 100\n}}\n'
    with (
        Cluster(tmp_path, "ab", storage=block, is_forked=True) as site,
        httpx.Client(trust_env=False, timeout=60) as client,
    ):
        site.nodes[0].configure(more_config=schedule, workers=2)
        site.start(kv_version=1)
        client.headers["X-Vault-Token"] = site.token
        site.insist(site.leader(), "POST", "secret/a", {"v": 1})
        url = f"{site.standbys()[0].address}/v1/sys/storage/raft/snapshot"
        saved = client.get(url).raise_for_status().content
        count = len(list(tmp_path.glob("saved/[!.]*")))
        wait_until(lambda: len(list(tmp_path.glob("saved/[!.]*"))) >= count + 2, "the schedule saves")
        scheduled = max(tmp_path.glob("saved/[!.]*")).read_bytes()

        for content in (saved, scheduled):
            site.insist(site.leader(), "POST", "secret/a", {"v": 2})
            assert client.post(url, content=content[:-100]).status_code == 400
            assert site.get(site.leader(), "secret/a") == {"v": 2}
            assert client.post(url, content=content).status_code == 204
            assert [site.get(node, "secret/a") for node in site.nodes] == [{"v": 1}] * 2

        site.restart_nodes()
        site.unseal(*site.nodes)
        assert [site.get(node, "secret/a") for node in site.nodes] == [{"v": 1}] * 2


@pytest.mark.parametrize("is_through_standby", [False, True])
def test_all_nodes_take_a_forced_snapshot_with_their_seal(tmp_path, block, is_through_standby):
    (tmp_path / "new").mkdir()
    with (
        drilled("static", tmp_path, names="a") as old,
        Drill(tmp_path / "new", old.service, 0, "abc", block) as new,
        httpx.Client(trust_env=False, timeout=60) as client,
    ):
        old.must("POST", "secret/kept", {"v": "old"})
        url = f"{old.leader().address}/v1/sys/storage/raft/snapshot"
        saved = client.get(url, headers={"X-Vault-Token": old.token}).raise_for_status().content
        old.stop()
        new.begin()
        url = (
            f"{(new.standbys()[0] if is_through_standby else new.leader()).address}/v1/sys/storage/raft/snapshot-force"
        )

        response = client.post(url, content=saved, headers={"X-Vault-Token": new.token})

        assert response.is_success, response.text
        new.token = old.token
        assert [new.get(node, "secret/kept") for node in new.nodes] == [{"v": "old"}] * 3
        new.restart([new.leader()])
        for node in new.nodes:
            new.insist(node, "POST", "secret/kept", {"v": node.name})
        new.restart(new.nodes)
        assert [new.get(node, "secret/kept") for node in new.nodes] == [{"v": "c"}] * 3


def test_the_data_of_openbao_is_imported(tmp_path, block):
    move = Move(tmp_path, "bao")
    move.target.node.configure(storage=block)
    try:
        move.source.start()
        move.target.start()
        move.source.write("sys/mounts/kv", type="kv")
        move.source.write("kv/a", v="old")

        move.run()

        move.target.stop()
        move.target.start()
        assert move.target.read("kv/a") == {"v": "old"}
    finally:
        for server in (move.source, move.target):
            server.stop()
            server.http.close()


@pytest.mark.parametrize("names", ["a", "abc"])
def test_a_leader_with_a_damaged_cache_repairs_itself_and_stays_unsealed(tmp_path, block, names):
    with Cluster(tmp_path, names, storage=block, workers=2, is_forked=True) as site:
        site.start(kv_version=1)
        node, secret = site.leader(), {"v": "x" * 20_000}
        site.insist(node, "POST", "sys/rotate/root")
        site.insist(node, "POST", "secret/a", secret)
        (state,) = (cache / "state" for cache in node.caches() if str(cache) in node.log.read_text())
        (key,) = wait_until(lambda: [key for key, value in records_of(state).items() if len(value) > 20_000], "a flush")

        plant_record(state, key, records_of(state)[key][:-1])

        def is_repaired():
            site.insist(node, "POST", "secret/b", {"v": 1})  # The node sees the file again after a flush.
            return site.get(node, "secret/a") == secret and "repaired the state" in node.log.read_text()

        wait_until(is_repaired, "the repair", poll_seconds=0.2)
        wait_until(lambda: node.health() in (200, 429), "the node serves")
        assert [site.get(node, "secret/a") for _ in range(8)] == [secret] * 8
        assert state.with_name("state.damaged").exists()


def test_a_record_that_the_only_cache_has_lost_survives_a_checkpoint(tmp_path, block):
    with Cluster(tmp_path, "a", storage=block, is_forked=True) as site:
        site.start(kv_version=1)
        node, secret = site.leader(), {"v": "x" * 20_000}
        site.insist(node, "POST", "secret/a", secret)
        (state,) = (cache / "state" for cache in node.caches())
        (key,) = wait_until(lambda: [key for key, value in records_of(state).items() if len(value) > 20_000], "a flush")

        plant_record(state, key, None)
        for digit in "123456":
            site.insist(node, "POST", "secret/b", {"v": digit * 900_000})
        wait_until(lambda: "wrote a checkpoint" in node.log.read_text(), "a checkpoint", 90, poll_seconds=0.2)

        assert "differ from those in the store" in node.log.read_text()
        assert site.get(node, "secret/a") == secret
