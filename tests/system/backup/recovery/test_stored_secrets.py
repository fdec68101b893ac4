"""Recovering secrets and folders."""

import asyncio

import pytest

from conclave.core.search.visibility import Visibility
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.system.backup.recovery import service
from tests.support.fakes import data_of, on_loop, started_vault
from tests.system.loaded_snapshots import loaded, put, value_in


@pytest.mark.parametrize("path", ["one/a", "secret/data/a"])
@on_loop
async def test_a_recovery_needs_its_own_capability_and_no_other(path: str) -> None:
    async with started_vault() as fake:
        await fake.mount("one/", "kv")
        await put(fake, "old", path)
        past = await loaded(fake)
        await put(fake, "new", path)

        denied = await (await past.granted({path: "read create update sudo"})).recover(path)
        data_of(await (await past.granted({path: "recover"})).recover(path))

        assert isinstance(denied, PermissionDenied)
        assert value_in(await fake.read(path)) == "old"


@on_loop
async def test_later_versions_stay() -> None:
    async with started_vault() as fake:
        await put(fake, "old", "secret/data/a")
        past = await loaded(fake)
        await put(fake, "new", "secret/data/a")

        assert data_of(await past.recover("secret/data/a"))["version"] == 3
        assert value_in(await fake.read("secret/data/a", query={"version": "2"})) == "new"


@on_loop
async def test_a_removed_secret_gets_its_settings_back() -> None:
    async with started_vault() as fake:
        await put(fake, "old", "secret/data/a")
        settings = {"custom_metadata": {"a": "b"}, "cas_required": True, "owner": "ann"}
        await fake.write("secret/metadata/a", settings)
        past = await loaded(fake)
        await fake.delete("secret/metadata/a")

        await past.recover("secret/data/a")

        assert data_of(await fake.read("secret/metadata/a")).items() >= settings.items()


@pytest.mark.parametrize(
    ("path", "source", "error"),
    [
        ("secret/data/deleted", "", NotFound),
        ("secret/data/absent", "", NotFound),
        ("secret/data/absent/", "", NotFound),
        ("secret/metadata/a", "", InvalidRequest),
        ("secret/data/b", "secret/metadata/a", InvalidRequest),
        ("secret/data/b/", "secret/data/a", InvalidRequest),
        ("sys/policies/acl/a", "secret/data/a", InvalidRequest),
        ("sys/mounts/a", "secret/data/a", InvalidRequest),
        ("sys/seal", "", InvalidRequest),
        ("nothing/a", "", InvalidRequest),
    ],
)
@on_loop
async def test_anything_else_changes_nothing(path: str, source: str, error: type) -> None:
    async with started_vault() as fake:
        await put(fake, "old", "secret/data/a", "secret/data/deleted")
        await fake.delete("secret/data/deleted")
        past = await loaded(fake)
        index = fake.replica.index

        assert isinstance(await past.recover(path, source), error)
        assert fake.replica.index == index


@on_loop
async def test_a_folder_gets_its_changed_secrets_back_and_keeps_newer_ones() -> None:
    async with started_vault() as fake:
        paths = [f"secret/data/{name}" for name in ("f/a", "f/deep/b", "f/denied", "far")]
        await put(fake, "old", *paths, "secret/data/f/same", "secret/data/f/deleted")
        await fake.delete("secret/data/f/deleted")
        past = await (await loaded(fake)).granted({"secret/*": "recover", "secret/data/f/denied": "read"})
        paths.append("secret/data/f/newer")
        await put(fake, "new", *paths)

        report = data_of(await past.recover("secret/data/f/"))

        assert report == {"recovered": 2, "unchanged": 1, "denied": 1, "failed": {}, "next": ""}
        assert [value_in(await fake.read(path)) for path in paths] == ["old", "old", "new", "new", "new"]


@on_loop
async def test_a_folder_that_takes_long_is_continued(monkeypatch: pytest.MonkeyPatch) -> None:
    async with started_vault() as fake:
        monkeypatch.setattr(service, "WORK_SECONDS_MAX", 0)
        await fake.mount("one/", "kv")
        await put(fake, "old", *(f"one/{number}" for number in range(20)))
        past = await loaded(fake)

        first = data_of(await past.recover("secret/data/", "one/"))
        second = data_of(await past.recover("secret/data/", "one/", after=first["next"]))

        assert (first["recovered"], second["recovered"], second["next"]) == (16, 4, "")


@pytest.mark.parametrize("depth", [1, 40])
@on_loop
async def test_other_requests_run_between_the_folders_of_a_deep_source(
    depth: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps, known_folder = [0], Visibility._known_folder

    def counted(*arguments, **named):
        steps[-1] += 1
        asyncio.get_running_loop().call_soon(steps.append, 0)
        return known_folder(*arguments, **named)

    async with started_vault() as fake:
        await put(fake, "old", f"secret/data/{'a/' * 40}x")
        rules = {"secret/*": "read list recover", f"secret/metadata/{'+/' * 40}*": "list"}
        past = await (await loaded(fake)).granted(rules)
        monkeypatch.setattr(Visibility, "_known_folder", counted)

        assert data_of(await past.recover("secret/data/b/", "secret/data/" + "a/" * depth))["recovered"] == 1

    assert sum(steps) >= 40
    assert max(steps) <= 5
