"""Audit devices that write to a file or socket. This module does not interpret the records.

A record is written before the corresponding answer is sent. A file gets it with a single `write` in append mode; a socket
takes it into a buffer (`stream.py`), or the device has failed. This never blocks on a reader, and on connecting for 40
ms at most.

A file device never writes into the server's own data directory, nor to a file that is not an audit log. So the permission to
enable audit devices does not include overwriting the server's files.
"""

import contextlib
import os
import socket
import stat
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, wait
from pathlib import Path
from typing import Any, Final, Protocol

from conclave.core.audit.options import FILE_MODE, WRITE_SECONDS_MAX, file_mode, write_seconds_max
from conclave.core.audit.stream import LineStream
from conclave.sdk.errors import InvalidRequest

PATIENCE_SECONDS: Final = 0.04
"""How long a record waits for a connection; everything else on this node is blocked meanwhile."""
CONNECT_SECONDS_MAX: Final = 5.0
"""Time limit for connecting, in a thread."""
RECONNECT_SECONDS: Final = 1.0
"""Pause before an unreachable address is tried again."""
PORT_MAX: Final = 65_535
RECORD_STARTS: Final = (b'{"time":', b'{"request":', b'{"auth":', b"<json:")
"""The first bytes of each line of an audit log."""
STANDARD_OUTPUT: Final = "stdout"
DISCARD: Final = "discard"


class DeviceFailed(Exception):
    """A record could not be written."""


class Device(Protocol):
    """Receives records, one line each."""

    def write(self, line: bytes) -> None:
        """Write a line.

        Raises:
            DeviceFailed: the line may not have been written completely.
        """

    def reopen(self) -> None:
        """Open the destination again, after its file was moved."""

    def close(self) -> None:
        """Close the device."""


class Line(Protocol):
    """A connection to a reader."""

    def send(self, data: bytes) -> int:
        """Accept all bytes; OSError if that is impossible."""

    def close(self) -> None:
        """Close the connection."""


class FileDevice:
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
        """See `Device`."""
        before = self._descriptor
        self._descriptor, self._is_torn = self._open()
        if before >= 0:
            os.close(before)

    def write(self, line: bytes) -> None:
        """See `Device`."""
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
            raise DeviceFailed(f"cannot write the audit log: {error.strerror}") from error
        self._is_torn = False

    def _take_back(self, written: int) -> None:
        """Remove the partial line after a full disk; if that fails, start the next record on a new line."""
        try:
            status = os.fstat(self._descriptor)
            os.ftruncate(self._descriptor, status.st_size - written)
        except OSError:
            self._is_torn = True

    def close(self) -> None:
        """See `Device`."""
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
        self._check_place(path)
        try:
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            descriptor = os.open(
                path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK, self._mode
            )
        except OSError as error:
            raise InvalidRequest(
                f"sanity check failed; unable to open {self._path!r} for writing: {error.strerror}"
            ) from None
        try:
            return descriptor, self._is_torn_log(descriptor)
        except InvalidRequest:
            os.close(descriptor)
            raise

    def _check_place(self, path: Path) -> None:
        resolved = path.resolve()
        for directory in self._forbidden:
            if resolved.is_relative_to(directory.resolve()):
                raise InvalidRequest("an audit log must not be in the server's data directory")

    def _is_torn_log(self, descriptor: int) -> bool:
        """Tell whether the last line of an audit log is incomplete, as after a power loss or on a full disk.

        Raises:
            InvalidRequest: the file is not an audit log.
        """
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode):
            raise InvalidRequest(f"{self._path!r} is not a regular file")
        if status.st_size == 0:
            return False
        starts = [*RECORD_STARTS, *(self._prefix + start for start in RECORD_STARTS)]
        found = os.pread(descriptor, max(map(len, starts)), 0)
        if not any(found.startswith(start) or start.startswith(found) for start in starts):
            raise InvalidRequest(f"{self._path!r} exists and is not an audit log; choose another file")
        return os.pread(descriptor, 1, status.st_size - 1) != b"\n"


class SocketDevice:
    """Sends to a TCP, UDP or Unix socket, and reconnects after errors.

    Args:
        address: "host:port", or a path.
        kind: "tcp", "udp" or "unix".
        prefix: the text before each record.
        patience_seconds: how long a record may wait for a connection.
        write_seconds: how long the reader may accept nothing.
        clock: seconds, never going back.

    Raises:
        InvalidRequest: the address or its kind is invalid.
    """

    def __init__(
        self,
        address: str,
        kind: str,
        prefix: bytes = b"",
        patience_seconds: float = PATIENCE_SECONDS,
        write_seconds: float = WRITE_SECONDS_MAX,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        if kind not in ("tcp", "udp", "unix"):
            raise InvalidRequest(f"unknown socket type {kind!r}: tcp, udp or unix")
        host, _, port = address.rpartition(":")
        if kind != "unix" and not (host and port.isdecimal() and int(port) <= PORT_MAX):
            raise InvalidRequest(f"{address!r} is not an address in the form host:port")
        self._address = address
        self._kind = kind
        self._prefix = prefix
        self._patience_seconds = patience_seconds
        self._write_seconds = write_seconds
        self._clock = clock
        self._left_alone_until = 0.0
        self._line: Line | None = None
        self._attempt: Future[Line] | None = None

    def reopen(self) -> None:
        """See `Device`."""
        self.close()
        self._left_alone_until = 0.0

    def write(self, line: bytes) -> None:
        """See `Device`."""
        data = self._prefix + line
        for is_last in (False, True):
            if self._line is None:
                self._line = self._connected()
            try:
                self._line.send(data)
            except OSError as error:
                self.close()
                if is_last:
                    raise DeviceFailed(f"cannot send to the audit socket: {error.strerror}") from error
            else:
                return

    def _connected(self) -> Line:
        """Return a new connection if it is ready soon enough; otherwise the next record may use it."""
        patience_seconds = 0.0
        if self._attempt is None:
            if self._clock() < self._left_alone_until:
                raise DeviceFailed("the audit socket did not answer a moment ago")
            self._attempt = _begin_to_connect(self._address, self._kind, self._write_seconds)
            patience_seconds = self._patience_seconds
        attempt = self._attempt
        wait([attempt], patience_seconds)
        if not attempt.done():
            raise DeviceFailed("the audit socket is still being connected")
        self._attempt = None
        try:
            return attempt.result()
        except OSError as error:
            self._left_alone_until = self._clock() + RECONNECT_SECONDS
            raise DeviceFailed(f"cannot connect to the audit socket: {error.strerror or error}") from error

    def close(self) -> None:
        """See `Device`."""
        if self._attempt is not None:
            self._attempt.add_done_callback(_discard)
            self._attempt = None
        if self._line is not None:
            with contextlib.suppress(OSError):
                self._line.close()
            self._line = None


def _begin_to_connect(address: str, kind: str, write_seconds: float) -> Future[Line]:
    """Resolve the host name and connect, in a thread, because a name server may be slow."""
    future: Future[Line] = Future()

    def connect() -> None:
        try:
            future.set_result(_connect(address, kind, write_seconds))
        except OSError as error:
            future.set_exception(error)

    threading.Thread(target=connect, name="audit socket", daemon=True).start()
    return future


def _discard(attempt: Future[Line]) -> None:
    if attempt.exception() is None:
        attempt.result().close()


def _connect(address: str, kind: str, write_seconds: float) -> Line:
    if kind == "unix":
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        target: Any = address
    else:
        host, _, port = address.rpartition(":")
        stream = socket.SOCK_STREAM if kind == "tcp" else socket.SOCK_DGRAM
        family, _, _, _, target = socket.getaddrinfo(host.strip("[]"), int(port), type=stream)[0]
        connection = socket.socket(family, stream)
    try:
        connection.settimeout(CONNECT_SECONDS_MAX)
        connection.connect(target)
        connection.setblocking(False)
    except OSError:
        connection.close()
        raise
    return connection if kind == "udp" else LineStream(connection, write_seconds)


def open_device(
    kind: str, options: Mapping[str, str], forbidden: Sequence[Path], patience_seconds: float = PATIENCE_SECONDS
) -> Device:
    """Open a device with these options; a socket connects at its first record.

    Raises:
        InvalidRequest: an option is wrong, or the device cannot be opened.
    """
    prefix = options.get("prefix", "").encode()
    if kind == "file":
        path = options.get("file_path") or options.get("path") or ""
        if not path:
            raise InvalidRequest("file_path is required")
        return FileDevice(path, mode=file_mode(options), prefix=prefix, forbidden=forbidden)
    if kind == "socket":
        address = options.get("address", "")
        if not address:
            raise InvalidRequest("address is required")
        kind = options.get("socket_type") or "tcp"
        return SocketDevice(address, kind, prefix, patience_seconds, write_seconds_max(options))
    if kind == "syslog":
        from conclave.core.audit.syslog_device import SyslogDevice  # noqa: PLC0415  (it needs the types of this file)

        return SyslogDevice(options.get("facility", "AUTH"), options.get("tag", "vault"), prefix)
    raise InvalidRequest(f'unknown backend type: "{kind}"')
