"""What the comparisons share: their arguments, and the rounds on a cluster of each program."""

import argparse
import shutil
import sys
from collections.abc import Collection, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from bench.harness.clusters import PEERS, Host, Program, temporary_clusters
from bench.harness.preparing import Setting, prepare
from bench.reporting import results
from bench.suite.operations import Measured, Operation, measure

ROUNDS: Final = 3

say = partial(print, file=sys.stderr, flush=True)


def new_parser(module: str, description: str | None, operations: Collection[str]) -> argparse.ArgumentParser:
    """Return a parser with the arguments that `measure_all` reads, and a choice of operations."""
    parser = results.new_parser(f"bench.comparisons.{module}", description)
    parser.add_argument("--operations", nargs="+", choices=operations, default=list(operations), help="(all)")
    parser.add_argument("--rounds", type=positive, default=ROUNDS, help=f"of which the median counts ({ROUNDS})")
    parser.add_argument("--seconds", type=positive, default=1, help="length of each program's turn in a round (1)")
    return parser


def positive(text: str) -> int:
    """Convert an argument to a number of at least 1."""
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"must be a whole number of at least 1, not {text!r}")
    return int(text)


def parse(parser: argparse.ArgumentParser) -> argparse.Namespace:
    """Return the arguments of the command line."""
    arguments = parser.parse_args()
    if arguments.record and set(arguments.operations) != set(parser.get_default("operations")):
        parser.error("--record replaces all figures, so it cannot be combined with --operations")
    return arguments


def add_earlier(parser: argparse.ArgumentParser, place: str = "in the same rounds") -> None:
    """Add `--earlier`, which `earlier` reads."""
    parser.add_argument("--earlier", metavar="PROGRAM", help=f"another build's `conclave`, {place}")


def earlier(arguments: argparse.Namespace, workers: str) -> list[Program]:
    """Return the build that `--earlier` names, if any."""
    if not arguments.earlier:
        return []
    if arguments.record or not (found := shutil.which(arguments.earlier)):
        raise SystemExit("--earlier must name a program, and cannot be combined with --record")
    return [Program("earlier", (str(Path(found).absolute()),), workers)]


def require_peers(parser: argparse.ArgumentParser) -> None:
    """Exit with a message unless both peers are installed."""
    for peer in PEERS:
        if not shutil.which(peer.command[0]):
            parser.error(f"{peer.command[0]} was not found; `make bench NAME=…` installs it")


def measure_all(
    programs: Sequence[Program],
    operations: Iterable[Operation],
    arguments: argparse.Namespace,
    hosts: Sequence[Host] = (),
) -> list[Measured]:
    """Start three nodes of each program, and measure each operation on them in alternating rounds."""
    with temporary_clusters(programs, hosts=hosts) as clusters:
        prepared = [(cluster, prepare(cluster, Setting.PLAIN)) for cluster in clusters]
        return [
            each
            for operation in operations
            for each in measure(operation, prepared, rounds=arguments.rounds, seconds=arguments.seconds, report=say)
        ]
