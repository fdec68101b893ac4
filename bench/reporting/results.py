"""Runs a benchmark and stores its result as JSON, with the command, the settings and the machine.

With `--record`, `run` replaces `results/NAME.json`. Otherwise it writes `results/local-NAME.json`, which git ignores.
"""

import argparse
import os
import platform
import shlex
import signal
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct

import conclave
from bench.harness import noise
from bench.harness.clusters import PEERS, Program
from bench.harness.processes import end_children

RESULTS: Final = Path(__file__).parents[1] / "results"
WRITTEN: Final = ("bench/results", "docs/reference/performance.md", "README.md")
"""Files of the repository that benchmarks write."""


class Result(Struct, frozen=True):
    """One run of a benchmark.

    Attributes:
        settings: the command's arguments, including defaults.
        workers: the setting `workers` of Conclave's nodes.
        figures: as the command returned them; `tables` holds a list of `Table`.
    """

    command: str
    settings: dict[str, Any]
    workers: str
    machine: dict[str, Any]
    figures: dict[str, Any]


def new_parser(module: str, description: str | None) -> argparse.ArgumentParser:
    """Return a parser with the arguments that `run` reads."""
    parser = argparse.ArgumentParser(
        prog=f"python -m {module}", description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--record", action="store_true", help="replace the result in bench/results/")
    parser.add_argument("--noisy", action="store_true", help="measure although other programs use the machine")
    parser.set_defaults(prog=parser.prog)
    return parser


def run(
    name: str, arguments: argparse.Namespace, measure: Callable[[argparse.Namespace], Mapping[str, Any]], workers: str
) -> Result:
    """Call `measure`, print its tables, and store its figures.

    Raises:
        SystemExit: the machine was too busy.
    """
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))  # stops the nodes as well
    try:
        if not arguments.noisy:
            noise.require_quiet()
        facts, watch = machine(), noise.Watch()
        figures = measure(arguments)
    except noise.TooNoisy as error:
        raise SystemExit(str(error)) from None
    finally:
        end_children()
    facts["stolen_share"] = round(watch.stolen_share, 3)
    for table in figures.get("tables", ()):
        print(table.as_text(), end="\n\n")
    settings = {key: value for key, value in vars(arguments).items() if key not in ("prog", "record")}
    words = shlex.join(word for word in sys.argv[1:] if word != "--record")
    result = Result(f"{arguments.prog} {words}".strip(), settings, workers, facts, msgspec.to_builtins(figures))
    is_quiet = arguments.noisy or facts["stolen_share"] <= noise.STOLEN_SHARE_MAX
    file = RESULTS / (f"{name}.json" if arguments.record and is_quiet else f"local-{name}.json")
    file.write_bytes(msgspec.json.format(msgspec.json.encode(result)) + b"\n")
    print(f"written to {file}")
    if not is_quiet:
        raise SystemExit(f"not recorded: other virtual machines took {facts['stolen_share']:.0%} of the time")
    return result


def recorded(folder: str = "") -> dict[str, Result]:
    """Return the recorded results by name."""
    files = (file for file in (RESULTS / folder).glob("*.json") if not file.stem.startswith(("local-", "baseline")))
    return {file.stem: msgspec.json.decode(file.read_bytes(), type=Result) for file in files}


def machine() -> dict[str, Any]:
    """Return the properties of the machine that affect the results."""
    model = next(
        (line.partition(": ")[2] for line in Path("/proc/cpuinfo").read_text().splitlines() if "model name" in line),
        platform.machine(),
    )
    return {
        "cpu": model,
        "cores": os.cpu_count(),
        "system": platform.platform(),
        "python": platform.python_version(),
        "python_build": _python_build(),
        "file_system": _file_system(Path(tempfile.gettempdir())),
        "conclave": conclave.__version__,
        "commit": commit_of(RESULTS.parent.parent),
        **{peer.name: _version(peer) for peer in PEERS},
        "time": datetime.now(UTC).isoformat(timespec="seconds"),
        "load_before": round(os.getloadavg()[0], 1),
    }


def _python_build() -> str:
    """Return how this Python was built, because profile-guided optimisation saves an eighth of the time per request."""
    if "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or ""):
        return "configured with --enable-optimizations"
    # Debian uses its own optimisation instead of this option.
    return "the distribution's" if sys.base_prefix == "/usr" else "configured without --enable-optimizations"


def _file_system(directory: Path) -> str:
    """Return the type of a directory's file system, because on tmpfs, for example, a sync costs nothing."""
    mounts = [line.split()[1:3] for line in Path("/proc/mounts").read_text().splitlines()]
    return max((place, kind) for place, kind in mounts if directory.is_relative_to(place))[1]


def commit_of(directory: Path) -> str:
    """Return the commit of a directory, with a plus if files were changed; empty outside a repository.

    Files written by benchmarks are ignored, so that two runs in a row have the same version.
    """
    try:
        commit = _git(directory, "rev-parse", "--short=10", "HEAD")
        changed = _git(directory, "diff", "--name-only", "HEAD", "--", ".", *(f":!{path}" for path in WRITTEN))
    except OSError, subprocess.SubprocessError:
        return ""
    return f"{commit}+" if changed else commit


def _git(directory: Path, *arguments: str) -> str:
    return subprocess.run(["git", *arguments], capture_output=True, text=True, check=True, cwd=directory).stdout.strip()


def _version(peer: Program) -> str:
    try:
        done = subprocess.run([peer.command[0], "version"], capture_output=True, text=True, check=True, timeout=20)
    except OSError, subprocess.SubprocessError:
        return ""
    return done.stdout.split(",")[0].strip()
