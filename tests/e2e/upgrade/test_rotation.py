"""All keys are replaced in the data of each release. Its snapshots still open, and its audit logs still verify."""

import shutil
import signal

import pytest

from tests.e2e.events.test_audit_chain import DEVICE, verify
from tests.e2e.processes.test_new_shares import new_share
from tests.e2e.upgrade.released import HERE, SNAPSHOT, ask, cluster_in, packs, program_of, unpacked, wait_finished
from tests.e2e.upgrade.test_upgrade import differing, let_lead, restore
from tests.support.harness import Cluster, wait_until
from tests.support.ui import Person

pytestmark = pytest.mark.slow
BEFORE_EPOCHS = HERE / "format-8.tar.xz"
UPGRADED = {"more_environment": {}, "is_forked": True}
ENDED = ["GET auth/token/lookup-self as batch: status 403"]
"""The only response of a release that a rotation changes."""
NEW_AUTHORITY = "replaced the cluster's authority"
VALUE = {"k": "v"}


def name_of(packed):
    return packed.name.partition(".")[0]


def changed(pack, node, *, last=False):
    return [each.partition(" instead of")[0] for each in differing(pack, node, last=last)]


def write(cluster, path, **fields):
    return cluster.insist(cluster.leader(), "POST", path, fields)


def restart(cluster, *nodes, **changes):
    for node in nodes:
        node.end(signal.SIGTERM)
        node.configure(**changes)
    cluster.start_nodes(nodes)
    cluster.unseal(*nodes)


def key_status(cluster):
    return cluster.get(cluster.leader(), "sys/key-status")


def rotate_all(cluster):
    term, count = key_status(cluster)["term"], cluster.logs().count(NEW_AUTHORITY)
    wait_until(lambda: ask(cluster.leader(), "POST", "sys/rotate/all", {}, cluster.token)[0] < 300, "it may start")
    wait_until(lambda: key_status(cluster)["oldest_term"] > term, "the earlier key terms have ended", 60, 0.1)
    wait_until(lambda: cluster.logs().count(NEW_AUTHORITY) > count, "the authority is replaced")


def batch_token(cluster):
    return write(cluster, "auth/token/create", type="batch", policies=["default"])["auth"]["client_token"]


def statuses(cluster, tokens):
    return {ask(node, "GET", "auth/token/lookup-self", token=each)[0] for node in cluster.alive() for each in tokens}


@pytest.mark.parametrize("packed", packs(), ids=name_of)
def test_released_data_is_rotated_and_its_snapshot_is_restored_afterwards(packed, tmp_path):
    pack = unpacked(packed, tmp_path)
    with cluster_in(tmp_path) as cluster:
        cluster.key, cluster.token = pack.key, pack.tokens["root"]
        restart(cluster, *cluster.nodes, **UPGRADED)
        wait_until(lambda: key_status(cluster)["old_batch_keys_expire_time"] != "unknown", "the upgrade has ended")
        new_share(cluster, cluster.leader())
        assert changed(pack, cluster.leader()) == []

        rotate_all(cluster)
        cluster.restart_nodes()
        cluster.unseal(*cluster.nodes)

        assert [changed(pack, node) for node in cluster.nodes] == [ENDED] * 3
        assert changed(pack, cluster.leader(), last=True) == []
        status, response = restore(cluster.leader(), (tmp_path / SNAPSHOT).read_bytes(), cluster.token, "snapshot")
        assert status in (200, 204), response
        assert changed(pack, cluster.leader()) == ENDED


@pytest.mark.parametrize("packed", packs(), ids=name_of)
def test_a_released_snapshot_founds_a_cluster_that_is_rotated(packed, tmp_path):
    pack = unpacked(packed, tmp_path)
    with cluster_in(tmp_path) as cluster:
        cluster.key, cluster.token, node = pack.key, pack.tokens["root"], cluster.nodes[0]
        node.configure(data=tmp_path / "data-new", retry_join=(), **UPGRADED)
        node.start()
        assert restore(node, (tmp_path / SNAPSHOT).read_bytes(), "")[0] == 204
        cluster.unseal(node)
        assert changed(pack, node) == []

        rotate_all(cluster)
        restart(cluster, node)

        # A restart within `SERVED_AHEAD_NS` shifts the shown dates for a few seconds.
        wait_until(lambda: changed(pack, node) == ENDED, "only the batch token has ended")


@pytest.mark.parametrize("packed", packs()[2:], ids=name_of)  # Earlier releases have neither.
def test_a_released_session_lasts_until_the_rotation_and_the_audit_log_stays_intact(packed, tmp_path):
    unpacked(packed, tmp_path)
    config = "ui = true" + DEVICE.format(file=tmp_path / "audit.log")
    with Cluster(tmp_path, "n", more_config=config, more_environment=program_of(tmp_path)) as cluster:
        cluster.start()
        with Person(cluster.leader().address) as person:
            person.sign_in(cluster.token)
            page = "sys/account"
            restart(cluster, *cluster.nodes, **UPGRADED)
            new_share(cluster, cluster.leader())
            assert "login" not in person.get(page).url.path

            rotate_all(cluster)

            assert "login" in person.get(page).url.path
        code, report = verify(cluster, tmp_path / "audit.log")
        assert code == 0, report


@pytest.mark.parametrize("packed", packs()[1:], ids=name_of)  # The first release has no namespaces.
def test_a_released_namespace_gets_its_new_key_when_it_is_unsealed(packed, tmp_path):
    unpacked(packed, tmp_path)
    with Cluster(tmp_path, "n", more_environment=program_of(tmp_path)) as cluster:
        cluster.form()
        made = write(cluster, "sys/namespaces/safe", seal='seal "shamir" { shares = 1 threshold = 1 }')
        (node,), (share,) = cluster.nodes, made["data"]["key_shares"]
        write(cluster, "sys/namespaces/safe/unseal", key=share)
        write(cluster, "safe/sys/mounts/kv", type="kv")
        write(cluster, "safe/kv/a", **VALUE)
        restart(cluster, node, **UPGRADED)
        rotate_all(cluster)

        write(cluster, "sys/namespaces/safe/unseal", key=share)
        wait_until(lambda: "replaced the key of a namespace" in cluster.logs(), "its values have the new key")

        restart(cluster, node)
        write(cluster, "sys/namespaces/safe/unseal", key=share)
        assert cluster.get(node, "safe/kv/a") == VALUE


def test_mixed_versions_change_keys_and_admit_each_other_but_do_not_replace_all_keys(tmp_path):
    unpacked(BEFORE_EPOCHS, tmp_path)
    with Cluster(tmp_path, "xyz", more_environment=program_of(tmp_path)) as cluster:
        (old, new, last), tokens = cluster.nodes, []
        new.configure(**UPGRADED)
        old.start()
        cluster.initialize()
        for leader, joining in ((old, new), (new, last)):
            let_lead(cluster, leader)
            joining.start()
            cluster.join(joining, leader)
            wait_until(lambda: cluster.voters() == len(cluster.alive()), "it votes")
            cluster.wait_serving(joining)  # A new root key in the log can seal it for a moment.
            tokens.append(batch_token(cluster))
            new_share(cluster, joining)
            for path in ("sys/rotate", "sys/rotate/root"):
                write(cluster, path)
                tokens.append(batch_token(cluster))
            assert ask(new, "POST", "sys/rotate", {"revoke_batch_tokens": True}, cluster.token)[0] == 503
            assert statuses(cluster, tokens) == {200}

        status, response = ask(new, "POST", "sys/rotate/all", {}, cluster.token)
        assert (status, "once every node of the cluster is upgraded" in str(response)) == (503, True)
        for node in (old, last):
            restart(cluster, node, **UPGRADED)
        wait_until(lambda: key_status(cluster)["old_batch_keys_expire_time"] != "unknown", "the upgrade has ended")
        assert statuses(cluster, tokens) == {200}
        rotate_all(cluster)
        assert statuses(cluster, tokens) == {403}


def test_the_release_rejects_the_snapshot_and_the_directory_of_an_upgraded_single_node(tmp_path):
    unpacked(BEFORE_EPOCHS, tmp_path)
    with Cluster(tmp_path, "xy", more_environment=program_of(tmp_path)) as cluster:
        node, empty = cluster.nodes
        cluster.start_nodes()
        cluster.initialize()
        node.end(signal.SIGTERM)
        state = node.data / "state"
        shutil.copytree(state, tmp_path / "flushed")
        restart(cluster, node, **UPGRADED)  # This alone wraps the member secrets.
        wait_finished(cluster, node)
        snapshot = ask(node, "GET", "sys/storage/raft/snapshot", token=cluster.token)[1]
        node.end()
        shutil.rmtree(state)
        (tmp_path / "flushed").rename(state)  # as after a kill before the first flush
        node.configure(more_environment=program_of(tmp_path))

        (status, response), started = restore(empty, snapshot, ""), node.run("server")

        assert (status, b"newer version" in response) == (400, True), response
        assert (started.returncode, "a newer version wrote it" in started.stderr) == (1, True), started.stderr
