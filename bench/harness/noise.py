"""Checks that the machine is idle enough, because other load would distort the results."""

import time
from pathlib import Path
from typing import Final

BUSY_SHARE_MAX: Final = 0.10
"""Share of all processors' time, before the benchmark starts."""
STOLEN_SHARE_MAX: Final = 0.05
"""Share of all processors' time during the run, used by other virtual machines."""
LOOK_SECONDS: Final = 2.0
SETTLE_SECONDS: Final = 2.0
"""Pause after writes, for their deferred work, which would otherwise disturb the next measurement."""
SPREAD_MAX: Final = 0.5
"""Relative to the median: a larger spread between the rounds of an operation means that other load disturbed them."""


class TooNoisy(Exception):
    """The machine was busy with other work."""


class Watch:
    """Measures the machine's load from its creation on."""

    def __init__(self) -> None:
        self._began = _times()

    @property
    def busy_share(self) -> float:
        """The share of all processors' time that was not idle."""
        idle, _, total = self._passed()
        return 1 - idle / total

    @property
    def stolen_share(self) -> float:
        """The share that the hypervisor gave to other machines while this one needed it."""
        _, stolen, total = self._passed()
        return stolen / total

    def _passed(self) -> tuple[int, int, int]:
        idle, stolen, total = (now - began for now, began in zip(_times(), self._began, strict=True))
        return idle, stolen, max(total, 1)


def require_quiet() -> None:
    """Measure the machine's load briefly.

    Raises:
        TooNoisy: other programs use it.
    """
    watch = Watch()
    time.sleep(LOOK_SECONDS)  # the load of other programs during this time
    share = watch.busy_share
    if share > BUSY_SHARE_MAX:
        raise TooNoisy(
            f"other programs use {share:.0%} of this machine's processors: stop them, or measure anyway with --noisy"
        )


def _times() -> tuple[int, int, int]:
    """Return the idle, stolen and total ticks of all processors since their start (proc(5))."""
    fields = [int(field) for field in Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:9]]
    return fields[3] + fields[4], fields[7], sum(fields)
