"""When `make install` keeps a virtual environment, and when it replaces it."""

import os
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
PYTHON = os.path.realpath(sys.executable)
WITHOUT_PIP = f"""
[ "$2" != 'import ensurepip, venv' ] || exit 0
[ "$2" = venv ] || exec "{PYTHON}" "$@"
"{PYTHON}" "$@" --without-pip && ln -s /bin/true .venv/bin/pip
"""
"""This interpreter, except that it needs no ensurepip, and the pip of its environments does nothing."""


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """The files that installing reads, and an environment that counts as complete."""
    for name in (
        "Makefile",
        "pyproject.toml",
        "requirements.lock",
        "scripts/install",
        "scripts/requirements",
        "conclave/__init__.py",
        "conclave/server/interpreter.py",
    ):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    venv.create(tmp_path / ".venv", symlinks=True)
    (tmp_path / ".venv/.installed").touch()
    (tmp_path / ".venv/.tools").touch()
    return tmp_path


def make(checkout: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": os.environ["PATH"]}  # without the variables of an outer make
    return subprocess.run(
        ["make", *arguments], cwd=checkout, env=environment, capture_output=True, text=True, check=False
    )


def write_interpreter(python: Path, script: str) -> None:
    python.unlink(missing_ok=True)
    python.write_text(f"#!/bin/sh\n{script}\n")
    python.chmod(0o755)


@pytest.mark.parametrize("python", ["", PYTHON, ".venv/bin/python"], ids=["none", "its base", "its own"])
def test_an_environment_is_kept_unless_another_interpreter_is_named(checkout: Path, python: str) -> None:
    assert make(checkout, "--question", "install", "tools", f"PYTHON={python}").returncode == 0


def test_an_environment_of_another_interpreter_is_replaced(checkout: Path) -> None:
    write_interpreter(checkout / ".venv/bin/python", "echo another build")
    write_interpreter(checkout / "python", WITHOUT_PIP)

    done = make(checkout, "install", "PYTHON=./python")

    assert done.returncode == 0, done.stderr
    assert "replacing .venv" in done.stdout
    assert (checkout / ".venv/bin/python").samefile(PYTHON)
    assert not (checkout / ".venv/.tools").exists()


def test_an_older_python_gets_one_line_that_says_what_is_needed(checkout, monkeypatch):
    shutil.rmtree(checkout / ".venv")
    for name in ("python3", "python3.15"):
        write_interpreter(checkout / name, "exit 1")
    monkeypatch.setenv("PATH", str(checkout), prepend=os.pathsep)

    cause, _line_of_make = make(checkout, "demo").stderr.splitlines()

    assert cause.startswith("Conclave needs Python 3.15 or later")


def test_an_environment_whose_interpreter_no_longer_runs_is_out_of_date(checkout: Path) -> None:
    write_interpreter(checkout / ".venv/bin/python", "exit 127")

    assert make(checkout, "--question", "tools").returncode == 1


@pytest.mark.parametrize(("python", "cause"), [("pyhton3", "pyhton3 was not found"), ("false", "3.15 or later")])
def test_an_unusable_interpreter_is_rejected_and_the_environment_stays(checkout: Path, python: str, cause: str) -> None:
    done = make(checkout, "tools", f"PYTHON={python}")

    assert done.returncode != 0
    assert cause in done.stderr
    assert (checkout / ".venv/.tools").exists()


def test_a_newer_python_is_chosen_if_python3_is_too_old(checkout, monkeypatch):
    shutil.rmtree(checkout / ".venv")
    write_interpreter(checkout / "python3", "exit 1")
    write_interpreter(checkout / "python3.15", WITHOUT_PIP)
    monkeypatch.setenv("PATH", str(checkout), prepend=os.pathsep)

    done = make(checkout, "install")

    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(
    ("download", "cause"),
    [("exit 1", "a package has no wheel"), ('mkdir -p "$6"; touch "$6/lmdb-3.tar.gz"', "need a compiler: lmdb-3")],
)
def test_a_missing_wheel_is_named_as_the_cause_of_a_failure(checkout: Path, download: str, cause: str) -> None:
    (checkout / ".venv/.installed").unlink()
    write_interpreter(checkout / ".venv/bin/pip", f"case $1 in download) {download};; install) exit 1;; esac")

    done = make(checkout, "install")

    assert done.returncode != 0
    assert cause in done.stderr
