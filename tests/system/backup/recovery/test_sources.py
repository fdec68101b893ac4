"""Who may use a path of a snapshot, after mounts and namespaces have changed."""

import pytest

from conclave.sdk.errors import NotFound, PermissionDenied, Sealed
from conclave.system.backup.recovery.sources import NEEDS_SUDO
from tests.clients import auth_of, rejection
from tests.support.fakes import data_of, on_loop, started_vault, until
from tests.system.loaded_snapshots import SEAL, Past, loaded, put, team, value_in


@on_loop
async def test_a_copy_needs_the_right_to_read_each_source() -> None:
    async with started_vault() as fake:
        await put(fake, "old", "secret/data/a/x", "secret/data/a/y")
        past = await (await loaded(fake)).granted({"secret/*": "read list recover", "secret/data/a/y": "recover"})

        assert isinstance(await past.recover("secret/data/b/y", "secret/data/a/y"), PermissionDenied)
        assert data_of(await past.recover("secret/data/b/", "secret/data/a/"))["denied"] == 1
        assert data_of(await fake.list("secret/metadata/b"))["keys"] == ["x"]


@pytest.mark.parametrize(
    ("path", "fields"),
    [("sys/remount", {"from": "one", "to": "closed"}), ("sys/mounts/one/tune", {"options": {"version": "2"}})],
)
@on_loop
async def test_a_secret_whose_path_has_changed_needs_sudo(path: str, fields: object) -> None:
    async with started_vault() as fake:
        await fake.mount("one/", "kv")
        await put(fake, "old", "one/a")
        past = await loaded(fake)

        data_of(await fake.write(path, fields))

        assert NEEDS_SUDO in rejection(await (await past.granted({"one/*": "read"})).read("one/a"))
        assert value_in(await (await past.granted({"one/*": "read sudo"})).read("one/a")) == "old"


@on_loop
async def test_a_token_reaches_only_its_own_namespace() -> None:
    async with started_vault() as fake:
        await team(fake)
        await put(fake, "own", "team/secret/data/a")
        await put(fake, "other", "secret/data/a")
        past = await (await loaded(fake)).granted({"*": "read recover sudo"}, "team/")
        outside = Past(fake, past.id, past.headers.token)

        data_of(await past.recover("secret/data/b", "secret/data/a"))

        assert value_in(await fake.read("team/secret/data/b")) == "own"
        assert isinstance(await outside.recover("team/secret/data/b", "secret/data/a"), PermissionDenied)
        assert isinstance(await outside.read("secret/data/a"), PermissionDenied)


@on_loop
async def test_a_namespace_does_not_inherit_the_past_of_its_name() -> None:
    async with started_vault() as fake:
        await team(fake)
        await put(fake, "old", "team/secret/data/a")
        past = await loaded(fake)
        await fake.delete("sys/namespaces/team")
        await until(lambda: fake.view().namespaces.child(fake.view().namespace, "team") is None)
        await team(fake)

        assert isinstance(await (await past.granted({"*": "read sudo"}, "team/")).read("secret/data/a"), NotFound)
        assert NEEDS_SUDO in rejection(await (await past.granted({"team/*": "read"})).read("team/secret/data/a"))
        assert value_in(await past.read("team/secret/data/a")) == "old"


@on_loop
async def test_a_namespace_is_as_sealed_as_it_is_today() -> None:
    async with started_vault() as fake:
        (share,) = await team(fake, seal=SEAL)
        await put(fake, "old", "team/secret/data/a")
        while_open = await loaded(fake)
        data_of(await fake.write("sys/namespaces/team/seal"))
        while_sealed = await loaded(fake)

        assert isinstance(await while_open.read("team/secret/data/a"), Sealed)
        assert isinstance(await while_open.recover("secret/data/a", "team/secret/data/a"), Sealed)
        await fake.write("sys/namespaces/team/unseal", {"key": share})
        assert value_in(await while_sealed.read("team/secret/data/a")) == "old"


@on_loop
async def test_a_token_sees_only_its_own_cubbyhole() -> None:
    async with started_vault() as fake:
        await put(fake, "old", "cubbyhole/a")
        past = await loaded(fake)
        await fake.delete("cubbyhole/a")
        other = await past.granted({"cubbyhole/*": "read recover"})

        data_of(await past.recover("cubbyhole/a"))

        assert value_in(await fake.read("cubbyhole/a")) == "old"
        assert isinstance(await other.read("cubbyhole/a"), NotFound)
        assert isinstance(await other.recover("cubbyhole/a"), NotFound)


@on_loop
async def test_a_copy_of_a_folder_shows_only_names_that_the_client_may_list() -> None:
    async with started_vault() as fake:
        await put(fake, "old", "secret/data/a/x", "secret/data/a/hidden/y")
        past, rules = await loaded(fake), {"secret/data/*": "read recover"}
        blind, partly = await past.granted(rules), await past.granted(rules | {"secret/metadata/a/": "list"})

        assert isinstance(await blind.recover("secret/data/b/", "secret/data/a/"), PermissionDenied)
        assert data_of(await partly.recover("secret/data/b/", "secret/data/a/"))["denied"] == 1
        assert data_of(await fake.list("secret/metadata/b"))["keys"] == ["x"]


@pytest.mark.parametrize("prefix", ["", "team/"])
@pytest.mark.parametrize("name_today", ["root", "renamed"])
@on_loop
async def test_a_guard_holds_at_the_other_routes_of_a_snapshot(prefix: str, name_today: str) -> None:
    async with started_vault() as fake:
        await team(fake)
        data_of(await fake.write(f"{prefix}sys/mounts/pki", {"type": "pki"}))
        root = {"common_name": "ca", "key_type": "ec", "issuer_name": "root"}
        issuer_id = data_of(await fake.write(f"{prefix}pki/root/generate/internal", root))["issuer_id"]
        past, path = await loaded(fake), f"{prefix}pki/issuer/{issuer_id}"
        data_of(await fake.write(path, {"issuer_name": name_today}))

        for name, is_denied in (("root", True), (name_today, True), ("other", False)):
            client = await past.granted({"*": "read", f"{prefix}pki/issuer/{name}": "deny"})
            assert isinstance(await client.read(path), PermissionDenied) == is_denied


@on_loop
async def test_parameter_rules_judge_the_meaning_of_a_field_in_a_snapshot() -> None:
    async with started_vault() as fake:
        await put(fake, "old", "secret/data/a")
        await put(fake, "new", "secret/data/a")
        policy = 'path "secret/*" { capabilities = ["read"]\ndenied_parameters = { version = [1] } }'
        data_of(await fake.write("sys/policies/acl/a", {"policy": policy}))
        token = auth_of(await fake.write("auth/token/create", {"policies": ["a"]})).client_token
        past = Past(fake, (await loaded(fake)).id, token)

        assert isinstance(await past.read("secret/data/a", version="01"), PermissionDenied)
        assert value_in(await past.read("secret/data/a", version="2")) == "new"


@on_loop
async def test_a_rule_for_a_mount_with_its_slash_grants_the_read_of_a_snapshot() -> None:
    async with started_vault() as fake:
        past = await (await loaded(fake)).granted({"sys/mounts/secret/*": "read"})

        assert data_of(await past.read("sys/mounts/secret/"))["type"] == "kv"
