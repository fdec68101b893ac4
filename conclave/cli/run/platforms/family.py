"""Finds the descendants of processes: in /proc, or else with `ps`, as on macOS."""

import os
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

PS_SECONDS_MAX: Final = 5.0
_PROC: Final = Path("/proc")


def with_descendants(pids: Iterable[int]) -> list[int]:
    """Return the living ones of these processes, and then their descendants."""
    parent_of = parents()
    family = [pid for pid in pids if pid in parent_of]
    while True:
        next_generation = [pid for pid, parent in parent_of.items() if parent in family and pid not in family]
        if not next_generation:
            return family
        family += next_generation


def parents() -> dict[int, int]:
    """Return the parent's pid by the pid of each living process; nothing if the system does not tell."""
    try:
        pid_in_proc = int((_PROC / "self/stat").read_bytes().split()[0])
        if pid_in_proc != os.getpid():  # This /proc belongs to another PID namespace.
            return {}
        entries = list(_PROC.iterdir())
    except OSError:
        return _parents_by_ps()
    found = {}
    for entry in entries:
        with suppress(OSError, ValueError):  # The process has just ended, or the entry is no process.
            pid = int(entry.name)
            # The file reads "PID (NAME) STATE PARENT ...", and the name may contain spaces and parentheses.
            _, _, after_name = (entry / "stat").read_bytes().rpartition(b")")
            state, parent, *_ = after_name.split()
            if state != b"Z":  # A zombie has exited already.
                found[pid] = int(parent)
    return found


def _parents_by_ps() -> dict[int, int]:
    try:
        table = subprocess.check_output(
            ("/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "stat="),
            stderr=subprocess.DEVNULL,
            timeout=PS_SECONDS_MAX,
        )
        rows = map(bytes.split, table.splitlines())
        return {int(pid): int(parent) for pid, parent, state in rows if not state.startswith(b"Z")}
    except OSError, ValueError, subprocess.SubprocessError:
        return {}
