"""Write requirements.lock from pyproject.toml, for every supported Python and architecture.

    make lock                      follow pyproject.toml, and keep all other versions
    make lock UPGRADE="NAME ..."   also take the newest release of these packages, or of `all`

uv resolves the versions; UV_DEFAULT_INDEX names another index. The lock is a requirements file, so installing needs only pip.
Each entry names the groups that need it: `run`, `build`, or an extra. `scripts/requirements` selects by those names.
"""

import hashlib
import re
import subprocess
import sys
import tempfile
import tomllib
from collections import defaultdict
from pathlib import Path
from typing import Final

from packaging.requirements import Requirement

ROOT: Final = Path(__file__).resolve().parents[1]
LOCK: Final = ROOT / "requirements.lock"
PYPROJECT: Final = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
PYTHON_MIN: Final = PYPROJECT["project"]["requires-python"].removeprefix(">=")


def main(upgrades: list[str]) -> None:
    """Resolve all groups together, then find the packages of each."""
    options = ["--upgrade" if name == "all" else f"--upgrade-package={name}" for name in upgrades]
    users = defaultdict(list)
    with tempfile.TemporaryDirectory() as directory:
        pins = Path(directory, "pins.txt")
        # uv keeps the versions of its output file, and their hashes.
        pins.write_bytes(LOCK.read_bytes())
        everything = [line for lines in groups().values() for line in lines]
        resolved = resolve(everything, "--generate-hashes", f"--output-file={pins}", *options)
        for group, lines in groups().items():
            for pin in resolve(lines, f"--constraints={pins}").splitlines():
                users[pin].append(group)
    hashes = dict(re.findall(r"^(\S+).*\n((?: +--hash.*\n)+)", resolved, re.MULTILINE))
    entries = [f"# for {' '.join(users[pin])}\n{pin} \\\n{hashes[pin.split()[0]]}" for pin in sorted(users)]
    LOCK.write_text("\n".join([header(), *entries]), encoding="utf-8")


def header() -> str:
    """Return the lock's first line, which changes with the declared requirements."""
    digest = hashlib.sha256(repr((PYTHON_MIN, groups())).encode()).hexdigest()
    return f"# Written by `make lock`. Digest of the requirements in pyproject.toml: {digest[:16]}\n"


def groups() -> dict[str, list[str]]:
    """Return the declared requirements of each group."""
    project = PYPROJECT["project"]
    declared = {"run": project["dependencies"], "build": PYPROJECT["build-system"]["requires"]}
    declared |= project["optional-dependencies"]

    def expand(line: str) -> list[str]:
        requirement = Requirement(line)
        if requirement.name != project["name"]:
            return [line]
        return [each for extra in requirement.extras for inner in declared[extra] for each in expand(inner)]

    return {group: sorted(each for line in lines for each in expand(line)) for group, lines in sorted(declared.items())}


def resolve(requirements: list[str], *options: str) -> str:
    """Return the pinned requirements and their dependencies. Only releases with wheels count: users need no compiler."""
    command = [sys.executable, "-m", "uv", "pip", "compile", "-", "--universal", f"--python-version={PYTHON_MIN}"]
    command += ["--only-binary=:all:", "--no-header", "--no-annotate", f"--cache-dir={ROOT}/build/uv", *options]
    done = subprocess.run(command, input="\n".join(requirements), capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(done.stderr)
    return done.stdout


if __name__ == "__main__":
    main(sys.argv[1:])
