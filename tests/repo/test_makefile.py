"""`make help` describes every target."""

import re
import shutil
import subprocess
from pathlib import Path

MAKEFILE = Path(__file__).parents[2] / "Makefile"
TARGETS = re.findall(r"^([a-z][\w-]*):", MAKEFILE.read_text(), re.MULTILINE)


def test_help_describes_every_target(tmp_path: Path) -> None:
    shutil.copy(MAKEFILE, tmp_path)

    done = subprocess.run(["make", "help"], cwd=tmp_path, capture_output=True, text=True, check=True)

    assert re.findall(r"^  (\S+) +\S", done.stdout, re.MULTILINE) == TARGETS


def test_every_target_is_phony() -> None:
    lists = re.findall(r"^\.PHONY: (.*)", MAKEFILE.read_text(), re.MULTILINE)

    assert " ".join(lists).split() == TARGETS
