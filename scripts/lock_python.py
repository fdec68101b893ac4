"""Write deploy/debian/python.lock: the latest build of the Python in .python-version. It needs micromamba."""

import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]
HEAD: Final = (
    "# Written by scripts/lock_python.py. Each line has a machine, a package of conda-forge, and its SHA-256.\n"
)
PLATFORMS: Final = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
NEEDED: Final = {"bzip2", "libexpat", "libffi", "liblzma", "libmpdec", "libzlib", "openssl", "pip", "python", "zstd"}
"""The other dependencies serve modules that `deploy/debian/interpreter` removes. pip is for plugins."""


def lines(machine: str, platform: str) -> Iterator[str]:
    """Yield the lock's lines for one machine."""
    python = f"python={(ROOT / '.python-version').read_text(encoding='utf-8').strip()}"
    with tempfile.TemporaryDirectory() as directory:
        command = [
            "micromamba",
            "create",
            "--dry-run",
            "--json",
            "--prefix",
            f"{directory}/new",
            "--platform",
            platform,
        ]
        command += ["--override-channels", "--channel", "conda-forge", python, "pip"]
        plan = subprocess.check_output(command, env=os.environ | {"CONDA_OVERRIDE_GLIBC": "2.28"})
    packages = {each["name"]: each for each in json.loads(plan)["actions"]["LINK"]}
    for name in sorted(NEEDED):
        yield "{machine} {name}={version}={build} {sha256}\n".format(machine=machine, **packages[name])


if __name__ == "__main__":
    text = HEAD + "".join(line for machine, platform in PLATFORMS.items() for line in lines(machine, platform))
    (ROOT / "deploy/debian/python.lock").write_text(text, encoding="utf-8")
