"""A file with the cluster's time up to which this node may have served requests.

The cluster's time must not go back at a restart, or an expired credential would become valid again. The log has that time
only as of its last entry, while batch tokens and secret ids expire without an entry. Writing an entry each second would fill
the log, or the history of an external store. So `timekeeper.py` regularly stores the time here, and reads it at the start.
"""

import asyncio
import contextlib
import os
from pathlib import Path
from typing import Final

NAME: Final = "time"
_BYTES: Final = 8


class TimeFile:
    """The file in a data directory. It only refines the log's time, so its faults are ignored."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / NAME
        self._writing: asyncio.Future[None] | None = None

    def read_ns(self) -> int:
        """Return the stored time, or 0. A damaged file gives any number."""
        with contextlib.suppress(OSError), self._path.open("rb") as file:
            return int.from_bytes(file.read(_BYTES), "big")
        return 0

    def store(self, time_ns: int) -> None:
        """Start to replace the time, unless the last write is still running."""
        if self._writing is None or self._writing.done():
            self._writing = asyncio.get_running_loop().run_in_executor(None, self._write, time_ns)

    def _write(self, time_ns: int) -> None:
        # Without `O_TRUNC`, the old time is overwritten in place, so that a crash cannot empty the file.
        flags = os.O_WRONLY | os.O_CREAT | os.O_DSYNC
        with contextlib.suppress(OSError), os.fdopen(os.open(self._path, flags, 0o600), "wb") as file:
            file.write(time_ns.to_bytes(_BYTES, "big"))
