"""The option `max_bytes` of a file device: the log is rotated by size, and its oldest files are deleted.

To rotate is to rename the current file, so that the device starts a new one. The renamed files are the *rotations*.

* They are numbered as by logrotate: `audit.log.1` is the newest. The newest rotation is never deleted.
* Conclave's rule for logrotate puts a date into the names instead. Those files also count towards the limit, so the device
  and logrotate can work on one log.
* The device checks the size about once a second, so a busy log exceeds its limit by the records of that time.
* Only a device that is declared in the server's configuration rotates. A client could otherwise delete any log by naming
  its file.
* A numbered file that is not an audit log is neither moved nor deleted.
* A failed rotation does not fail the device, which can still write.
"""

import heapq
import logging
import os
import re
import threading
from pathlib import Path
from typing import Final

from conclave.core.audit.file_device import HEAD_BYTES, RECORD_STARTS

log = logging.getLogger(__name__)

PARTS: Final = 8
"""The current file is rotated when it reaches `max_bytes / PARTS`. So deleting a file loses only a small part of the log."""


class Rotation:
    """Keeps a log and its rotations within `bytes_max`."""

    def __init__(self, path: Path, bytes_max: int) -> None:
        self._path = path
        self._bytes_max = bytes_max
        self._is_failing = False
        self._pruned_inode: int | None = None  # of the current file, when the rotations were last measured

    def rotate_if_due(self) -> bool:
        """Rotate a file that is large enough; return whether the device must create a new one."""
        try:
            is_moved = self._move_if_due()
        except OSError as error:
            if not self._is_failing:
                # The reason tells the operator what to mend; a traceback would add nothing.
                log.error("cannot rotate an audit log", extra={"reason": str(error)})  # noqa: TRY400
            self._is_failing = True
            return False
        self._is_failing = False
        return is_moved

    def _move_if_due(self) -> bool:
        """Return whether the path is free: because the file was rotated just now, or because it is missing."""
        try:
            status = self._path.stat()
        except FileNotFoundError:  # After the last rotation, the device could not create it.
            return True
        is_due = status.st_size >= self._bytes_max // PARTS
        if is_due:
            self._rotate()
        # Measuring the rotations is costly, so it happens once for each new file. logrotate may have moved the previous one.
        is_new_file = status.st_ino != self._pruned_inode
        if is_due or is_new_file:
            self._prune()
            self._pruned_inode = status.st_ino
        return is_due

    def _rotate(self) -> None:
        _require_records(self._path)
        # The current file counts as number 0. The highest number moves first, so that no file is overwritten.
        files = {0: self._path} | self._numbered_files()
        for number, file in reversed(files.items()):
            file.rename(f"{self._path}.{number + 1}")

    def _prune(self) -> None:
        """Delete the oldest rotations, so that the current file has room to grow."""
        newest_first = heapq.merge(
            self._numbered_files().values(), self._dated_files(), key=lambda file: -file.stat().st_mtime_ns
        )
        room_bytes = self._bytes_max - self._bytes_max // PARTS
        for position, file in enumerate(newest_first):
            room_bytes -= file.stat().st_size
            if position > 0 and room_bytes < 0:
                _delete(file)

    def _numbered_files(self) -> dict[int, Path]:
        """Return this device's rotations by their numbers, newest first. Raises like `_require_records`."""
        name = re.compile(re.escape(self._path.name) + r"\.([1-9][0-9]{0,3})")
        files = {}
        for file in self._path.parent.iterdir():
            if found := name.fullmatch(file.name):
                _require_records(file)
                files[int(found[1])] = file
        return dict(sorted(files.items()))

    def _dated_files(self) -> list[Path]:
        """Return the rotations of the rule in `deploy/debian/logrotate`, newest first."""
        name = re.compile(re.escape(self._path.name) + r"-[0-9]{8}-[0-9]{10}(\.gz)?")
        return sorted((file for file in self._path.parent.iterdir() if name.fullmatch(file.name)), reverse=True)


def _require_records(file: Path) -> None:
    """Raise `OSError` for another program's file. The records may have any prefix, because that option can change."""
    with os.fdopen(os.open(file, os.O_RDONLY | os.O_NONBLOCK), "rb") as opened:
        head = opened.read(HEAD_BYTES)
    if head and not any(start in head for start in RECORD_STARTS):
        raise OSError(f"{file} is not an audit log; move it away")


def _delete(file: Path) -> None:
    """Delete a file without making requests wait.

    Freeing the space of a large file can take seconds. The system does that at the last `close` of an unlinked file. So the
    file is opened before it is unlinked, and another thread closes it.
    """
    descriptor = os.open(file, os.O_RDONLY | os.O_NONBLOCK)
    try:
        file.unlink()
    finally:
        threading.Thread(target=os.close, args=(descriptor,), name="audit rotation", daemon=True).start()
