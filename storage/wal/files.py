"""The file operations of the log, as an interface that tests implement with a disk that loses, tears and rejects writes.

`SystemFiles` passes each call to the operating system. All methods raise `OSError` as `os` does. A reader sees the latest
write, durable or not; `sync`, `sync_data` and `sync_directory` make writes durable.
"""

import os
from pathlib import Path
from typing import Final, Protocol, override

from conclave.formats.files import sync_file
from conclave.storage.environment import lock_directory, make_private_directory, restrict

_CREATE: Final = os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC


class Files(Protocol):
    """Files in one directory."""

    def own(self, directory: Path) -> int:
        """Create a private directory if it is missing; return a descriptor that owns it until it is closed.

        Raises:
            InUse: the directory already has an owner.
        """

    def names(self, directory: Path) -> list[str]:
        """Return the names of all files in a directory, ascending."""

    def read(self, path: Path) -> bytes:
        """Return the whole content of a file."""

    def create(self, path: Path) -> int:
        """Create or truncate a private file; return its descriptor."""

    def open(self, path: Path, *, writable: bool = False) -> int:
        """Open an existing file; return its descriptor."""

    def pread(self, file: int, length: int, offset: int) -> bytes:
        """Return up to `length` bytes from `offset`; fewer at the end of the file."""

    def pwrite(self, file: int, content: bytes, offset: int) -> int:
        """Write at `offset`; return the number of bytes written, at least one."""

    def sync(self, file: int) -> None:
        """Make a file's content and metadata durable."""

    def sync_data(self, file: int) -> None:
        """Make a file's content durable."""

    def rename(self, path: Path, target: Path) -> None:
        """Give a file another name in its directory."""

    def unlink(self, path: Path) -> None:
        """Remove a file if it exists."""

    def sync_directory(self, directory: int) -> None:
        """Make the names in a directory durable, by the descriptor from `own`."""

    def close(self, file: int) -> None:
        """Close a descriptor."""


class SystemFiles(Files):
    """`Files` of the operating system."""

    @override
    def own(self, directory: Path) -> int:
        make_private_directory(directory)
        return lock_directory(directory)

    @override
    def names(self, directory: Path) -> list[str]:
        return sorted(path.name for path in directory.iterdir())

    @override
    def read(self, path: Path) -> bytes:
        return path.read_bytes()

    @override
    def create(self, path: Path) -> int:
        file = os.open(path, _CREATE, 0o600)
        try:
            restrict(file, 0o600)
        except OSError:
            os.close(file)
            raise
        return file

    @override
    def open(self, path: Path, *, writable: bool = False) -> int:
        return os.open(path, (os.O_RDWR if writable else os.O_RDONLY) | os.O_CLOEXEC)

    @override
    def pread(self, file: int, length: int, offset: int) -> bytes:
        return os.pread(file, length, offset)

    @override
    def pwrite(self, file: int, content: bytes, offset: int) -> int:
        return os.pwrite(file, content, offset)

    @override
    def sync(self, file: int) -> None:
        sync_file(file)

    @override
    def sync_data(self, file: int) -> None:
        getattr(os, "fdatasync", sync_file)(file)  # macOS lacks it

    @override
    def rename(self, path: Path, target: Path) -> None:
        path.rename(target)

    @override
    def unlink(self, path: Path) -> None:
        path.unlink(missing_ok=True)

    @override
    def sync_directory(self, directory: int) -> None:
        sync_file(directory)

    @override
    def close(self, file: int) -> None:
        os.close(file)
