"""The children of a process, and its CPU time, disk writes and memory, from /proc."""

import contextlib
import os
import signal
import time
from pathlib import Path
from typing import Final

from msgspec import Struct

from tests.support.harness import Node

SECTOR_BYTES: Final = 512
"""The kernel's unit for reads and writes of a disk, whatever the disk's own sectors are."""
_SECTORS_WRITTEN: Final = 6  # Documentation/block/stat.rst, counted from 0


class Usage(Struct, frozen=True):
    """The total resource usage of processes."""

    cpu_seconds: float
    written_bytes: int
    resident_bytes: int


def usage_of(pid: int) -> Usage:
    """Return the resource usage of a process."""
    proc = Path(f"/proc/{pid}")
    fields = proc.joinpath("stat").read_text().rpartition(")")[2].split()
    ticks = int(fields[11]) + int(fields[12])
    io = dict(line.split(": ") for line in proc.joinpath("io").read_text().splitlines())
    pages = int(proc.joinpath("statm").read_text().split()[1])
    return Usage(ticks / os.sysconf("SC_CLK_TCK"), int(io["write_bytes"]), pages * os.sysconf("SC_PAGE_SIZE"))


def usage_of_node(node: Node) -> Usage:
    """Return the resource usage of a node and its workers."""
    pid, *children = node.pids()
    main = usage_of(pid)
    return Usage(cpu_seconds_of(node), main.written_bytes, main.resident_bytes + sum(map(own_bytes, children)))


def cpu_seconds_of(node: Node) -> float:
    """Return the CPU time of a node and its workers, by their clocks; the ticks in /proc are too coarse."""
    return sum(map(cpu_seconds_of_process, node.pids()))


def cpu_seconds_of_process(pid: int) -> float:
    """Return the CPU time of all threads of a process."""
    return time.clock_gettime(~pid << 3 | 2)  # the id that clock_getcpuclockid(3) returns


def children_of(pid: int) -> list[int]:
    """Return the processes of a node's workers and their fork server."""
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def own_bytes(pid: int) -> int:
    """Return the memory that a process has written to, and shares with no other."""
    return _memory_bytes(pid, "Private_Dirty")


def proportional_bytes(node: Node) -> int:
    """Return the memory of a node and its workers, with shared pages divided among their processes (PSS)."""
    return sum(_memory_bytes(pid, "Pss") for pid in node.pids())


def anonymous_bytes(node: Node) -> int:
    """Like `proportional_bytes`, without mapped files such as the state, whose pages the kernel can drop."""
    return sum(_memory_bytes(pid, "Pss_Anon") for pid in node.pids())


def _memory_bytes(pid: int, field: str) -> int:
    return int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition(f"\n{field}:")[2].split()[0]) * 1024


def disk_bytes(node: Node) -> int:
    """Return the disk space of a node's data directory."""
    sectors = 0
    for file in node.data.rglob("*"):
        with contextlib.suppress(FileNotFoundError):  # The node has just deleted it.
            sectors += file.stat().st_blocks
    return sectors * SECTOR_BYTES


def written_to_disk(directory: Path) -> int | None:
    """Return the number of bytes written to the disk of a directory, by any process; None if the kernel does not report it.

    Pending writes are flushed first.
    """
    os.sync()
    device = directory.stat().st_dev
    try:
        fields = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
    except FileNotFoundError:
        return None
    return int(fields[_SECTORS_WRITTEN]) * SECTOR_BYTES


def end_children() -> None:
    """Stop every child of this process, even one whose start was interrupted by a signal."""
    found: list[str] = []
    for children in Path("/proc/self/task").glob("*/children"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # that thread has just exited
            found += children.read_text().split()
    for child in map(int, found):
        with contextlib.suppress(ProcessLookupError, ChildProcessError):
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
