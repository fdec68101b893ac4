"""The files of the last release, and Python environments in which its tests get this checkout's server."""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import pytest

from tests.support.source import ROOT

HERE = Path(__file__).parent
CLIENTS = ("old", "new")
OLD_PYTHON = Path("/usr/bin/python3")
RELEASES = re.findall(r"(?m)^\| \d[\d.]+ \| (\w+) \|", (ROOT / "docs/internals/releases.md").read_text("utf-8"))
COMMIT = os.environ.get("PREDECESSOR") or RELEASES[-1]
SCRIPTS = ROOT / "build" / "predecessor" / COMMIT
"""The shell scripts that the tests have run, in one file for each test."""


def check_out(directory: Path) -> Path:
    archive = subprocess.run(["git", "archive", COMMIT], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this test needs a clone with the commit {COMMIT}")
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=directory, check=True)
    SCRIPTS.mkdir(parents=True, exist_ok=True)
    (directory / "build").symlink_to(ROOT / "build")  # for the programs that tests unpack
    return directory


def install(release, root, extras=""):
    """Install the release as its manual says, with the distribution's own Python: 3.11 on Debian 12."""
    if subprocess.run([OLD_PYTHON, "-c", "import ensurepip"], capture_output=True, check=False).returncode:
        pytest.skip("this test needs Debian's python3-venv")
    environment = os.environ | {"PATH": f"{OLD_PYTHON.parent}:{os.environ['PATH']}"}
    subprocess.run(["deploy/install", root, extras], cwd=release, env=environment, check=True)
    return root / "bin/python"


def python_for(release: Path, client: str, directory: Path) -> Path:
    """Return a Python with this one's packages and commands, whose client is the "old" or the "new" one."""
    venv.create(directory, symlinks=True)
    python, [packages] = directory / "bin" / "python", directory.glob("lib/*/site-packages")
    for name in ("programs", "plugin"):
        shutil.copy(HERE / f"{name}.py", packages / f"predecessor_{name}.py")
    roots = str(ROOT), str(release), str(release if client == "old" else ROOT)
    hook = f"import predecessor_programs; predecessor_programs.install{roots!r}"
    (packages / "predecessor.pth").write_text(f"{sysconfig.get_path('purelib')}\n{hook}\n", "utf-8")
    command = python.with_name("conclave")
    command.write_text(f"#!{python}\nimport sys\nfrom conclave.cli.main import main\nsys.exit(main())\n", "utf-8")
    command.chmod(0o755)
    for each in Path(sys.executable).parent.iterdir():
        if not (link := python.with_name(each.name)).exists():
            link.symlink_to(each)
    return python
