"""A connection that accepts lines of any length without waiting for its reader.

The kernel's buffer holds a few hundred KiB, and much less on a new connection. The rest waits here, and a thread sends it. So
a long record neither fails nor delays its request.

A reader that accepts nothing for too long, or is too far behind, counts as failed; it loses the unread data, as after any
broken connection.
"""

import errno
import select
import socket
import threading
import time
from typing import Final

WAITING_BYTES_MAX: Final = 1 << 20
"""If more than this is waiting, no further line is accepted."""


class LineStream:
    """Sends over a stream socket.

    Args:
        connection: connected and non-blocking; closed with this object.
        seconds_max: how long the reader may accept nothing, and how long sending continues after `close`.
    """

    def __init__(self, connection: socket.socket, seconds_max: float) -> None:
        self._socket = connection
        self._seconds_max = seconds_max
        self._lock = threading.Lock()  # protects everything below, and sending
        self._waiting = bytearray()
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
            sent = self._sent(data)
            if sent < len(data):
                self._waiting += memoryview(data)[sent:]
                threading.Thread(target=self._send_rest, name="audit stream").start()
            return len(data)

    def close(self) -> None:
        """Accept nothing more, and close after the waiting data has been sent."""
        with self._lock:
            self._is_closed = True
            if not self._waiting:
                self._socket.close()

    def _sent(self, data: bytes | bytearray) -> int:
        try:
            return self._socket.send(data)
        except BlockingIOError:
            return 0

    def _send_rest(self) -> None:
        """Send the waiting data, in a thread."""
        writable = select.poll()
        writable.register(self._socket, select.POLLOUT)
        deadline_seconds = None  # after `close`
        while True:
            is_writable = writable.poll(self._seconds_max * 1000)
            with self._lock:
                if self._is_closed and deadline_seconds is None:
                    deadline_seconds = time.monotonic() + self._seconds_max
                try:
                    if not is_writable or (deadline_seconds is not None and time.monotonic() > deadline_seconds):
                        raise TimeoutError(errno.ETIMEDOUT, "the reader accepts no data")
                    del self._waiting[: self._sent(self._waiting)]
                except OSError as error:
                    self._failure = error
                    self._waiting.clear()
                if not self._waiting:
                    if self._is_closed or self._failure is not None:
                        self._socket.close()
                    return
