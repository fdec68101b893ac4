"""Tells whether a node gains from workers that take writes: it is busy, and could have much more than one core.

A write through a worker takes about a third more processor time. The cores that a node could have are those that it uses and
the idle ones. That sum does not depend on where its connections are, so moving them does not reverse the decision.
Source: proc_stat(5).
"""

import contextlib
import os
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

INTERVAL_SECONDS: Final = 0.4
BUSY_CORES: Final = 0.9
"""Below this, one process keeps up."""
ENOUGH_CORES: Final = 1.75
STILL_ENOUGH_CORES: Final = 1.6
"""The cores that a node must be able to have, for workers to begin and to go on taking writes."""

_IDLE_COLUMNS: Final = slice(4, 6)  # idle, and waiting for the disk


class SpareCores:
    """Judges the last interval.

    Args:
        idle_seconds: returns the total idle time of the usable cores.

    Attributes:
        are_useful: the result.
    """

    def __init__(self, idle_seconds: Callable[[], float]) -> None:
        self.are_useful = False
        self._idle_seconds = idle_seconds
        self._at_seconds = self._used_seconds = 0.0
        self._idle_before: float | None = None  # known only while the node is busy, so that an idle one reads no file

    def update(self, now_seconds: float, used_seconds: float) -> None:
        """Take the total processor time of the node's processes, unless the last call was too recent."""
        seconds = now_seconds - self._at_seconds
        if seconds < INTERVAL_SECONDS:
            return
        used, before = (used_seconds - self._used_seconds) / seconds, self._idle_before
        idle = self._idle_seconds() if used >= BUSY_CORES else None
        self._at_seconds, self._used_seconds, self._idle_before = now_seconds, used_seconds, idle
        enough = STILL_ENOUGH_CORES if self.are_useful else ENOUGH_CORES
        self.are_useful = idle is not None and before is not None and used + (idle - before) / seconds >= enough


def idle_seconds(statistics: Path = Path("/proc/stat")) -> float:
    """Return the total idle time of the cores that this process may use; 0 if a sandbox hides it."""
    try:
        rows = [line.split() for line in statistics.read_text().splitlines() if line.startswith("cpu")]
    except OSError:
        return 0.0
    usable = {f"cpu{number}" for number in os.sched_getaffinity(0)}
    return sum(int(ticks) for row in rows if row[0] in usable for ticks in row[_IDLE_COLUMNS]) / os.sysconf(
        "SC_CLK_TCK"
    )


def used_seconds(children: Iterable[int]) -> float:
    """Return the total processor time of this process and of those with these ids."""
    total = time.process_time()
    for pid in children:
        with contextlib.suppress(OSError):  # it has ended
            total += time.clock_gettime(~pid << 3 | 2)  # the id that clock_getcpuclockid(3) returns
    return total
