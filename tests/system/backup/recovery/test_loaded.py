"""Loading and unloading snapshots, and their limits."""

import asyncio

from conclave.sdk.errors import NotFound, PermissionDenied
from conclave.system.backup.recovery.loaded import LIFETIME_SECONDS, LOADED_MAX, NOT_LOADED
from tests.clients import rejection
from tests.support.fakes import data_of, on_loop, started_vault
from tests.system.loaded_snapshots import LOAD, loaded
from tests.system.snapshot_files import restore, saved


@on_loop
async def test_a_snapshot_is_listed_until_it_is_unloaded() -> None:
    async with started_vault() as fake:
        past = await loaded(fake)
        assert data_of(await fake.list(LOAD))["key_info"][past.id]["status"] == "ready"

        await fake.delete(f"{LOAD}/{past.id}")

        assert isinstance(await fake.read(f"{LOAD}/{past.id}"), NotFound)
        assert NOT_LOADED in rejection(await past.read("sys/mounts"))


@on_loop
async def test_a_snapshot_of_another_cluster_fails_and_makes_room() -> None:
    async with started_vault() as fake:
        async with started_vault() as other:
            failed = await loaded(fake, await saved(other))
        assert data_of(await fake.read(f"{LOAD}/{failed.id}"))["status"] == "error"
        assert "other keys" in rejection(await failed.read("sys/mounts"))

        for _ in range(LOADED_MAX):
            await loaded(fake)

        assert "unload one first" in rejection(await restore(fake, await saved(fake), LOAD))


@on_loop
async def test_a_snapshot_expires() -> None:
    async with started_vault() as fake:
        past = await loaded(fake)

        fake.clock.advance(LIFETIME_SECONDS + 1)

        assert NOT_LOADED in rejection(await past.read("sys/mounts"))


@on_loop
async def test_a_seal_drops_ready_and_loading_snapshots() -> None:
    async with started_vault() as fake:
        await loaded(fake)
        await restore(fake, await saved(fake), LOAD)

        fake.vault.seal()
        await fake.unseal()

        assert isinstance(await fake.list(LOAD), NotFound)


@on_loop
async def test_managing_snapshots_needs_sudo() -> None:
    async with started_vault() as fake:
        past = await (await loaded(fake)).granted({"sys/*": "read list update delete"})
        fake.root = past.headers.token

        outcomes = [
            await fake.list(LOAD),
            await fake.read(f"{LOAD}/{past.id}"),
            await fake.delete(f"{LOAD}/{past.id}"),
            await restore(fake, b"x", LOAD),
        ]

        assert all(isinstance(each, PermissionDenied) for each in outcomes)


@on_loop
async def test_a_large_folder_is_listed_in_pages_and_an_unload_ends_a_scan() -> None:
    async with started_vault() as fake:
        await fake.mount("one/", "kv")
        uuid, view = data_of(await fake.read("sys/mounts/one"))["uuid"], fake.view()
        for number in range(3000):
            view.mount_storage(uuid).put(f"data/{number:04}", b"{}")
        await fake.commit(view)
        past = await loaded(fake)
        assert data_of(await past.read("one/", list=1, after="2000", limit=2))["keys"] == ["2001", "2002"]

        scan = fake.start(past.request("SCAN", "one/"))
        await asyncio.sleep(0)
        await fake.delete(f"{LOAD}/{past.id}")

        assert NOT_LOADED in rejection(await scan)
