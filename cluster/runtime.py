"""A node's sources of time, date and randomness. The simulator gives each node its own."""

import datetime as dt
import os
import time
from collections.abc import Callable

from msgspec import Struct

from conclave.cluster.timing import boot_ns, boot_seconds


def utc_now() -> dt.datetime:
    """Return the date and time."""
    return dt.datetime.now(dt.UTC)


class NodeRuntime(Struct, frozen=True):
    """Sources of time and randomness.

    Attributes:
        clock: seconds, monotone; includes the time that the machine is suspended.
        utc_now: the date and time; may be wrong, and may jump.
        random_bytes: returns this many unpredictable bytes.
        monotonic: seconds, for deadlines; like the event loop's clock, it stands still while the machine is suspended.
    """

    clock: Callable[[], float] = boot_seconds
    utc_now: Callable[[], dt.datetime] = utc_now
    random_bytes: Callable[[int], bytes] = os.urandom
    monotonic: Callable[[], float] = time.monotonic

    @property
    def clock_ns(self) -> Callable[[], int]:
        """`clock` in nanoseconds."""
        return boot_ns if self.clock is boot_seconds else lambda: int(self.clock() * 1e9)


REAL = NodeRuntime()
