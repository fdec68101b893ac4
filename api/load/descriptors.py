"""The file descriptors of a process: how many its connections may take, and whether it has run out.

A process without a free descriptor cannot even accept a health check. So it holds a few *spare* files open, and closes them
when it runs out. It finds that out by a *probe*, an attempt to open several more files. `capacity.py` probes periodically.
"""

import os
import resource
import sys
from contextlib import suppress
from typing import Final

RESERVED_MIN: Final = 96
RESERVED_MAX: Final = 2048
"""Within these bounds, a quarter of the limit is reserved for the log, audit devices, peers and external systems."""
CONNECTIONS_MIN: Final = 16
SPARE_FILES: Final = 8
"""The number of spare files. A probe fails unless the process can open as many again."""
FAILED_PROBES_MIN: Final = 2
"""After one failed probe, closing idle connections may still help."""
PASSED_PROBES_MIN: Final = 3


def current_limit() -> int:
    """Return the limit of open files, which an operator can change at any time."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return soft if soft >= 0 else sys.maxsize


def connections_within(limit: int) -> int:
    """Return how many descriptors clients may take under a limit of open files."""
    reserved = min(max(limit // 4, RESERVED_MIN), RESERVED_MAX)
    return max(CONNECTIONS_MIN, limit - reserved)


class Descriptors:
    """Finds out whether this process can open files, by trying.

    Attributes:
        are_exhausted: changes only after several probes with the same result.
    """

    def __init__(self) -> None:
        self.are_exhausted = False
        self._spare: list[int] = []
        self._contrary_probes = 0  # the probes in a row whose result contradicts `are_exhausted`

    def probe(self) -> None:
        """Open some files beyond the spare ones, and close them again. If that fails, close the spare ones, too."""
        with suppress(OSError):
            while len(self._spare) < 2 * SPARE_FILES:
                self._spare.append(os.open(os.devnull, os.O_RDONLY))
        # Keep the lowest descriptors. If an operator lowers the limit, freeing a descriptor above it would not help.
        self._spare.sort()
        has_failed = len(self._spare) < 2 * SPARE_FILES
        self.release(kept=0 if has_failed else SPARE_FILES)
        self._contrary_probes = 0 if has_failed == self.are_exhausted else self._contrary_probes + 1
        if self._contrary_probes >= (FAILED_PROBES_MIN if has_failed else PASSED_PROBES_MIN):
            self.are_exhausted = has_failed
            self._contrary_probes = 0

    def release(self, kept: int = 0) -> None:
        """Close all but `kept` of the spare files. The next probe that passes holds them again."""
        while len(self._spare) > kept:
            os.close(self._spare.pop())
