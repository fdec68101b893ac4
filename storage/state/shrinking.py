"""Shrinks a state's file at the start of a node. LMDB reuses free pages, but never returns them to the file system.

The records are copied into an *installation*: a new state that is built in another directory, and then replaces the old
one, as a snapshot from another member does (`store.py`). So a crash leaves either the old state or the complete copy.
"""

import contextlib
import logging
from typing import Final
lazy import shutil

from conclave.storage.environment import LMDB_FILE
from conclave.storage.errors import StorageError
from conclave.storage.state.store import LmdbState, StateInstaller, StateReader

log = logging.getLogger(__name__)

FREE_BYTES_MIN: Final = 8 << 20
FREE_SHARE_MIN: Final = 0.5
"""Unless the file's free space reaches both limits, a copy is not worth a slower start."""
RESERVE_BYTES: Final = 1 << 20
"""Disk space that a copy needs beyond its records."""
BATCH_BYTES: Final = 4 << 20
"""The size of the records that are written in one transaction."""


def shrink(state: LmdbState) -> None:
    """Rewrite an intact state that nobody uses yet, if its file is mostly free. The disk must have space for a copy.

    Raises:
        OSError, StorageError: the finished copy could not replace it.
    """
    file = state.directory / LMDB_FILE
    size_bytes = file.stat().st_size
    used_bytes = state.used_bytes
    free_bytes = size_bytes - used_bytes
    if free_bytes < max(FREE_BYTES_MIN, FREE_SHARE_MIN * size_bytes):
        return
    # A restore is under way, and has staged records in a second table. The copy would have only the live table.
    if state.applied_record.staging_since:
        return
    state.discard_installation()  # An earlier run of the node may have left an unfinished one.
    if problem := _write_copy(state, used_bytes + RESERVE_BYTES):
        state.discard_installation()
        log.warning("cannot shrink the state file", extra={"reason": problem})
        return
    # `is_copy` marks a state that came from another member, and has not yet matched those of all members. The mark must stay.
    state.install(is_copy=state.is_copy)
    log.info("shrank the state file", extra={"before_bytes": size_bytes, "after_bytes": file.stat().st_size})


def _write_copy(state: LmdbState, needed_bytes: int) -> str:
    """Return why the copy is not complete; empty if it is."""
    if shutil.disk_usage(state.directory).free < needed_bytes:
        return f"a copy needs {needed_bytes} bytes of free disk space"
    try:
        with contextlib.closing(state.open_reader()) as reader, contextlib.closing(state.open_installer()) as installer:
            _copy(reader, installer)
    except (OSError, StorageError) as error:
        return str(error)
    return ""


def _copy(reader: StateReader, installer: StateInstaller) -> None:
    # An installer stores a `progress`, from which an interrupted transfer continues. This copy starts anew, and needs none.
    batch = []
    size_bytes = 0
    for key, value in reader.pairs():
        batch.append((key, value))
        size_bytes += len(key) + len(value)
        if size_bytes >= BATCH_BYTES:
            installer.put(batch, progress=b"")
            batch = []
            size_bytes = 0
    installer.put(batch, progress=b"")
    installer.complete(reader.applied, progress=b"")
