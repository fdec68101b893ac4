"""Settings of the process for memory and threads, and their metrics: pauses of the garbage collector, memory in use.

Requests create hardly any reference cycles. So the garbage collector runs rarely, and never examines the objects from the
start of the server again. Each of its pauses is measured, because it stops every request.

The event loop computes, while the threads for the log and the state mostly wait for the disk and need the interpreter only
briefly. By default, a busy thread keeps the interpreter for a while before another one gets it, which delays writes to the
disk. So that time is reduced.
"""

import asyncio
import ctypes
import gc
import os
import sys
import threading
import time
from pathlib import Path
from typing import Final, Literal

from conclave.telemetry.metrics import Metrics

GC_THRESHOLDS: Final = (50_000, 20, 100)
"""For each generation: the first counts new objects minus deleted ones, the others collections of the previous generation."""
SWITCH_SECONDS: Final = 0.0005
"""The time after which a thread passes the interpreter to a waiting one: a tenth of Python's default, which makes a leader
with 64 writing clients a tenth faster."""
LARGE_BLOCK_BYTES: Final = 8 << 20
"""Free memory blocks from this size on are returned to the system at once."""
SPARE_BYTES: Final = 16 << 20
"""Free memory kept for the next requests: new memory costs ten times as much as copying into it."""
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
"""The options of mallopt(3) that take `SPARE_BYTES` and `LARGE_BLOCK_BYTES`."""
_MEMORY: Final = Path("/proc/self/statm")
_RESIDENT = 1
_DATA = 5
"""The columns of `_MEMORY`: resident memory, and memory for data and stacks."""


def settle_memory() -> None:
    """Collect once, exclude all existing objects from later collections, and collect rarely."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    return_large_blocks()


def return_large_blocks() -> None:
    """Make the C library return the memory of large requests to the system, and nothing else.

    glibc returns a freed block at once if its size is above a threshold. By default, it raises that threshold with each
    larger block that is freed. Then the memory of a 28 MB request stays with the process, once per thread. So the threshold
    is fixed. Smaller blocks are kept up to `SPARE_BYTES`, because glibc would otherwise return them only to request them
    again.
    """
    set_option = getattr(ctypes.CDLL(None), "mallopt", None)  # other C libraries lack it, and do not need it
    if set_option is not None:
        set_option(_M_MMAP_THRESHOLD, LARGE_BLOCK_BYTES)
        set_option(_M_TRIM_THRESHOLD, SPARE_BYTES)


def share_interpreter() -> None:
    """Let waiting threads get the interpreter sooner."""
    sys.setswitchinterval(SWITCH_SECONDS)


class CollectorWatch:
    """Measures the garbage collector's pauses until `stop`. It also supplies the metrics of memory, tasks and threads."""

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics
        self._began_ns = 0
        metrics.alloc_bytes.follow(_resident_bytes)
        metrics.sys_bytes.follow(lambda: max(_resident_bytes(), _memory_bytes(_DATA)))
        metrics.num_tasks.follow(lambda: len(asyncio.all_tasks()) + threading.active_count())
        gc.callbacks.append(self._collecting)

    def stop(self) -> None:
        gc.callbacks.remove(self._collecting)

    def _collecting(self, phase: Literal["start", "stop"], _info: dict[str, int]) -> None:
        if phase == "start":
            self._began_ns = time.perf_counter_ns()
        else:
            pause_ns = time.perf_counter_ns() - self._began_ns
            self._metrics.gc_pause_ns.observe(pause_ns)
            self._metrics.gc_total_pause_ns.add(pause_ns)
            self._metrics.gc_runs.add(1)


def _resident_bytes() -> float:
    return _memory_bytes(_RESIDENT)


def _memory_bytes(column: int) -> float:
    """Return one column of Linux's memory statistics for this process, in bytes; 0 on other operating systems."""
    try:
        return int(_MEMORY.read_text().split()[column]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        return 0.0
