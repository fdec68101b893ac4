"""The decisions about the newest cluster stay small enough to check by reading."""

import subprocess
import sys
from pathlib import Path

FILES = [
    "conclave/core/node/role_gate.py",
    "conclave/core/standing.py",
    "conclave/system/backup/archiving/claims.py",
    "conclave/system/backup/archiving/ownership.py",
]


def test_no_decision_about_the_newest_cluster_exceeds_complexity_12():
    command = [
        sys.executable,
        "-m",
        "ruff",
        "check",
        "--isolated",
        "--select=C901,E902",
        "--config=lint.mccabe.max-complexity=12",
    ]

    result = subprocess.run([*command, *FILES], cwd=Path(__file__).parents[2], capture_output=True, check=False)

    assert result.returncode == 0, result.stdout
