"""The workflows of GitHub Actions, which cannot run here."""

import subprocess
from pathlib import Path

import pytest

from tests.support.programs import program

pytestmark = pytest.mark.suite("package")


def test_actionlint_finds_no_fault():
    done = subprocess.run([program("actionlint")], cwd=Path(__file__).parents[3], capture_output=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr
