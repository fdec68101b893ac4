"""The number of workers of a configuration, and the memory of their caches.

The key `workers` is a number, "auto", or not set, which is the default. The default and "auto" count the cores that this
process may use, within the CPU limit of its container or service. The default also respects the limit of memory.

Linux sets these limits on *control groups* (cgroups), which form a tree of directories. The limits of a group's ancestors
apply, too. Source: the kernel's documentation of control groups, versions 1 and 2.
"""

import contextlib
import math
import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from conclave.config.schema import WORKERS_MAX, ServerConfig

PROCESS_BYTES: Final = 512 << 20
"""The default has one process for this much memory. A worker takes about 30 MB, but a limit that was chosen for
one process may have little room left."""
UNLIMITED_WORKERS_MAX: Final = 8
"""The default without a CPU limit. Such a node often shares a large machine, and each idle worker takes memory."""
PREPARING_CORES_MIN: Final = 3
"""With fewer cores, workers relay writes instead of preparing them, unless `workers` is a number. A prepared write relieves
the main process, but takes about a third more processor time in all."""
CACHE_SHARE: Final = 8
"""By default, the caches of a node get its memory divided by this number. The state needs room in the page cache."""
DEFAULT_CACHE_BYTES_MIN: Final = 16 << 20
DEFAULT_CACHE_BYTES_MAX: Final = 128 << 20
"""The largest default budget of one process. Pauses for resizing a cache or collecting garbage grow with the budget."""


def worker_count(config: ServerConfig) -> int:
    """Return the number of processes that serve clients. Storage in memory cannot be shared, so it has one."""
    if not config.storage.is_durable:
        return 1
    if config.workers.isdigit():
        return int(config.workers)
    if sys.platform != "linux":
        return 1
    if config.workers == "auto":
        return min(WORKERS_MAX, usable_cores())
    has_cpu_limit = any(cpu_limits(Path("/")))
    count_max = WORKERS_MAX if has_cpu_limit else UNLIMITED_WORKERS_MAX
    # Two processes need more processor time than one, so a fraction of a core is no reason for another.
    return max(1, min(count_max, usable_cores(math.floor), _memory_bytes() // PROCESS_BYTES))


def workers_prepare_writes(config: ServerConfig) -> bool:
    """Tell whether workers execute writes, instead of relaying them. A number in `workers` implies enough cores."""
    return config.workers.isdigit() or usable_cores(math.floor) >= PREPARING_CORES_MIN


def process_cache_bytes(config: ServerConfig, processes: int) -> int:
    """Return the cache budget of each of a node's processes."""
    if config.cache_bytes:
        return config.cache_bytes // processes
    return min(max(_memory_bytes() // CACHE_SHARE // processes, DEFAULT_CACHE_BYTES_MIN), DEFAULT_CACHE_BYTES_MAX)


def usable_cores(rounded: Callable[[float], int] = math.ceil) -> int:
    """Return the number of cores that this process may use. `rounded` makes a whole number of a limit such as 1.5."""
    if sys.platform != "linux":
        return os.cpu_count() or 1
    return min([len(os.sched_getaffinity(0)), *cpu_limits(Path("/"), rounded)])


def _memory_bytes() -> int:
    return min([os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *memory_limits(Path("/"))])


def cpu_limits(root: Path, rounded: Callable[[float], int] = math.ceil) -> Iterator[int]:
    """Yield the limits of this process's control groups and their ancestors, in cores."""
    for directory in _groups(root):
        # A group may run for `quota` microseconds in each `period`. Version 2 has both numbers in one file, as
        # "150000 100000" for 1.5 cores. Version 1 has a file for each, and a quota of -1 if there is no limit.
        for files in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):
            with contextlib.suppress(OSError, ValueError):  # no such controller, or "max"
                quota, period = (int(word) for file in files for word in (directory / file).read_text().split())
                if quota > 0:
                    yield rounded(quota / period)


def memory_limits(root: Path) -> Iterator[int]:
    """Yield the limits of this process's control groups and their ancestors, in bytes."""
    for directory in _groups(root):
        for file in ("memory.max", "memory.high", "memory.limit_in_bytes"):
            with contextlib.suppress(OSError, ValueError):  # no such controller, or "max"
                yield int((directory / file).read_text())


def _groups(root: Path) -> Iterator[Path]:
    """Yield the directories of this process's control groups and their ancestors."""
    try:
        lines = (root / "proc/self/cgroup").read_text().splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, name = line.split(":", 2)  # "4:memory:/docker/abc" in version 1, "0::/docker/abc" in version 2
        group = Path(name.lstrip("/"))
        for each in (group, *group.parents):
            yield root / "sys/fs/cgroup" / controllers / each
