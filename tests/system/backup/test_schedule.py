"""Snapshots that a node saves by itself: when, where, and that what is there can be restored."""

import asyncio
import contextlib
import datetime as dt
import errno
import os
import shutil
import stat
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import IO

import pytest

from conclave.cluster.health import Check
from conclave.core.levels import Level
from conclave.sdk.engine import Operation, Response
from conclave.storage.errors import Corrupt
from conclave.system.backup import schedule
from conclave.system.backup.schedule import NoSpace, Schedule, ScheduledSnapshots, remove_unfinished
from conclave.system.backup.snapshots import SavedFile, Snapshots
from tests.support.fakes import FakeVault, data_of, on_loop, on_real_loop, request_for, started_vault, until

START = dt.datetime(2026, 1, 1, tzinfo=dt.UTC)


class Scheduled(ScheduledSnapshots):
    """Scheduled every hour, keeping two, by a clock that the test sets."""

    def __init__(self, fake: FakeVault, directory: Path) -> None:
        self.now = START
        super().__init__(
            fake.vault, Snapshots(fake.vault), Schedule(directory, 3600.0, retain_count=2), utc_now=lambda: self.now
        )

    def begin(self) -> None:
        self.create_directory()
        self.start(self._vault.scope(Level.RUNNING))


def names(directory: Path) -> list[str]:
    return sorted(file.name for file in directory.iterdir())


@on_loop
async def test_what_was_saved_can_be_restored(tmp_path: Path) -> None:
    async with started_vault() as fake:
        await fake.write("secret/data/a", {"data": {"v": "before"}})

        file = await Scheduled(fake, tmp_path).save()

        await fake.write("secret/data/a", {"data": {"v": "after"}})
        content = file.read_bytes()

        async def upload() -> AsyncIterator[bytes]:
            yield content

        request = request_for(Operation.UPDATE, "sys/storage/raft/snapshot", token=fake.root)
        request.upload = upload()
        assert isinstance(await fake.start(request), Response)
        assert data_of(await fake.read("secret/data/a"))["data"] == {"v": "before"}


@on_loop
async def test_files_are_named_by_their_time_and_private(tmp_path: Path) -> None:
    async with started_vault() as fake:
        file = await Scheduled(fake, tmp_path).save()

        assert file == tmp_path / "conclave-20260101T000000Z.snap"
        assert stat.S_IMODE(file.stat().st_mode) == 0o600
        assert names(tmp_path) == [file.name]


@on_loop
async def test_the_next_is_due_after_the_interval_also_after_a_restart(tmp_path: Path) -> None:
    async with started_vault() as fake:
        scheduled = Scheduled(fake, tmp_path)
        assert scheduled.is_due()
        await scheduled.save()

        again = Scheduled(fake, tmp_path)
        again.now = START + dt.timedelta(minutes=59)
        assert not again.is_due()
        again.now = START + dt.timedelta(minutes=60)
        assert again.is_due()
        again.now = START - dt.timedelta(minutes=1)  # the clock was wrong when it was saved
        assert again.is_due()


@on_loop
async def test_the_newest_are_kept_and_what_is_not_ours_is_left_alone(tmp_path: Path) -> None:
    async with started_vault() as fake:
        scheduled = Scheduled(fake, tmp_path)
        for name in ("conclave-noticesZ.snap", "by-hand.snap"):
            (tmp_path / name).touch()

        for hour in range(4):
            scheduled.now = START + dt.timedelta(hours=hour)
            await scheduled.save()

        assert names(tmp_path) == [
            "by-hand.snap",
            "conclave-20260101T020000Z.snap",
            "conclave-20260101T030000Z.snap",
            "conclave-noticesZ.snap",
        ]


@on_loop
async def test_what_is_not_read_back_as_it_was_saved_gets_no_name_and_replaces_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def corrupt(self: SavedFile) -> AsyncIterator[bytes]:
        content = bytearray(b"".join([piece async for piece in original(self)]))
        content[len(content) // 2] ^= 1
        yield bytes(content)

    async with started_vault() as fake:
        scheduled = Scheduled(fake, tmp_path)
        whole = await scheduled.save()
        original = SavedFile.__aiter__
        monkeypatch.setattr(SavedFile, "__aiter__", corrupt)
        scheduled.now = START + dt.timedelta(hours=1)

        with pytest.raises(Corrupt):
            await scheduled.save()

        assert [name for name in names(tmp_path) if name.startswith("conclave-")] == [whole.name]
        monkeypatch.undo()
        await scheduled.save()
        assert len(names(tmp_path)) == 2


@on_loop
async def test_nothing_is_saved_while_the_node_is_sealed_and_one_at_once_when_it_is_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave.system.backup.schedule.LOOK_SECONDS", 0.0)
    async with started_vault() as fake:
        fake.vault.seal()
        Scheduled(fake, tmp_path / "new" / "folder").begin()
        await asyncio.sleep(0)
        assert names(tmp_path / "new" / "folder") == []

        await fake.unseal()

        async with asyncio.timeout(10):
            while not any((tmp_path / "new" / "folder").glob("conclave-*.snap")):  # noqa: ASYNC110  (a thread writes it)
                await asyncio.sleep(0.001)


@on_real_loop
async def test_a_file_opened_after_its_save_was_cancelled_is_closed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files: list[IO[bytes]] = []
    is_asked_for, may_open = threading.Event(), threading.Event()

    @contextlib.contextmanager
    def created(path: Path) -> Iterator[IO[bytes]]:
        is_asked_for.set()
        may_open.wait()
        with original(path) as file:
            files.append(file)
            yield file

    original = schedule._created
    monkeypatch.setattr(schedule, "_created", created)
    async with started_vault() as fake:
        saving = asyncio.create_task(Scheduled(fake, tmp_path).save())
        await until(is_asked_for.is_set)

        saving.cancel()
        await asyncio.wait([saving])
        may_open.set()

    assert files[0].closed
    assert names(tmp_path) == []


@on_loop
async def test_a_directory_that_cannot_be_written_ends_nothing_but_that_try(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with started_vault() as fake:
        scheduled = Scheduled(fake, tmp_path / "folder")
        scheduled.begin()
        (tmp_path / "folder").rmdir()

        await until(lambda: "scheduled snapshot failed" in caplog.text)


@on_loop
async def test_a_directory_that_cannot_be_made_is_named(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")

    async with started_vault() as fake:
        with pytest.raises(
            OSError, match=rf"^the directory for snapshots, {tmp_path}/file, cannot be created: File exists$"
        ):
            Scheduled(fake, tmp_path / "file").begin()


@on_loop
async def test_a_snapshot_that_fills_the_disk_gives_its_room_back_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(file: IO[bytes], piece: bytes) -> Callable[[], int]:
        def write() -> int:
            file.write(piece)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        return write

    monkeypatch.setattr(schedule, "_writing", full)
    async with started_vault() as fake:
        with pytest.raises(OSError, match="No space left"):
            await Scheduled(fake, tmp_path).save()

        await fake.vault.store.in_thread(lambda: None)  # what was asked for before has been done
        assert names(tmp_path) == []


@on_loop
async def test_no_snapshot_is_begun_without_room_for_one_like_the_newest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with started_vault() as fake:
        scheduled = Scheduled(fake, tmp_path)
        newest = await scheduled.save()
        disk = shutil.disk_usage(tmp_path)._replace(total=400 << 20, free=(100 << 20) + newest.stat().st_size - 1)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: disk)

        with pytest.raises(NoSpace, match="has 100 MiB free; 100 MiB are needed"):
            await scheduled.save()

        assert names(tmp_path) == [newest.name]


def test_what_was_broken_off_is_removed_when_a_node_starts(tmp_path: Path) -> None:
    (tmp_path / ".unfinished.snap").touch()

    remove_unfinished(tmp_path)
    remove_unfinished(tmp_path)
    remove_unfinished(tmp_path / "missing")

    assert names(tmp_path) == []


@pytest.mark.parametrize("hours", [2, 87_600, -2, -87_600])
@on_loop
async def test_a_wrong_clock_costs_one_snapshot_and_keeps_the_history(tmp_path: Path, hours: int) -> None:
    async with started_vault() as fake:
        scheduled = Scheduled(fake, tmp_path)
        first = await scheduled.save()

        scheduled.now = START + dt.timedelta(hours=hours)
        wrong = await scheduled.save()
        assert not scheduled.is_due()
        scheduled.now = START + dt.timedelta(seconds=5)
        assert not scheduled.is_due()
        assert names(tmp_path) == sorted([first.name, wrong.name])

        scheduled.now = START + dt.timedelta(hours=1)
        assert scheduled.is_due()
        second = await scheduled.save()
        assert {first.name, second.name} <= set(names(tmp_path))


@on_loop
async def test_a_clock_that_passes_the_dates_of_old_files_skips_no_snapshot(tmp_path: Path) -> None:
    async with started_vault() as fake:
        scheduled = Scheduled(fake, tmp_path)
        (tmp_path / "conclave-20260101T005900Z.snap").touch()
        await scheduled.save()

        scheduled.now += dt.timedelta(hours=1)
        fake.clock.advance(3600)

        assert scheduled.is_due()


@pytest.mark.parametrize(("step", "is_corrupt"), [("save", True), ("check", False)])
@on_loop
async def test_a_failure_is_a_condition_and_only_a_damaged_state_is_corruption(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str, *, is_corrupt: bool
) -> None:
    async def fail(*_: object) -> None:
        raise Corrupt("damaged")

    monkeypatch.setattr(Snapshots, step, fail)
    async with started_vault() as fake:
        failed, health = asyncio.Event(), fake.vault.health
        health.subscribe(failed.set)
        fake.vault.scrubber.rounds = 1

        Scheduled(fake, tmp_path).begin()
        await failed.wait()

        assert health.message(Check.SNAPSHOTS)
        assert fake.store.is_corrupt is is_corrupt


@on_loop
async def test_the_log_names_a_directory_whose_snapshots_are_gone(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with started_vault() as fake:
        scheduled = Scheduled(fake, tmp_path)
        file = await scheduled.save()
        scheduled.begin()
        await asyncio.sleep(2)
        assert "are gone" not in caplog.text

        file.unlink()

        await until(lambda: "are gone" in caplog.text)
