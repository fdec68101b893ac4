"""The commit that a program names: the one that an archive or a build wrote into it, or else that of its checkout."""

import subprocess
import sys
from pathlib import Path

import pytest

from conclave import revision
from conclave.revision import Revision, parse

ROOT = Path(__file__).resolve().parents[2]
COMMIT = "29b59de247aa33caa847e3143d5b8ed9ff7e2027"


def test_an_archived_commit_is_read_with_its_time() -> None:
    found = parse(f"{COMMIT} 1700000000")

    assert found == Revision(COMMIT, 1_700_000_000)
    assert found.date == "2023-11-14T22:13:20Z"


@pytest.mark.parametrize("text", ["", revision.ARCHIVED, COMMIT, f"{COMMIT} ", f"{COMMIT} today", " 1700000000"])
def test_a_text_without_a_commit_names_none(text: str) -> None:
    assert parse(text) is None


def test_a_program_outside_a_checkout_does_not_ask_git(tmp_path: Path) -> None:
    """It may be installed below another project's repository, whose commits are not its own."""
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    copy = tmp_path / "lib" / "conclave" / "revision.py"
    copy.parent.mkdir(parents=True)
    copy.write_text((ROOT / "conclave" / "revision.py").read_text())

    shown = subprocess.run(
        [sys.executable, "-c", "import revision; print(revision.find())"],
        capture_output=True,
        text=True,
        check=True,
        cwd=copy.parent,
    )

    assert shown.stdout == "None\n"
