"""`operator raft snapshot verify` on files that the storage wrote, whole and corrupt."""

import json
from pathlib import Path

import pytest

from conclave.storage.snapshot.archive import write_file
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.store import Applied
from tests.cli.conftest import Shell


@pytest.fixture
def snapshot(tmp_path: Path) -> Path:
    state = MemoryState()
    state.flush({number.to_bytes(32, "big"): b"sealed" * 50 for number in range(3)}, Applied(7, 3, 5, b"m"))
    state.refresh()
    reader = state.open_reader()
    file = tmp_path / "s.snap"
    file.write_bytes(b"".join(write_file(reader, bytes(16))))
    reader.close()
    return file


def verify(shell: Shell, file: Path) -> tuple[int, str, str]:
    return shell("operator", "raft", "snapshot", "verify", "-format=json", str(file))


def test_a_sound_snapshot_is_told_what_it_holds_and_no_server_is_asked(shell: Shell, snapshot: Path) -> None:
    code, out, _ = verify(shell, snapshot)

    assert code == 0
    assert json.loads(out).items() >= {"Index": 7, "Term": 3, "Records": 3}.items()
    assert not shell.server.seen


def test_any_changed_byte_and_any_cut_is_rejected(shell: Shell, snapshot: Path) -> None:
    whole = snapshot.read_bytes()
    for place in (*range(24), *range(24, len(whole), 97), len(whole) - 1):
        for corrupt in (whole[:place], whole[:place] + bytes([whole[place] ^ 1]) + whole[place + 1 :]):
            snapshot.write_bytes(corrupt)

            code, out, err = verify(shell, snapshot)

            assert (code, out) == (1, "")
            assert "is not a valid snapshot" in err


def test_a_file_that_is_not_there_is_an_error(shell: Shell) -> None:
    code, _, err = verify(shell, shell.home / "none.snap")

    assert code == 1
    assert "Error opening snapshot file" in err


@pytest.mark.parametrize(
    ("flags", "counts"),
    [(["-details"], [3]), (["-depth=0"], [1, 1, 1]), ([f"-filter={'0' * 32}/{'0' * 31}2"], [1]), (["-filter=f"], [])],
)
def test_the_details_count_records(shell: Shell, snapshot: Path, flags: list[str], counts: list[int]) -> None:
    shown = json.loads(shell("operator", "raft", "snapshot", "inspect", "-format=json", *flags, str(snapshot)).out)

    assert [each["Count"] for each in shown["StatsKV"]] == counts
    assert shown["TotalSizeKV"] == sum(counts) * (32 + 300)
