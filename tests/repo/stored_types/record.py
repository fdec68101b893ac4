"""Record the stored and sent types of a release: `python -m tests.repo.stored_types.record COMMIT`."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from tests.repo.stored_types import shapes
from tests.repo.stored_types.shapes import Shape
from tests.support.source import ROOT

FILE: Final = Path(__file__).with_name("released.json")


class Release(Struct):
    """The protocol version of a release, and the shapes of its types by name."""

    protocol: int
    shapes: dict[str, Shape]
    commit: str = ""


def last_release() -> Release:
    return msgspec.json.decode(FILE.read_bytes(), type=Release)


def main(commit: str) -> None:
    """Let the program of a commit describe its types, and write one on each line."""
    with tempfile.TemporaryDirectory() as directory:
        archive = subprocess.check_output(("git", "archive", commit, "conclave", "api", "cluster", "storage"), cwd=ROOT)
        subprocess.run(("tar", "-xC", directory), input=archive, check=True)
        output = subprocess.check_output((sys.executable, shapes.__file__), env={**os.environ, "PYTHONPATH": directory})
    release = msgspec.json.decode(output, type=Release)
    lines = ",\n".join(f'"{name}": {msgspec.json.encode(shape).decode()}' for name, shape in release.shapes.items())
    FILE.write_text(f'{{"commit": "{commit}", "protocol": {release.protocol}, "shapes": {{\n{lines}\n}}}}\n')


if __name__ == "__main__":
    main(*sys.argv[1:])
