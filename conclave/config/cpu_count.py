"""The number of workers of a configuration.

"auto" counts the cores that this process may use, within the CPU limit of its container or service. Source: the kernel's
documentation of control groups, versions 1 and 2.
"""

import contextlib
import math
import os
from collections.abc import Iterator
from pathlib import Path

from conclave.config.schema import WORKERS_MAX, ServerConfig


def worker_count(config: ServerConfig) -> int:
    """Return the number of processes that serve clients. Storage in memory cannot be shared, so it has one."""
    if not config.storage.is_durable:
        return 1
    if config.workers == "auto":
        return min(WORKERS_MAX, len(os.sched_getaffinity(0)), *cpu_limits(Path("/")))
    return int(config.workers)


def cpu_limits(root: Path) -> Iterator[int]:
    """Yield the limits of this process's control groups and their ancestors, in cores, rounded up."""
    try:
        lines = (root / "proc/self/cgroup").read_text().splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, name = line.split(":", 2)
        group = Path(name.lstrip("/"))
        files = ("cpu.cfs_quota_us", "cpu.cfs_period_us") if controllers else ("cpu.max",)
        for each in (group, *group.parents):
            directory = root / "sys/fs/cgroup" / controllers / each
            with contextlib.suppress(OSError, ValueError):  # no such controller, or "max"
                quota, period = (int(word) for file in files for word in (directory / file).read_text().split())
                if quota > 0:
                    yield math.ceil(quota / period)
