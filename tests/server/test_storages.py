import contextlib
import sys

import pytest

from conclave.cluster.membership.records import Identity, MembershipRecord, encode_identity
from conclave.config.display import sanitized
from conclave.config.reader import load
from conclave.config.schema import EtcdStorage, FileStorage, RaftStorage, ServerConfig
from conclave.server.directories import CACHE_MARKER, CACHE_PREFIX, CacheDirectory
from conclave.server.external_storage import open_store
from conclave.server.options import StartFailed
from conclave.server.sockets import node_addresses
from conclave.server.storages import lone_node_problem, open_node_storage, open_storage, track_corruption
from conclave.storage.errors import Corrupt
from conclave.storage.state.store import Applied, marked_damage
from tests.support.fakes import FakeVault, on_real_loop

RAFT_VARIABLES = {"VAULT_RAFT_PATH": "/raft", "VAULT_RAFT_NODE_ID": "n", "VAULT_RAFT_RETRY_JOIN_AS_NON_VOTER": "maybe"}


def config_of(directory, block, environment):
    file = directory / "node.hcl"
    file.write_text(f'{block}\nlistener "tcp" {{ tls_disable = true }}\n')
    return load([file], environment).config


@pytest.mark.parametrize("block", ['storage "file" { path = "/a" }', 'storage "etcd" {}', 'storage "inmem" {}'])
def test_the_variables_for_raft_do_not_affect_other_storages(tmp_path, block):
    assert config_of(tmp_path, block, RAFT_VARIABLES) == config_of(tmp_path, block, {})


@pytest.mark.parametrize(
    "block",
    [
        'storage "postgresql" { connection_url = "postgres://user:hunter2@127.0.0.1/db" }',
        'storage "etcd" { username = "user" password = "hunter2" }',
    ],
)
def test_the_sanitized_configuration_has_no_password(tmp_path, block):
    config = config_of(tmp_path, block, {})

    shown = sanitized(config, node_addresses(config))

    assert (shown["storage"]["type"], "hunter2" in str(shown)) == (config.storage.name, False)


def test_a_missing_extra_is_named(monkeypatch):
    for name in [name for name in sys.modules if name.startswith("conclave.cluster.external.stores.etcd")]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, "aetcd", None)
    monkeypatch.setitem(sys.modules, "grpc", None)

    with pytest.raises(StartFailed, match=r"pipx install --force '\.\[etcd\]'"):
        open_store(EtcdStorage())


@pytest.mark.parametrize("kind", [FileStorage, RaftStorage])
@pytest.mark.parametrize("name", ["core/_keyring", "vault.db", "raft/raft.db"])
def test_a_directory_of_vault_is_refused_and_left_unchanged(tmp_path, kind, name):
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text("data")
    before = [(path, path.stat()) for path in sorted(tmp_path.rglob("*")) if path.is_file()], set(tmp_path.iterdir())

    with pytest.raises(StartFailed, match="conclave operator import"):
        open_storage(ServerConfig(kind(str(tmp_path)), ()))

    assert ([(path, path.stat()) for path in tmp_path.rglob("*") if path.is_file()], set(tmp_path.iterdir())) == before


def test_the_directory_of_a_cluster_is_not_for_a_node_on_its_own():
    members = MembershipRecord(members=("a", "b", "c"))

    assert "cluster of 3 nodes" in lone_node_problem(FileStorage("/a"), members)
    assert lone_node_problem(RaftStorage("/a"), members) == ""


def test_only_the_caches_of_ended_nodes_are_removed(tmp_path):
    parent, elsewhere = tmp_path / "parent", tmp_path / "elsewhere"
    with contextlib.closing(CacheDirectory(str(parent))) as running:
        killed, unmarked, link = (parent / f"{CACHE_PREFIX}{name}" for name in ("killed", "unmarked", "link"))
        for directory in (killed, unmarked, elsewhere):
            directory.mkdir()
        for directory in (killed, elsewhere):
            (directory / CACHE_MARKER).touch()
        link.symlink_to(elsewhere)

        CacheDirectory(str(parent)).close()

        assert set(parent.iterdir()) == {running.path, unmarked, link}
        assert (elsewhere / CACHE_MARKER).exists()


def test_a_cache_path_that_is_a_file_is_named(tmp_path):
    (tmp_path / "file").touch()

    with pytest.raises(StartFailed, match="set cache_path"):
        CacheDirectory(str(tmp_path / "file"))


def member_with_state_at(index, directory, kind="raft"):
    """Return the configuration of a member whose log begins after entry 10."""
    block = f'storage "{kind}" {{ path = "{directory}" }}\napi_addr = "http://127.0.0.1:1"\ncluster_addr = "https://127.0.0.1:2"'
    config = config_of(directory, block, {})
    log, state = open_storage(config)
    with contextlib.closing(log), contextlib.closing(state):
        log.set_identity(encode_identity(Identity(1, bytes(16), "a", raft_id=1)))
        log.reset(10, 1, (1, 0, 10))
        state.flush({bytes(32): b"value"}, Applied(index, 1))
    return config


@pytest.mark.parametrize(
    ("index", "damage"),
    [(9, lambda _: None), (10, lambda file: file.unlink()), (10, lambda file: file.write_bytes(b""))],
    ids=["older than the log", "missing", "empty"],
)
def test_a_member_without_a_usable_state_starts_for_a_repair_and_commands_reject_it(tmp_path, index, damage):
    config = member_with_state_at(index, tmp_path)
    damage(tmp_path / "state" / "data.mdb")

    with contextlib.closing(open_node_storage(config, node_addresses(config))) as storage:
        assert storage.state.applied == (0, 0)

    assert marked_damage(tmp_path / "state")
    with pytest.raises(StartFailed, match="DAMAGED"):
        open_storage(config)


def test_a_node_that_can_have_no_peers_leaves_its_damaged_file_alone(tmp_path):
    config = member_with_state_at(10, tmp_path, "file")
    (tmp_path / "state" / "data.mdb").write_bytes(b"damaged")

    with pytest.raises(StartFailed, match="restore a snapshot"):
        open_node_storage(config, node_addresses(config))

    assert (tmp_path / "state" / "data.mdb").read_bytes() == b"damaged"


@on_real_loop
async def test_damage_that_is_found_while_the_node_is_assembled_is_marked(tmp_path):
    log, state = open_storage(member_with_state_at(10, tmp_path))
    fake = FakeVault()
    fake.store.note_corruption(Corrupt("a page is damaged"))

    with contextlib.closing(log), contextlib.closing(state):
        track_corruption(fake.store, state, fake.pipeline.metrics)

    await fake.stop()
    assert marked_damage(tmp_path / "state") == "a page is damaged"
