"""The child process that searches the logs of a node's `file` audit devices: a `Task` on stdin, and a `Found` on stdout.

It is a process because a thread would compete with the event loop for the interpreter's lock. The messages in the result go
to the client, and name the device and the node, but never a file on the server. Each says why the result may be incomplete.
`Scanner.note` builds it from a subject, "The log of device … on node …", and the rest of the sentence.
"""

import os
import re
import sys
from pathlib import Path
from typing import Final

from msgspec import Struct, msgpack

from conclave.audit_logs.files import LogFile
from conclave.audit_logs.search.periods import COMPRESSION, ROTATION
from conclave.audit_logs.search.query import Found, Query, Rows
from conclave.audit_logs.search.scanner import Scanner
from conclave.formats.files import is_file

NICENESS: Final = 10
"""Leaves the search about a tenth of a busy core."""


class Task(Struct, frozen=True):
    """The search of one node."""

    query: Query
    node_id: str
    files: dict[str, str]  # the current log file of each device, by the device's path
    deadline: float  # of `time.monotonic`, which processes share


def search_devices(task: Task) -> Found:
    """Search every device, because a record may be in only one of them."""
    parts = []
    for device, file in task.files.items():
        scanner = Scanner(task.query, f"The log of device {device} on node {task.node_id}", task.deadline)
        try:
            _scan_files(scanner, Path(file), task.query.since_ns)
        except TimeoutError:
            scanner.note("was not searched to its end in time; choose a shorter period, or search its files")
        except OSError as error:
            scanner.note(f"cannot be read: {error.strerror}")
        parts.append(scanner.found())
    rows = Rows(task.query)
    for part in parts:
        for row in part.rows:
            row.node = task.node_id
            rows.add(row, is_copy=True)  # Several devices may have logged the same request, which must count once.
    return rows.found_in(parts)


def _scan_files(scanner: Scanner, current: Path, since_ns: int) -> None:
    """Scan a log file and its rotations, the newest first, as far back as `since_ns`."""
    files = _rotations(current)
    if current not in files:
        scanner.note("is not a regular file, or was moved")
    for file in sorted(files, key=lambda each: -each.stat().st_mtime_ns):
        try:
            with file.open("rb") as stream:
                status = os.fstat(stream.fileno())
                scanner.scan(LogFile(file.name, stream), label="one file")
        except (PermissionError, FileNotFoundError) as error:
            scanner.note(f"cannot be read in one file: {error.strerror}")
            continue
        # This file has only records from before the period. It was still scanned, because its records show the scanner
        # that the log covers the start of the period. An empty file cannot show that.
        if status.st_size and status.st_mtime_ns < since_ns:
            break
    if _rotations(current) != files:
        scanner.note("was rotated during the search; search again")


def _rotations(current: Path) -> dict[Path, int]:
    """Return the inodes of a file and of its rotations, such as audit.log.2.gz and audit-20270301.log."""
    name = re.compile(re.escape(current.stem) + ROTATION + re.escape(current.suffix) + ROTATION + COMPRESSION)
    files = (each for each in current.parent.iterdir() if name.fullmatch(each.name))
    return {each: each.stat().st_ino for each in files if is_file(each)}


if __name__ == "__main__":
    os.nice(NICENESS)
    received = msgpack.decode(sys.stdin.buffer.read(), type=Task)
    sys.stdout.buffer.write(msgpack.encode(search_devices(received)))
