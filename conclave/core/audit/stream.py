"""The connection of a socket audit device, which accepts lines of any length without waiting for its reader.

The kernel's buffer holds a few hundred KiB, and much less on a new connection. The rest waits here, and a thread sends it. So
a long record neither fails nor delays its request.

The *reader* is the program at the other end. Each period of `seconds_max` in which it accepts nothing is a *stall*. After
`STALLS_MAX` stalls in a row, the connection is given up. The reader then loses the unread data, as after any broken
connection.
"""

import errno
import select
import socket
import threading
import time
from typing import Final

WAITING_BYTES_MAX: Final = 1 << 20
"""If more than this is waiting, no further line is accepted."""
STALLS_MAX: Final = 15


class LineStream:
    """Sends over a stream socket.

    Args:
        connection: connected and non-blocking; closed with this object.
        seconds_max: the length of one stall, and how long sending continues after the main thread has ended.

    Attributes:
        stall_count: the reader's stalls in a row, while data is waiting.
    """

    def __init__(self, connection: socket.socket, seconds_max: float) -> None:
        self.stall_count = 0
        self._socket = connection
        self._seconds_max = seconds_max
        self._lock = threading.Lock()  # protects everything below, and sending
        self._waiting = bytearray()  # A thread runs `_send_rest` exactly while this is not empty.
        self._is_closed = False
        self._failure: OSError | None = None

    def send(self, data: bytes) -> int:
        """Accept all bytes, and return their number.

        Raises:
            OSError: the connection is broken, or its reader is too far behind.
        """
        with self._lock:
            if self._failure is not None:
                raise self._failure
            if self._waiting:
                if len(self._waiting) > WAITING_BYTES_MAX:
                    raise BlockingIOError(errno.EAGAIN, "the reader is too slow")
                self._waiting += data
                return len(data)
            sent = self._send_some(data)
            if sent < len(data):
                self._waiting += memoryview(data)[sent:]
                threading.Thread(target=self._send_rest, name="audit stream").start()
            return len(data)

    @property
    def is_behind(self) -> bool:
        """Whether data is waiting."""
        return bool(self._waiting)

    @property
    def is_broken(self) -> bool:
        """Whether sending has failed, or the reader has closed the connection."""
        closed = getattr(select, "POLLRDHUP", select.POLLHUP)  # macOS lacks the first
        with self._lock:
            return self._failure is not None or bool(poll(self._socket.fileno(), closed))

    def close(self) -> None:
        """Accept nothing more, and close after the waiting data has been sent."""
        with self._lock:
            self._is_closed = True
            if not self._waiting:
                self._socket.close()

    def _send_some(self, data: bytes | bytearray) -> int:
        """Send as much as the kernel takes now, and return the number of these bytes."""
        try:
            return self._socket.send(data)
        except BlockingIOError:
            return 0

    def _send_rest(self) -> None:
        """Send the waiting data, in a thread."""
        # This thread keeps the process alive after the main thread has ended. So it then gets a deadline: `seconds_max` from
        # then if the reader is accepting data, and at once if the reader has stalled.
        deadline_seconds = None
        while True:
            is_writable = poll(self._socket.fileno(), select.POLLOUT, self._seconds_max)
            with self._lock:
                self.stall_count = 0 if is_writable else self.stall_count + 1
                if deadline_seconds is None and not threading.main_thread().is_alive():
                    deadline_seconds = time.monotonic() + (self._seconds_max if is_writable else 0)
                try:
                    if self.stall_count >= STALLS_MAX or (deadline_seconds and time.monotonic() >= deadline_seconds):
                        raise TimeoutError(errno.ETIMEDOUT, "the reader accepts no data")
                    del self._waiting[: self._send_some(self._waiting)]
                except OSError as error:
                    self._failure = error
                    self._waiting.clear()
                if not self._waiting:
                    if self._is_closed or self._failure is not None:
                        self._socket.close()
                    return


def poll(descriptor: int, events: int, timeout_seconds: float = 0) -> int:
    """Return which of these events, and which errors, a descriptor has; 0 if there are none in time."""
    watched = select.poll()
    watched.register(descriptor, events)
    return sum(found for _, found in watched.poll(timeout_seconds * 1000))
