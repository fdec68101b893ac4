"""A result is stored with its origin, and replaces the recorded one only on request."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from bench.harness import noise
from bench.reporting import results
from bench.reporting.results import WRITTEN, Result, commit_of, recorded
from bench.reporting.tables import Table
from tests.bench.results import MACHINE


@pytest.fixture(autouse=True)
def _isolated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(results, "RESULTS", tmp_path)
    monkeypatch.setattr(results, "machine", MACHINE.copy)
    monkeypatch.setattr(results, "end_children", lambda: None)
    monkeypatch.setattr(signal, "signal", lambda *_: None)


def run(monkeypatch: pytest.MonkeyPatch, *words: str) -> Result:
    monkeypatch.setattr(sys, "argv", ["sample.py", *words])
    parser = results.new_parser("bench.sample", "")
    parser.add_argument("--rounds", type=int, default=3)
    return results.run("sample", parser.parse_args(), lambda _: {"tables": [Table(("a", "b"), [("x", 1.5)])]}, "auto")


def test_a_recorded_result_has_its_command_settings_and_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    run(monkeypatch, "--record", "--noisy")

    result = recorded()["sample"]
    assert (result.command, result.workers) == ("python -m bench.sample --noisy", "auto")
    assert result.settings == {"noisy": True, "rounds": 3}
    assert result.machine["commit"] == MACHINE["commit"]
    assert result.figures == {"tables": [{"heads": ["a", "b"], "rows": [["x", 1.5]]}]}


def test_a_run_is_local_by_default(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    run(monkeypatch, "--noisy")

    assert (tmp_path / "local-sample.json").exists()
    assert recorded() == {}


def test_a_run_that_the_hypervisor_disturbed_is_not_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(noise, "require_quiet", lambda: None)
    monkeypatch.setattr(noise.Watch, "stolen_share", 0.5)

    with pytest.raises(SystemExit, match="took 50%"):
        run(monkeypatch, "--record")

    assert recorded() == {}


def git(directory: Path, *arguments: str) -> None:
    user = ["-c", "user.name=nobody", "-c", "user.email=nobody@example.org"]
    subprocess.run(["git", *user, *arguments], check=True, cwd=directory, capture_output=True)


def test_a_commit_gets_a_plus_if_the_program_differs_from_it(tmp_path: Path) -> None:
    git(tmp_path, "init")
    for name in ("program.py", *(f"{path}/x" if "." not in path else path for path in WRITTEN)):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("before")
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "-m", "all")
    commit = commit_of(tmp_path)
    assert len(commit) == 10

    (tmp_path / "bench/results/x").write_text("measured")
    (tmp_path / "docs/reference/performance.md").write_text("written")
    assert commit_of(tmp_path) == commit

    (tmp_path / "program.py").write_text("after")
    assert commit_of(tmp_path) == f"{commit}+"


def test_outside_a_repository_there_is_none(tmp_path: Path) -> None:
    assert commit_of(tmp_path) == ""
