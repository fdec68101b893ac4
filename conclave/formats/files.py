"""Replaces files atomically: a reader sees the old or the new content, also after a crash.

It also syncs files, and has predicates like those of `Path` that do not take an error of the disk for a missing file.
"""

import errno
import os
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final
lazy import fcntl

_F_FULLFSYNC: Final = 51
READER_PAUSES_SECONDS: Final = (0.01, 0.05, 0.2, 0.5, 1.0) if sys.platform == "win32" else ()
"""The pauses between attempts to replace a file. Windows cannot do so while another command or a virus scanner reads it."""


def exists(path: Path) -> bool:
    """Tell whether a path exists. After an error of the disk, raise `OSError`, where `Path.exists` returns False."""
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def is_directory(path: Path) -> bool:
    """Tell whether a path is a directory; raises like `exists`."""
    return stat.S_ISDIR(_mode(path))


def is_file(path: Path) -> bool:
    """Tell whether a path is a regular file; raises like `exists`."""
    return stat.S_ISREG(_mode(path))


def _mode(path: Path) -> int:
    try:
        return path.stat().st_mode
    except FileNotFoundError, NotADirectoryError:
        return 0


@contextmanager
def replacing(path: Path, *, prefix: str = "") -> Iterator[IO[bytes]]:
    """Yield a new file with mode 0600. Unless the block fails, it then replaces `path`, even if that is a link or device.

    Until then, its name starts with `prefix`, or else with the final name. On Windows, it has the rights of its directory.
    """
    fresh = path.parent / f"{prefix or path.name + '.'}{os.urandom(4).hex()}.incomplete"
    with open(fresh, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        try:
            yield file
            file.flush()
            sync_file(file.fileno())
            file.close()  # an open file cannot be executed
            _replace(fresh, path)
        finally:
            with suppress(OSError):  # Closing flushes the buffer, which fails again on a full disk.
                file.close()  # Windows cannot remove an open file
            fresh.unlink(missing_ok=True)
    with suppress(OSError):  # not every directory can be opened or synced, and the file is replaced already
        sync_directory(path.parent)


def _replace(fresh: Path, path: Path) -> None:
    for seconds in READER_PAUSES_SECONDS:
        with suppress(PermissionError):
            fresh.replace(path)
            return
        time.sleep(seconds)  # Windows cannot replace a file while a reader has it open.
    fresh.replace(path)


def sync_file(descriptor: int) -> None:
    """Make a file durable. On macOS, `fsync` leaves the data in the drive's cache; source: its fsync(2)."""
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(descriptor, _F_FULLFSYNC)
        except OSError as error:
            if error.errno not in {errno.ENOTSUP, errno.ENOTTY, errno.EINVAL}:  # Some file systems have only fsync.
                raise
        else:
            return
    os.fsync(descriptor)


def sync_directory(directory: Path) -> None:
    """Make renames and new files in `directory` durable."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)
