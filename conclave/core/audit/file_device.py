"""The audit device `file`: each record is a single `write` in append mode.

It never writes into the server's own data directory, nor to a file that is not an audit log. So the permission to enable
audit devices does not include overwriting the server's files.
"""

import os
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from typing_extensions import override

from conclave.core.audit.devices import Device, DeviceFailed, LineTorn
from conclave.core.audit.options import FILE_MODE
from conclave.sdk.errors import InvalidRequest

RECORD_STARTS: Final = (b'{"time":', b'{"request":', b'{"auth":', b"<json:")
"""The first bytes of each line of an audit log."""
STANDARD_OUTPUT: Final = "stdout"
DISCARD: Final = "discard"
_OPEN_FLAGS: Final = os.O_RDWR | os.O_APPEND | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK


class FileDevice(Device):
    """Appends to a file.

    Args:
        path: of the file; "stdout" and "discard" are special, as in Vault.
        mode: permissions of a new file.
        prefix: the text before each record.
        forbidden: directories where audit logs are not allowed.

    Raises:
        InvalidRequest: the file is forbidden or unusable.
    """

    def __init__(
        self, path: str, *, mode: int = FILE_MODE, prefix: bytes = b"", forbidden: Sequence[Path] = ()
    ) -> None:
        self._path = path
        self._mode = mode
        self._prefix = prefix
        self._forbidden = forbidden
        self._descriptor = -1
        self._is_torn = False  # the last line is incomplete
        self.reopen()

    def reopen(self) -> None:
        """Open the file again, after it was moved."""
        before = self._descriptor
        self._descriptor, self._is_torn = self._open()
        if before >= 0:
            os.close(before)

    @override
    def write(self, line: bytes) -> None:
        if self._path == DISCARD:
            return
        data = self._prefix + line
        if self._is_torn:
            data = b"\n" + data
        written = 0
        try:
            while written < len(data):
                written += os.write(self._descriptor, data[written:])
        except OSError as error:
            if written:
                self._take_back(written)
            failure = LineTorn if written and self._is_torn else DeviceFailed
            raise failure(f"cannot write the audit log: {error.strerror}") from error
        self._is_torn = False

    def _take_back(self, written: int) -> None:
        """Remove the partial line after a full disk; if that fails, start the next record on a new line."""
        try:
            status = os.fstat(self._descriptor)
            os.ftruncate(self._descriptor, status.st_size - written)
        except OSError:
            self._is_torn = True

    @override
    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _open(self) -> tuple[int, bool]:
        """Return a descriptor, and whether the last line is incomplete."""
        if self._path == DISCARD:
            return os.open(os.devnull, os.O_WRONLY), False
        if self._path == STANDARD_OUTPUT:
            return os.dup(1), False
        path = Path(self._path)
        _check_place(path, self._forbidden)
        try:
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            descriptor = os.open(path, _OPEN_FLAGS | os.O_CREAT, self._mode)
        except OSError as error:
            raise InvalidRequest(
                f"sanity check failed; unable to open {self._path!r} for writing: {error.strerror}"
            ) from None
        try:
            return descriptor, _is_torn_log(descriptor, self._path, self._prefix)
        except InvalidRequest:
            os.close(descriptor)
            raise


def check_file(name: str, prefix: bytes, forbidden: Sequence[Path]) -> None:
    """Check that a device could open a file, without creating or changing anything.

    Raises:
        InvalidRequest: it could not.
    """
    if name in (DISCARD, STANDARD_OUTPUT):
        return
    path = Path(name)
    _check_place(path, forbidden)
    try:
        descriptor = os.open(path, _OPEN_FLAGS)
    except FileNotFoundError:
        existing = next(each for each in path.absolute().parents if each.exists())
        if not os.access(existing, os.W_OK | os.X_OK):
            raise InvalidRequest(f"{name!r} cannot be created in {str(existing)!r}") from None
        return
    except OSError as error:
        raise InvalidRequest(f"unable to open {name!r} for writing: {error.strerror}") from None
    try:
        _is_torn_log(descriptor, name, prefix)
    finally:
        os.close(descriptor)


def _check_place(path: Path, forbidden: Sequence[Path]) -> None:
    resolved = path.resolve()
    for directory in forbidden:
        if resolved.is_relative_to(directory.resolve()):
            raise InvalidRequest("an audit log must not be in the server's data directory")


def _is_torn_log(descriptor: int, name: str, prefix: bytes) -> bool:
    """Tell whether the last line of an audit log is incomplete, as after a power loss or on a full disk.

    Raises:
        InvalidRequest: the file is not an audit log.
    """
    status = os.fstat(descriptor)
    if not stat.S_ISREG(status.st_mode):
        raise InvalidRequest(f"{name!r} is not a regular file")
    if status.st_size == 0:
        return False
    starts = [*RECORD_STARTS, *(prefix + start for start in RECORD_STARTS)]
    found = os.pread(descriptor, max(map(len, starts)), 0)
    if not any(found.startswith(start) or start.startswith(found) for start in starts):
        raise InvalidRequest(f"{name!r} exists and is not an audit log; choose another file")
    return os.pread(descriptor, 1, status.st_size - 1) != b"\n"
