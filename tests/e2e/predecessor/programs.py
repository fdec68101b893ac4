"""Decides in each Python process whether `conclave` is the release's package or this checkout's.

The tests of a release clear their variables, and start programs in many ways. So this file is copied into their Python
environment, where a `.pth` file calls `install`.
"""

import sys
import warnings
from importlib.machinery import PathFinder
from itertools import dropwhile
from pathlib import Path

OPEN_DATA = ("server", "backup drill", "operator diagnose", "operator migrate", "operator raft recover")
"""These commands open a node's data or a backup, so they need the server's version. So does `setup` on a node with data."""


class Finder:
    """Finds the package in `root`, whatever the working directory is."""

    root = release = ""

    @classmethod
    def find_spec(cls, name, _path, _target=None):
        return PathFinder.find_spec(name, [cls.root]) if name == "conclave" else None


def is_client(command):
    """Whether a command line of Python runs `conclave`, but opens no data."""
    words = list(dropwhile(lambda word: Path(word).name != "conclave", command))
    line = " ".join([*words[1:], ""])
    if line.startswith("setup "):
        return not any(any(Path(it.removeprefix("-dir=")).glob("data/*")) for it in words if it.startswith("-dir="))
    return bool(words) and not line.startswith(tuple(f"{each} " for each in OPEN_DATA))


def install(checkout, release, client):
    script = next((word for word in sys.orig_argv[1:] if not word.startswith("-")), "")
    if script.endswith(".pyz"):  # That file has its own package.
        return
    other = release if Path(script).is_relative_to(release) else checkout
    Finder.root, Finder.release = client if is_client(sys.orig_argv) else other, release
    if Finder.root == release:  # It cannot know what a later Python or library deprecates.
        warnings.simplefilter("ignore", DeprecationWarning)
        warnings.simplefilter("ignore", FutureWarning)
    sys.meta_path.insert(0, Finder)
