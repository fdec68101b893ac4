"""A change of one mount leads to the reading of that one alone, whoever looks and whenever."""

from typing import Any

import pytest

from conclave.core.routing.mounts import Mount, MountTable
from conclave.core.state.view import AREA_MOUNTS, StateView
from conclave.sdk.records import Records
from tests.support.fakes import FakeVault, on_loop, started_standby, started_vault, until


def uuid_at(view: StateView, path: str) -> str | None:
    mount = view.router.locate(path).mount
    return None if mount is None else mount.uuid


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return the names of records that are read as mounts, as they are read."""
    names: list[str] = []
    recall = Records.recall

    def noted(self: Records, path: str, as_type: type[Any]) -> Any:
        if as_type is Mount:
            names.append(path)
        return recall(self, path, as_type)

    monkeypatch.setattr(Records, "recall", noted)
    return names


@on_loop
async def test_a_new_a_changed_and_a_removed_mount_are_seen_by_the_next_request() -> None:
    async with started_vault() as fake:
        await fake.write("sys/mounts/a", {"type": "kv"})
        first = uuid_at(fake.view(), "a/x")
        await fake.write("sys/mounts/a/tune", {"description": "changed"})
        mount = fake.view().router.locate("a/x").mount
        assert mount is not None
        assert (mount.uuid, mount.description) == (first, "changed")

        await fake.write("sys/remount", {"from": "a", "to": "b/c"})
        assert (uuid_at(fake.view(), "a/x"), uuid_at(fake.view(), "b/c/x")) == (None, first)

        await fake.delete("sys/mounts/b/c")
        assert uuid_at(fake.view(), "b/c/x") is None


@on_loop
async def test_a_standby_follows_the_mounts_of_its_leader() -> None:
    async with started_vault() as leader, started_standby(leader) as standby:

        def seen() -> str | None:
            assert standby.vault.keys is not None
            return uuid_at(standby.pipeline.view(standby.store.reading(), standby.vault.keys.barrier, 0), "a/x")

        assert seen() is None
        await leader.write("sys/mounts/a", {"type": "kv"})
        await until(lambda: seen() == uuid_at(leader.view(), "a/x") is not None)
        await leader.delete("sys/mounts/a")
        await until(lambda: seen() is None)


async def with_mounts(fake: FakeVault) -> None:
    for number in range(20):
        await fake.mount(f"m{number}/", "kv")
    assert fake.view().router


def test_after_a_change_only_that_mount_is_read(opened: list[str]) -> None:
    @on_loop
    async def play() -> None:
        async with started_vault() as fake:
            await with_mounts(fake)
            opened.clear()

            await fake.write("sys/mounts/new", {"type": "kv"})
            await fake.read("new/x")
            await fake.write("sys/mounts/m7/tune", {"description": "changed"})
            await fake.read("m7/x")

            assert set(opened) == {"new%2F", "m7%2F", "sys%2F"}  # sys/ has the grants of external keys

    play()


def test_a_writer_reads_no_more_than_what_is_not_settled(opened: list[str]) -> None:
    @on_loop
    async def play() -> None:
        async with started_vault() as fake:
            await with_mounts(fake)
            fake.replica.holds = True
            proposing = fake.view()
            MountTable(proposing.area(AREA_MOUNTS)).remove("m1/")
            fake.store.commit(proposing.transaction, lambda _: None)
            opened.clear()

            view = fake.view()
            MountTable(view.area(AREA_MOUNTS)).remove("m2/")
            found = [uuid_at(view, path) is not None for path in ("m1/x", "m2/x", "m3/x")]

            assert found == [False, False, True]
            assert set(opened) == {"m2%2F"}
            assert fake.vault.keys is not None
            reading = fake.pipeline.view(fake.store.reading(), fake.vault.keys.barrier, 0)
            assert uuid_at(reading, "m1/x") is not None

    play()
