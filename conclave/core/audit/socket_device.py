"""The audit device `socket`, which sends each record to a *reader*: the program at a TCP, UDP or Unix socket.

Records are written on the event loop. So this never blocks on a reader, and on connecting for 40 ms at most:

* A TCP or Unix connection is a `LineStream` (`stream.py`), which buffers what the reader has not taken yet. A record counts
  as written once that buffer has accepted it. Otherwise the write fails.
* A thread connects. If it is not done in time, the write fails, but the attempt goes on for a later record.

`DeviceBusy` is the kind of `DeviceFailed` that does not count as a fault of the device yet.
"""

import contextlib
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Any, Final, Protocol, override

from conclave.core.audit.devices import Device, DeviceBusy, DeviceFailed
from conclave.core.audit.options import WRITE_SECONDS_MAX
from conclave.core.audit.stream import LineStream
from conclave.sdk.errors import InvalidRequest

PATIENCE_SECONDS: Final = 0.04
"""How long a record waits for a connection; everything else on this node is blocked meanwhile."""
CONNECT_SECONDS_MAX: Final = 5.0
"""Time limit for connecting, in a thread."""
RECONNECT_SECONDS: Final = 1.0
"""Pause before an unreachable address is tried again."""
STREAMS_MAX: Final = 16
"""Limit of connections with waiting data. A new one is opened if the last one's buffer is full."""
PORT_MAX: Final = 65_535


class Line(Protocol):
    """A connection to a reader: a `LineStream`, or a plain socket for UDP."""

    def send(self, data: bytes) -> int:
        """Accept all bytes; OSError if that is impossible."""

    def close(self) -> None:
        """Close the connection."""


class SocketDevice(Device):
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
        self._reconnect_at = 0.0  # after a failed attempt, the earliest time of the next one
        self._connection: Line | None = None
        self._streams: list[LineStream] = []  # also closed ones whose data is still waiting
        self._attempt: Future[Line] | None = None  # to connect; kept until `_connected` has taken its result
        self._attempt_began_at = 0.0

    @override
    def write(self, line: bytes) -> None:
        self._check_reader()
        data = self._prefix + line
        for is_last_attempt in (False, True):  # A failed connection is replaced once.
            if self._connection is None:
                self._connection = self._connected(may_wait=True)
            try:
                self._connection.send(data)
            except OSError as error:
                self.close()
                if is_last_attempt:
                    raise DeviceFailed(f"cannot send to the audit socket: {error.strerror}") from error
            else:
                return

    @override
    def check(self, *, has_failed: bool) -> None:
        self._check_reader()
        if isinstance(self._connection, LineStream) and self._connection.is_broken:
            self.close()
        if self._connection is None:
            self._connection = self._connected(may_wait=False)

    def _check_reader(self) -> None:
        # A stream has stalled if its reader has accepted nothing for `write_seconds`, as when that process is paused.
        # Reconnecting would hide the fault: the reader's kernel would accept the connection, and records that nobody reads.
        if any(each.stall_count and each.is_behind for each in self._streams):
            raise DeviceFailed("the reader of the audit socket accepts no data")

    def _connected(self, *, may_wait: bool) -> Line:
        """Return a new connection if it is ready soon enough; otherwise the next record may use it."""
        if self._attempt is None:
            if self._clock() < self._reconnect_at:
                raise DeviceFailed("the audit socket was unreachable a moment ago")
            self._streams = [each for each in self._streams if each.is_behind]
            if len(self._streams) >= STREAMS_MAX:
                raise DeviceBusy("the reader of the audit socket is too slow")
            self._attempt = _begin_to_connect(self._address, self._kind, self._write_seconds)
            self._attempt_began_at = self._clock()
        attempt = self._attempt
        age_seconds = self._clock() - self._attempt_began_at
        if may_wait:  # The patience counts from the start of the attempt, so that not every record waits anew.
            wait([attempt], timeout=self._patience_seconds - age_seconds)
        if not attempt.done():
            failure = DeviceFailed if age_seconds > self._write_seconds else DeviceBusy
            raise failure("the audit socket is still being connected")
        self._attempt = None
        try:
            connection = attempt.result()
        except OSError as error:
            self._reconnect_at = self._clock() + RECONNECT_SECONDS
            raise DeviceFailed(f"cannot connect to the audit socket: {error.strerror or error}") from error
        if isinstance(connection, LineStream):
            self._streams.append(connection)
        return connection

    @override
    def close(self) -> None:
        if self._attempt is not None:
            self._attempt.add_done_callback(_discard)
            self._attempt = None
        if self._connection is not None:
            with contextlib.suppress(OSError):
                self._connection.close()
            self._connection = None


def _begin_to_connect(address: str, kind: str, write_seconds: float) -> Future[Line]:
    """Resolve the host name and connect, in a thread, because a name server may be slow."""
    future: Future[Line] = Future()

    def connect() -> None:
        try:
            future.set_result(_connect(address, kind, write_seconds))
        except OSError as error:
            future.set_exception(error)
        except ValueError:
            future.set_exception(OSError("the address is invalid"))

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
