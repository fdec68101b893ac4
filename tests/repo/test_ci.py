"""`.ci/run` runs no test twice, drops none, and reaches the other steps in turn."""

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
import yaml

from tests.runner import __main__ as runner
from tests.runner import ci
from tests.runner.core import QUICK, ROOT, TESTS
from tests.runner.steps import FAULTS, INCLUDED, SUITES, Step

ALWAYS = [*ci.FIRST, *ci.THEN, *ci.BESIDE]
COMMITS = [f"{number:040x}" for number in range(500)]
FILES = [f"{TESTS[0]}/test_in.py", f"{TESTS[0]}ers/test_beside.py", "tests/test_sampled.py", "tests/e2e/test_not.py"]
MODULE = """
import pytest

@pytest.fixture(autouse=True)
def noted(request):
    with open("ran", "a") as file:
        print(request.node.nodeid, file=file)

@pytest.mark.parametrize("case", range(5))
def test_quick(case): pass

@pytest.mark.slow
def test_slow(): pass

@pytest.mark.suite("stores")
def test_of_a_suite(): pass
"""
CASES = [*(f"test_quick[{case}]" for case in range(5)), "test_slow", "test_of_a_suite"]
EVERY_TEST = [f"{file}::{case}" for file in FILES for case in CASES]


@pytest.fixture
def run(tmp_path):
    """Return a function that runs a command in a tree with `FILES`, and counts the runs of each test so far."""
    for file in FILES:
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).write_text(MODULE)
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p tests.support.selection -p xdist")
    variables = {
        "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
        "PYTHONPATH": str(ROOT),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "REPORT": "report.xml",
    }

    def run_command(command, **more):
        subprocess.run(["sh", "-c", command], cwd=tmp_path, env=variables | more, check=True)
        return Counter((tmp_path / "ran").read_text().splitlines())

    return run_command


def test_each_test_runs_exactly_once(run):
    ledger = {"CI_LEDGER": "build/ledger"}

    run(SUITES["sample"].command + " -n 1", **ledger)
    run(SUITES["slow"].command + " -n 0", **ledger)
    run(f'pytest -m "{QUICK}" {TESTS[0]}')  # as `core-branches` does
    ran = run('pytest -m "" --suite=stores --ledger="$CI_LEDGER"', **ledger)

    assert ran == Counter(EVERY_TEST)


def test_outside_ci_the_sample_has_the_core(run):
    ran = run(SUITES["sample"].command + " -n 0")

    assert Counter(name.partition("::")[0] for name in ran) == {FILES[0]: 5, FILES[1]: 5, FILES[2]: 3}


def test_the_parts_of_a_suite_have_each_test_once(run):
    first = run("pytest --suite=stores --part=1/2")
    both = run("pytest --suite=stores --part=2/2")

    assert (len(first), both) == (2 * len(CASES), Counter(EVERY_TEST))


def test_each_step_runs_always_or_in_turn_or_has_a_reason():
    listed = [*INCLUDED, *ALWAYS, *{turn.name for turn in ci.TURNS}, *ci.NEVER]

    assert sorted(listed) == sorted(SUITES | FAULTS)
    assert {"checks", "core-branches", "slow", "stores", "vault", "terraform", "mutants", "replay", "pki-roles"} <= {
        *ALWAYS
    }


def test_commits_reach_every_turn_and_stay_within_the_time():
    chosen = [ci.turns_of(commit) for commit in COMMITS]

    assert {turn for turns in chosen for turn in turns} == set(ci.TURNS)
    assert all(0 < sum(turn.seconds for turn in turns) <= ci.TURN_SECONDS_MAX for turns in chosen)
    assert chosen == [ci.turns_of(commit) for commit in COMMITS]


@pytest.mark.parametrize("failing", ["", "slow", "mutants", "kills"])
def test_a_run_has_each_step_once_with_its_variables_and_fails_with_any(failing, monkeypatch, capsys, tmp_path):
    monkeypatch.chdir(tmp_path)
    for name in ("ARGS", "KILLS", "SEED"):
        monkeypatch.delenv(name, raising=False)
    for table in (SUITES, FAULTS):
        for name in table:
            command = f"echo {name} $SEED $KILLS $ARGS >> ran; exit {int(name == failing)} #"
            monkeypatch.setitem(table, name, Step("", command, needs="no-such-program" if name == "libraries" else ""))
    monkeypatch.setattr(ci, "TURNS", [ci.Turn("kills", 1, "KILLS=3"), ci.Turn("libraries", 1)])

    result = runner.main("ci", COMMITS[0])

    expected = [*({*ALWAYS} - {"mutants"}), "mutants --known", "kills 1 3"]
    assert (result, sorted((tmp_path / "ran").read_text().splitlines())) == (bool(failing), sorted(expected))
    assert "left out, without no-such-program" in capsys.readouterr().out


def test_the_workflow_runs_the_same_script_which_begins_with_make_test():
    workflow = yaml.safe_load((ROOT / ".github/workflows/test.yml").read_text())

    assert workflow["jobs"]["test"]["with"]["command"] == ".ci/run"
    assert "\nmake test\n.venv/bin/python -m tests.runner ci " in (ROOT / ".ci/run").read_text()
