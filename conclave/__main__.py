"""The process of the `conclave` command, and of `python -m conclave`."""

import gc
import sys
from typing import Final

from conclave.cli.registry import NEEDS_LINUX, find
lazy from conclave.cli.main import main

OBJECTS_PER_COLLECTION: Final = 100_000
"""The garbage collector's threshold. A short command creates fewer objects, so it never collects. With the default
threshold, collections would take a fifth of its CPU time."""


def start() -> int:
    """Run the command of this process, and return its exit code."""
    name, _ = find(sys.argv[1:])
    # `NEEDS_LINUX` includes the services, such as the server and the agent. They must keep their memory small.
    if name not in NEEDS_LINUX:
        gc.set_threshold(OBJECTS_PER_COLLECTION)
    code = main()
    gc.freeze()  # The collection at the interpreter's exit skips frozen objects, which saves its time.
    return code


if __name__ == "__main__":
    sys.exit(start())
