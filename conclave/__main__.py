"""The process of the `conclave` command, and of `python -m conclave`."""

import gc
import sys
from typing import Final

from conclave.cli.registry import NEEDS_LINUX, find
lazy from conclave.cli.main import main

OBJECTS_PER_COLLECTION: Final = 100_000
"""More than a short command creates. Collections would take a fifth of its CPU time."""


def start() -> int:
    """Run the command of this process, and return its exit code."""
    name, _ = find(sys.argv[1:])
    if name not in NEEDS_LINUX:  # A service must keep its memory small.
        gc.set_threshold(OBJECTS_PER_COLLECTION)
    code = main()
    gc.freeze()  # saves the collection at exit
    return code


if __name__ == "__main__":
    sys.exit(start())
