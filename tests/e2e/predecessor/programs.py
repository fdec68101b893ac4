"""Decides in each Python process whether `conclave` is the release's package or this checkout's.

The tests of a release clear their variables, and start programs in many ways. So this file is copied into their Python
environment, where a `.pth` file calls `install`.
"""

import sys
from importlib.machinery import PathFinder
from itertools import dropwhile
from pathlib import Path


class Finder:
    """Finds the package in `root`, whatever the working directory is."""

    root = release = ""

    @classmethod
    def find_spec(cls, name, _path, _target=None):
        return PathFinder.find_spec(name, [cls.root]) if name == "conclave" else None


def is_client(command):
    """Whether a command line of Python runs `conclave`, but no server."""
    words = list(dropwhile(lambda word: Path(word).name != "conclave", command))
    return bool(words) and words[1:2] != ["server"]


def install(checkout, release, client):
    script = next((word for word in sys.orig_argv[1:] if not word.startswith("-")), "")
    if script.endswith(".pyz"):  # That file has its own package.
        return
    other = release if Path(script).is_relative_to(release) else checkout
    Finder.root, Finder.release = client if is_client(sys.orig_argv) else other, release
    sys.meta_path.insert(0, Finder)
