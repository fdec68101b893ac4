"""The routes that configure archives."""

import pytest

from conclave.sdk.engine import Response
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from tests.support.fakes import data_of, on_loop, on_real_loop, started_vault
from tests.system.backup.archiving.archived import CONFIG, STATUS, Archived, archived
from tests.system.snapshot_files import restore, saved

ALL = CONFIG.removesuffix("main")


@on_loop
async def test_omitted_settings_stay(tmp_path):
    async with archived(tmp_path, sync_interval=2) as node:
        await node.fake.write(CONFIG, {"retain": "3"})

        shown = {
            "append_only": False,
            "file_prefix": "vault-snapshot",
            "interval": 3600,
            "local_max_space": 0,
            "retain": 3,
            "sync_interval": 2,
        }
        assert data_of(await node.fake.read(CONFIG)) == node.fields | shown
        assert data_of(await node.fake.list(ALL)) == {"keys": ["main"]}


@on_loop
async def test_what_is_read_can_be_written(tmp_path):
    async with archived(tmp_path) as node:
        assert isinstance(await node.fake.write(CONFIG, data_of(await node.fake.read(CONFIG))), Response)


@on_loop
async def test_a_deleted_archive_keeps_its_objects_and_no_restore_brings_it_back(tmp_path):
    async with archived(tmp_path) as node:
        file = await saved(node.fake)

        await node.fake.delete(CONFIG)
        await restore(node.fake, file)

        assert isinstance(await node.fake.read(STATUS), NotFound)
        assert node.fake.store._followers == ()
        assert node.files("snap")


@pytest.mark.parametrize(
    "fields",
    [
        {"storage_type": "google-gcs"},
        {"interval": 0},
        {"retain": 0},
        {"sync_interval": "-1s"},
        {"sync_interval": "soon"},
        {"local_max_space": -1},
        {"file_prefix": "../x"},
        *({"path_prefix": path} for path in ("", "{}/out", "{}/inner", "{}/in/../out", "{}/in/link/x", "{}/in/\0")),
    ],
    ids=str,
)
@on_loop
async def test_invalid_settings_are_named_and_create_nothing(tmp_path, fields):
    (tmp_path / "in").mkdir()
    (tmp_path / "in/link").symlink_to(tmp_path)
    [(name, value)] = fields.items()
    async with started_vault() as fake:
        outcome = await fake.write(CONFIG, Archived(fake, tmp_path / "in").fields | {name: str(value).format(tmp_path)})

        assert isinstance(outcome, InvalidRequest)
        assert name in str(outcome)
        assert [each.name for each in tmp_path.iterdir()] == ["in"]
        assert fake.node.archives.archiver is None


@on_loop
async def test_a_later_link_out_of_the_allowed_paths_is_not_followed(tmp_path):
    async with archived(tmp_path / "in") as node:
        node.path.symlink_to(node.path.rename(tmp_path / "out"))

        await node.write("a")

        await node.status(lambda it: "allowed_paths" in it["reason"], state="failing")


@on_loop
async def test_neither_another_name_nor_another_cluster_gets_the_same_place(tmp_path):
    async with archived(tmp_path) as node, started_vault() as other:
        (tmp_path / "alias").symlink_to(node.path)

        for path in (node.path, tmp_path / "alias"):
            assert "already" in str(await node.fake.write(CONFIG + "2", node.fields | {"path_prefix": str(path)}))
        assert "take_over" in str(await other.write(CONFIG, Archived(other, tmp_path).fields))


@on_loop
async def test_each_route_needs_sudo_in_the_root_namespace(tmp_path):
    async with archived(tmp_path) as node:
        fake, policy = node.fake, 'path "sys/*" { capabilities = ["create", "read", "update", "delete", "list"] }'
        await fake.write("sys/policies/acl/most", {"policy": policy})
        await fake.write("auth/token/create", {"id": "most", "policies": ["most"]})
        await fake.write("sys/namespaces/team")

        assert isinstance(await fake.read("sys/mounts", token="most"), Response)
        for ask, path in (
            (fake.list, ALL),
            (fake.read, STATUS),
            *((it, CONFIG) for it in (fake.read, fake.write, fake.delete)),
        ):
            assert isinstance(await ask(path, token="most"), PermissionDenied)
            assert not isinstance(await ask(f"team/{path}"), Response)


@pytest.mark.servers
@on_real_loop
async def test_the_secret_of_a_bucket_is_kept_and_never_shown(tmp_path, bucket):
    async with archived(tmp_path, **bucket.config()) as node:
        shown = data_of(await node.fake.read(CONFIG))

        await node.configure(**shown)

        await node.write("a")
        assert bucket.config()["aws_secret_access_key"] not in str((shown, await node.caught_up()))


@pytest.mark.servers
@on_real_loop
async def test_a_bucket_that_ignores_conditions_gets_only_bases(tmp_path, bucket):
    bucket.ignores_conditions = True
    async with archived(tmp_path, **bucket.config(sync_interval=0)) as node:
        await node.next_base()

        assert "conditional writes" in str(await node.fake.write(CONFIG, {"sync_interval": "1s"}))


@pytest.mark.parametrize(
    ("kind", "remedy"), [("google-gcs", "storage.googleapis.com"), ("azure-blob", "shared directory")]
)
@on_loop
async def test_a_storage_type_that_only_vault_has_is_rejected_with_a_remedy(kind, remedy):
    fields = {"storage_type": kind, "interval": "1h", "google_gcs_bucket": "a", "azure_container_name": "a"}
    async with started_vault() as fake:
        outcome = await fake.write(CONFIG, fields)

    assert isinstance(outcome, InvalidRequest)
    assert remedy in str(outcome)
