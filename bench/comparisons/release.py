"""The release that the goals of the benchmarks refer to: the `git archive` of its commit that the upgrade tests run."""

import argparse
import contextlib
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from bench.harness.nodes import CONCLAVE, Program
from tests.e2e.upgrade.released import HERE, program_of, unpacked

RELEASE: Final = "c90a1c8"
RELEASE_PACK: Final = HERE / "format-6.tar.xz"


def add_argument(parser: argparse.ArgumentParser) -> None:
    """Add `--earlier`, which names another build."""
    parser.add_argument("--earlier", metavar="PROGRAM", help=f"another build's `conclave`, instead of {RELEASE}")


def check_argument(parser: argparse.ArgumentParser, arguments: argparse.Namespace) -> None:
    """Exit with a message if `--earlier` cannot be used."""
    if arguments.earlier and not shutil.which(arguments.earlier):
        parser.error(f"--earlier: {arguments.earlier} is not a program")
    if arguments.earlier and arguments.record:
        parser.error(f"--record compares with {RELEASE}, so it cannot be combined with --earlier")


@contextlib.contextmanager
def earlier(program: str | None, workers: str) -> Iterator[Program]:
    """Yield the named program, or else the release."""
    if program:
        yield Program("earlier", (program, "server"), workers)
        return
    with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory:
        unpacked(RELEASE_PACK, Path(directory))
        variables = (f"{name}={value}" for name, value in program_of(Path(directory)).items())
        yield Program(RELEASE, ("env", *variables, *CONCLAVE.command), workers)
