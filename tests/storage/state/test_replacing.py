"""Shrinking a state, and replacing a damaged one: with too little space, and with a crash at each step."""

import itertools
import os
import shutil
from contextlib import closing
from types import SimpleNamespace

import pytest

from conclave.storage.environment import Environment
from conclave.storage.errors import Full
from conclave.storage.state import shrinking
from conclave.storage.state.shrinking import shrink
from conclave.storage.state.store import Applied, LmdbState, Staging, mark_damage, marked_damage
from tests.support.state_damage import records_of

RECORDS = {number.to_bytes(32): bytes(5000) for number in range(4)}
APPLIED = Applied(2, 1, 7, b"members")


@pytest.fixture
def state(tmp_path, monkeypatch):
    """Yield a state whose file is mostly free."""
    monkeypatch.setattr(shrinking, "FREE_BYTES_MIN", 100_000)
    monkeypatch.setattr(shrinking, "BATCH_BYTES", 12_000)
    with closing(LmdbState(tmp_path / "data" / "state")) as opened:
        opened.flush({**RECORDS, b"x" * 32: bytes(500_000)}, Applied(1, 1))
        opened.flush({b"x" * 32: None}, APPLIED)
        opened.refresh()
        yield opened


def size_of(state):
    return (state.directory / "data.mdb").stat().st_size


def crashes_during(work, state):
    """Return the state's directory as a crash at each sync or commit would have left it."""
    data, numbers, copies = state.directory.parent, itertools.count(), []

    def copying(step):
        def run(*arguments):
            copies.append(shutil.copytree(data, data.with_name(str(next(numbers)))) / "state")
            step(*arguments)

        return run

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", copying(os.fsync))
        patch.setattr(Environment, "_commit", copying(Environment._commit))
        work(state)
    return copies


def test_shrinking_keeps_records_and_position_and_is_completed_after_any_crash(state):
    for directory in crashes_during(shrink, state):
        with closing(LmdbState(directory)) as restarted:
            shrink(restarted)
            assert (restarted.applied_record, size_of(restarted) < 100_000) == (APPLIED, True)
        assert (records_of(directory), list(directory.parent.iterdir())) == (RECORDS, [directory])
    assert size_of(state) < 100_000


def fail_as_full(*_):
    raise Full("no space left on the device")


@pytest.mark.parametrize(
    "fault", [(shutil, "disk_usage", lambda _: SimpleNamespace(free=20_000)), (Environment, "_commit", fail_as_full)]
)
def test_a_disk_without_space_for_the_copy_is_left_as_it_was(state, monkeypatch, caplog, fault):
    monkeypatch.setattr(*fault)

    shrink(state)

    assert {key: state.get(key) for key in RECORDS} == RECORDS
    assert list(state.directory.parent.iterdir()) == [state.directory]
    assert "cannot shrink" in caplog.text


def test_the_staged_records_of_a_restore_are_not_dropped(state):
    staging = Staging({bytes(32): b"staged"}, clears_live=False, clears_staged=False)
    state.flush({}, Applied(3, 1, staging_since=3, staged_count=1), staging)
    state.refresh()

    shrink(state)

    assert state.get(bytes(32), 1) == b"staged"


def repair(state):
    with closing(state.open_installer()) as installer:
        installer.complete(Applied(9, 1), b"")
    state.install()


def test_no_crash_of_a_repair_loses_the_finding_or_the_damaged_file(state):
    mark_damage(state.directory, "a finding")

    for directory in crashes_during(repair, state):
        with closing(LmdbState(directory)) as restarted:
            assert marked_damage(directory) == ("" if restarted.applied[0] == 9 else "a finding")
            repair(restarted)
        assert records_of(directory.with_name("state.damaged")) == RECORDS
    assert not marked_damage(state.directory)


def test_a_copy_is_marked_after_any_crash_while_it_is_shrunk(state):
    (state.directory / "COPIED").touch()

    for directory in crashes_during(shrink, state):
        with closing(LmdbState(directory)) as restarted:
            assert restarted.is_copy
            restarted.clear_copy_mark()
            assert not restarted.is_copy
