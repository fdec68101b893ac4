"""Checks of the machine: the limit of open files, disk space, and the files that the server writes.

`checks.py` runs them for `operator diagnose`. Each gets the configuration, and the name under which it reports its results.
"""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from conclave.api.load.capacity import CONNECTIONS_MAX, SURPLUS_MAX
from conclave.api.load.descriptors import connections_within
from conclave.config.schema import ExternalStorage, ServerConfig
from conclave.core.audit.file_device import DISCARD, STANDARD_STREAMS
from conclave.formats.files import is_directory
from conclave.server.diagnose.results import Result, Status
from conclave.server.directories import cache_parent
from conclave.server.early_warnings import low_bytes, nearest_existing, written_paths
from conclave.server.process import open_files_limit
from conclave.server.settings import declared_devices
from conclave.system.lifecycle.declared_audit import check

FREE_BYTES_MIN: Final = 1 << 30
FREE_PERCENT_MIN: Final = 5
FULL_BYTES: Final = 16 << 20
"""With less free space, the log cannot grow."""
_STREAMS: Final = (*STANDARD_STREAMS, DISCARD)
"""The values of an audit device's `file_path` that name no file."""


class _Output(NamedTuple):
    """A file or directory that the server writes."""

    key: str  # in the configuration
    path: str  # empty if it is not configured
    creates_directories: bool  # whether the server creates the missing directories above it


def open_files(_config: ServerConfig, name: str) -> Iterator[Result]:
    """Check the limit that a server would have, if it were started in the same way."""
    limit = open_files_limit()  # negative if there is none
    if limit >= 0 and connections_within(limit) < CONNECTIONS_MAX + SURPLUS_MAX:
        advice = "Raise it: LimitNOFILE=65536 for systemd, or ulimit -n 65536."
        message = f"only {limit} files and connections can be open, {connections_within(limit)} of them for clients"
        yield Result(name, Status.WARN, message, advice)
    else:
        yield Result(name, Status.OK, f"the limit is {limit}" if limit > 0 else "there is no limit")


def disk_usage(config: ServerConfig, name: str) -> Iterator[Result]:
    """Check the free space for the data, the audit logs and the snapshots."""
    storage = config.storage
    data = cache_parent(storage.cache_path) if isinstance(storage, ExternalStorage) else storage.data_directory
    for directory in written_paths(config, data):
        total, _, free = shutil.disk_usage(nearest_existing(Path(directory)))
        message = f"{directory} has {free >> 20:,} MiB free, of {total >> 20:,} MiB"
        wanted_bytes = max(low_bytes(total), FREE_BYTES_MIN, total * FREE_PERCENT_MIN / 100)
        if not total or free >= wanted_bytes:
            yield Result(name, Status.OK, message)
        else:
            status = Status.FAIL if free < FULL_BYTES else Status.WARN
            yield Result(name, status, message, "A node with a full disk cannot write.")


def output_files(config: ServerConfig, name: str) -> Iterator[Result]:
    """Check the audit blocks, and that the server can write the files that its configuration names."""
    check(declared_devices(config))  # It raises `ValueError` for an invalid block.
    data = config.storage.data_directory
    files = [
        _Output("log_file", config.log_file, creates_directories=False),
        _Output("pid_file", config.pid_file, creates_directories=False),
        _Output("snapshots", config.snapshots.path, creates_directories=True),
    ]
    for device in config.audit:
        path = device.options.get("file_path") or device.options.get("path", "")
        if device.type == "file" and not path:
            yield Result(name, Status.FAIL, f'audit "{device.path}": file_path is required')
        elif device.type != "file" or path in _STREAMS:
            continue
        elif data is not None and Path(path).resolve().is_relative_to(data.resolve()):
            yield Result(name, Status.FAIL, f'audit "{device.path}": {path} must not lie in the data directory')
        else:
            files.append(_Output(f'audit "{device.path}"', path, creates_directories=True))
    for key, path, creates_directories in files:
        if path:
            problem = write_problem(Path(path), creates_directories=creates_directories)
            yield Result(name, Status.FAIL if problem else Status.OK, f"{key}: {problem or f'{path} is writable'}")


def write_problem(path: Path, *, creates_directories: bool) -> str:
    """Return why this user cannot write or create a file or directory; "" if nothing prevents it."""
    existing = nearest_existing(path)
    if existing != path.absolute():  # The path does not exist yet, and `existing` is one of its ancestors.
        if not is_directory(existing):
            return f"{existing} is not a directory"
        if not creates_directories and existing != path.absolute().parent:
            return f"the directory {path.parent} does not exist"
    needed_rights = (os.W_OK | os.X_OK) if is_directory(existing) else os.W_OK
    return "" if os.access(existing, needed_rights) else f"this user cannot write to {existing}"
