"""The audit device `file`: each record, or batch of records, is a single `write` in append mode.

The permission to enable audit devices must not let a client change the server's files. So the device never writes into the
server's own data directory, and a client cannot create it for a file that is not an audit log (`check_content`). The content
is checked only at that creation. Other programs truncate and edit logs, and a node that refused to open such a log would have
to reject all requests.

Calls here may block, so the audit broker, which hands records to the devices, uses this one through `threaded_file.py`.

A write can fail halfway, as on a full disk. The device then truncates the partial bytes. If that is impossible, the last line
is *torn*, and the next write starts with a line break. A pipe or a standard stream is *shared* (`_is_shared`): other writers,
such as the server's own log, may use it too, so it is never truncated or rotated. Workers append only to files that are not
shared in this sense (`shareable_id`).
"""

import contextlib
import errno
import os
import resource
import select
import stat
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, override
lazy import tempfile

from conclave.core.audit.devices import Device, DeviceFailed, LineTorn
from conclave.core.audit.options import FILE_MODE
from conclave.core.audit.stream import poll
from conclave.formats.files import exists, is_file
from conclave.sdk.errors import InvalidRequest
from conclave.telemetry.logs import line_lock

RECORD_STARTS: Final = (b'{"time":', b'{"request":', b'{"auth":', b"<json:")
"""The first bytes of each line of an audit log."""
HEAD_BYTES: Final = 4096
"""How much of a file is searched for its first record."""
STANDARD_STREAMS: Final = {"stdout": 1, "/dev/stdout": 1, "/dev/stderr": 2}
DISCARD: Final = "discard"
RESUME_BYTES: Final = 1 << 20
"""Free space that a failed device needs to count as working, so that a nearly full disk does not fail again at once."""
RESUME_PARTS: Final = 16
"""On a small disk, its size divided by this is enough free space, even if that is less than `RESUME_BYTES`."""
PIECE_BYTES: Final = 1 << 16
"""A pipe gets a long record in pieces, so that a slow reader can be told from a paused one."""
LOCAL_FILE_SYSTEMS: Final = frozenset(
    {b"btrfs", b"ext2", b"ext3", b"ext4", b"f2fs", b"overlay", b"tmpfs", b"xfs", b"zfs"}
)
OPEN_FLAGS: Final = os.O_APPEND | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK


class FileDevice(Device):
    """Appends to a file.

    Args:
        path: of the file; or of a FIFO, one of `STANDARD_STREAMS`, or "discard".
        mode: permissions of a new file.
        prefix: the text before each record.
        forbidden: directories where audit logs are not allowed.
        rotate: called at each check; returns whether the file was moved.

    Raises:
        InvalidRequest: the file is forbidden or unusable.

    Attributes:
        is_pipe: whether it has a reader: a pipe, socket or terminal.
        is_local: whether it is on one of `LOCAL_FILE_SYSTEMS`.
        write_count: rises with each piece that is written.
        may_be_torn: a write here or in a worker has failed, so the next one must read the file's end.
    """

    def __init__(
        self,
        path: str,
        *,
        mode: int = FILE_MODE,
        prefix: bytes = b"",
        forbidden: Sequence[Path] = (),
        rotate: Callable[[], bool] | None = None,
    ) -> None:
        self._path = path
        self._mode = mode
        self._prefix = prefix
        self._forbidden = forbidden
        self._rotate = rotate
        self.write_count = 0
        self.may_be_torn = False
        self._descriptor = -1
        self._is_torn = False  # the last line is incomplete
        self.reopen()

    def reopen(self) -> None:
        """Open the file again, after it was moved."""
        before = self._descriptor
        self._descriptor, is_torn = self._open()
        self.is_pipe = not stat.S_ISREG(os.fstat(self._descriptor).st_mode)
        self.is_local = _file_system(self._descriptor) in LOCAL_FILE_SYSTEMS
        self._is_shared = self.is_pipe or self._path in STANDARD_STREAMS
        if not self._is_shared:  # The end of a shared stream is not read, so what is known about it stays.
            self._is_torn = is_torn
        self._lock = line_lock(self._descriptor) if self._is_shared else threading.Lock()
        self._is_terminal = os.isatty(self._descriptor)
        self._id = file_id_of(self._descriptor)
        if before >= 0:
            os.close(before)

    def shareable_id(self) -> tuple[int, int] | None:
        """Return the id of the file if another process can open it and append a line."""
        if self._is_shared or self._is_torn or self.may_be_torn:
            return None
        return self._id

    @override
    def write(self, line: bytes) -> None:
        if self._path == DISCARD:
            return
        written = 0
        try:
            if self.may_be_torn:
                self._is_torn = not self._is_shared and _lacks_line_break(self._descriptor)
                self.may_be_torn = False
            data = (b"\n" + self._prefix if self._is_torn else self._prefix) + line
            with self._lock:
                while written < len(data):
                    piece_end = written + PIECE_BYTES if self.is_pipe else None
                    written += self._write(data[written:piece_end])
                    self.write_count += 1
        except OSError as error:
            # `take_back` truncates the partial bytes. They stay in the log if that fails, or if the stream is shared.
            if written and (self._is_shared or not take_back(self._descriptor, written)):
                self._is_torn = True
                # A batch may have broken off exactly between two lines. So the next write looks at the end of the file.
                self.may_be_torn = not self._is_shared
            failure = LineTorn if written and self._is_torn else DeviceFailed
            raise failure(f"cannot write the audit log: {error.strerror}") from error
        self._is_torn = False

    def write_if_ready(self, line: bytes) -> bool:
        """Write a line to a pipe if that needs no waiting; return whether it did. Raises like `write`."""
        data = self._prefix + line
        # Only a write of at most `PIPE_BUF` bytes to a pipe is atomic: all of it is written, or nothing.
        if len(data) > select.PIPE_BUF or self._is_torn or self._is_terminal:
            return False
        if not self._lock.acquire(blocking=False):
            return False
        try:
            written = os.write(self._descriptor, data) if poll(self._descriptor, select.POLLOUT) else 0
        except OSError:
            return False
        finally:
            self._lock.release()
        if 0 < written < len(data):  # only on a socket
            self._is_torn = True
            raise LineTorn("the reader of the audit log has accepted a part of a record")
        return written > 0

    def _write(self, data: bytes) -> int:
        while True:
            try:
                return os.write(self._descriptor, data)
            except BlockingIOError:
                poll(self._descriptor, select.POLLOUT, timeout_seconds=60)

    @override
    def check(self, *, has_failed: bool) -> None:
        is_moved = self._rotate is not None and not self._is_shared and self._rotate()
        if has_failed or is_moved:
            with contextlib.suppress(InvalidRequest):
                self.reopen()  # A deleted file keeps its space while it is open.
        if self.is_pipe:
            events = poll(self._descriptor, select.POLLOUT)
            is_reader_gone = bool(events & ~select.POLLOUT)  # Any other event is an error or a hang-up.
            is_still_full = has_failed and not events
            if is_reader_gone or is_still_full:
                raise DeviceFailed("the reader of the audit log is gone, or accepts no data")
            return
        try:
            os.write(self._descriptor, b"")  # This fails or hangs with the file system.
            self._check_space(has_failed=has_failed)
        except OSError as error:
            raise DeviceFailed(f"cannot write the audit log: {error.strerror}") from error

    def _check_space(self, *, has_failed: bool) -> None:
        """Raise `OSError` unless the file can grow by one block, or after a failure by up to `RESUME_BYTES`."""
        disk = os.fstatvfs(self._descriptor)
        size_max, _hard_limit = resource.getrlimit(resource.RLIMIT_FSIZE)
        needed = min(RESUME_BYTES, disk.f_blocks * disk.f_frsize // RESUME_PARTS)  # 0 if the size is unknown
        needed = needed if has_failed else min(needed, disk.f_frsize)
        if size_max != resource.RLIM_INFINITY and os.fstat(self._descriptor).st_size + needed > size_max:
            raise OSError(errno.EFBIG, os.strerror(errno.EFBIG))
        #   free blocks                    the device has not failed   it has failed
        #   enough for any user            it has space                a test write decides
        #   enough only with the reserve   a test write decides        a test write decides
        #   too few                        no space                    no space
        #
        # If the stream is shared, or the test file cannot be created, only the first row counts as having space.
        has_space = disk.f_bavail * disk.f_frsize >= needed
        has_space_with_reserve = disk.f_bfree * disk.f_frsize >= needed  # with the blocks for privileged users
        is_in_doubt = has_failed or not has_space
        if is_in_doubt and has_space_with_reserve and not self._is_shared:
            # Only a write shows the effect of quotas and reserved blocks. The directory may forbid new files, though.
            with contextlib.suppress(OSError), tempfile.TemporaryFile(buffering=0, dir=Path(self._path).parent) as file:
                # The file could be created, so an error of the write, which is suppressed too, must count as no space.
                has_space = False
                has_space = file.write(bytes(needed)) == needed
        if not has_space:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    @override
    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _open(self) -> tuple[int, bool]:
        """Return a descriptor, and whether the last line is incomplete."""
        path = Path(self._path)
        try:
            if self._path == DISCARD:
                return os.open(os.devnull, os.O_WRONLY), False
            if self._path in STANDARD_STREAMS:
                return os.dup(STANDARD_STREAMS[self._path]), False
            _check_place(path, self._forbidden)
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            descriptor = _open_file(path, os.O_CREAT, self._mode)
        except OSError as error:
            raise InvalidRequest(
                f"sanity check failed; unable to open {self._path!r} for writing: {error.strerror}"
            ) from None
        try:
            return descriptor, _is_regular(descriptor, self._path) and _lacks_line_break(descriptor)
        except InvalidRequest, OSError:
            os.close(descriptor)
            raise


def file_id_of(descriptor: int) -> tuple[int, int]:
    """Return the device and the inode of a file."""
    status = os.fstat(descriptor)
    return status.st_dev, status.st_ino


def take_back(descriptor: int, written: int) -> bool:
    """Remove the bytes of a partial write, as on a full disk; return whether that was possible."""
    try:
        os.ftruncate(descriptor, os.fstat(descriptor).st_size - written)
    except OSError:
        return False
    return True


def check_file(name: str, forbidden: Sequence[Path]) -> None:
    """Check that a device could open a file, without creating or changing anything.

    Raises:
        InvalidRequest: it could not.
    """
    if name in (DISCARD, *STANDARD_STREAMS):
        return
    path = Path(name)
    _check_place(path, forbidden)
    try:
        descriptor = _open_file(path)
    except FileNotFoundError:
        existing = next(each for each in path.absolute().parents if exists(each))
        if not os.access(existing, os.W_OK | os.X_OK):
            raise InvalidRequest(f"{name!r} cannot be created in {str(existing)!r}") from None
        return
    except OSError as error:
        raise InvalidRequest(f"unable to open {name!r} for writing: {error.strerror}") from None
    try:
        _is_regular(descriptor, name)  # This raises unless it is a regular file or a FIFO.
    finally:
        os.close(descriptor)


def check_content(name: str, prefix: bytes) -> None:
    """Check the file of a device that a client creates; it may be missing or blank.

    Raises:
        InvalidRequest: it is not an audit log, or cannot be read.
    """
    path = Path(name)
    try:
        if name in (DISCARD, *STANDARD_STREAMS) or not is_file(path):
            return
        size = path.stat().st_size
        if size == 0:
            return
        with path.open("rb") as file:
            found = file.read(HEAD_BYTES + len(prefix)).lstrip()
    except OSError as error:
        raise InvalidRequest(f"sanity check failed; unable to open {name!r} for reading: {error.strerror}") from None
    starts = [*RECORD_STARTS, *((prefix + start).lstrip() for start in RECORD_STARTS)]
    starts_with_record = any(found.startswith(start) for start in starts)
    # The whole file may be white space, or only the first few bytes of a record, such as `{"ti`.
    is_blank_or_torn = size < HEAD_BYTES and any(start.startswith(found) for start in starts)
    if not (starts_with_record or is_blank_or_torn):
        raise InvalidRequest(f"{name!r} exists and is not an audit log; choose another file")


def _file_system(descriptor: int) -> bytes:
    """Return the type of a file's file system; empty if it is unknown. Source: proc(5)."""
    # fdinfo has a line "mnt_id: 36". In mountinfo, that mount's line is like "36 35 98:0 / / rw - ext4 /dev/sda1 rw".
    with contextlib.suppress(OSError, IndexError):
        mount_id = Path(f"/proc/self/fdinfo/{descriptor}").read_bytes().partition(b"mnt_id:")[2].split()[0]
        for line in Path("/proc/self/mountinfo").read_bytes().splitlines():
            if line.startswith(mount_id + b" "):
                return line.partition(b" - ")[2].split()[0]
    return b""


def _open_file(path: Path, flags: int = 0, mode: int = FILE_MODE) -> int:
    """Open a file for appending, and if possible also for reading, which `_lacks_line_break` needs.

    A FIFO is opened only for writing. Otherwise this process would count as its reader, and never notice that it has none.
    """
    if not path.is_fifo():
        with contextlib.suppress(PermissionError):
            return os.open(path, OPEN_FLAGS | flags | os.O_RDWR, mode)
    return os.open(path, OPEN_FLAGS | flags | os.O_WRONLY, mode)


def _check_place(path: Path, forbidden: Sequence[Path]) -> None:
    resolved = path.resolve()
    for directory in forbidden:
        if resolved.is_relative_to(directory.resolve()):
            raise InvalidRequest("an audit log must not be in the server's data directory")


def _is_regular(descriptor: int, name: str) -> bool:
    """Tell a regular file from a FIFO.

    Raises:
        InvalidRequest: it is neither.
    """
    mode = os.fstat(descriptor).st_mode
    if not (stat.S_ISREG(mode) or stat.S_ISFIFO(mode)):
        raise InvalidRequest(f"{name!r} is not a regular file")
    return stat.S_ISREG(mode)


def _lacks_line_break(descriptor: int) -> bool:
    """Tell whether the last line may be incomplete, as after a power loss or on a full disk."""
    size = os.fstat(descriptor).st_size
    try:
        return size > 0 and os.pread(descriptor, 1, size - 1) != b"\n"
    except OSError:  # The file is only writable. An empty line does less harm than a joined record.
        return True
