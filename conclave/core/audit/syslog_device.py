"""The audit device `syslog`: each record is one message to the local syslog daemon.

    <86>Dec 18 17:41:02 conclave[4711]: {"time":…}

The socket accepts a message completely or not at all. A write never waits: if the daemon's queue is full, it raises
`DeviceBusy`. The daemon may truncate messages above its own limit, which must be raised for large records: rsyslog's
`$MaxMessageSize` is 8 KiB by default. Options are Vault's: `facility`, `tag`.

Sources: RFC 3164, section 4.1; syslog(3).
"""

import os
import re
import select
import socket
import time
from typing import Final, override

from conclave.core.audit.devices import Device, DeviceBusy, DeviceFailed
from conclave.core.audit.stream import poll
from conclave.sdk.errors import InvalidRequest

SOCKET: Final = "/dev/log"
FACILITIES: Final = (
    *("KERN", "USER", "MAIL", "DAEMON", "AUTH", "SYSLOG", "LPR", "NEWS", "UUCP", "CRON", "AUTHPRIV", "FTP"),
    *("", "", "", ""),  # unnamed
    *(f"LOCAL{number}" for number in range(8)),
)
"""The position of a name is the facility's number."""
_INFO: Final = 6  # the severity of all messages
_TAG: Final = re.compile(r"[\x21-\x39\x3b-\x5a\x5c-\x7e]{1,32}")  # printable, without ":" and "["


class SyslogDevice(Device):
    """Sends to the syslog daemon, and reconnects after its restart.

    Args:
        facility: one of `FACILITIES`, in any case.
        tag: the name in the messages.
        prefix: the text before each record.
        address: of the daemon's socket.

    Raises:
        InvalidRequest: an option is invalid, or there is no daemon.
    """

    def __init__(self, facility: str, tag: str, prefix: bytes = b"", address: str = SOCKET) -> None:
        name = facility.upper()
        if not name or name not in FACILITIES:
            raise InvalidRequest(f"{facility!r} is not a syslog facility, such as AUTH or LOCAL0")
        if not _TAG.fullmatch(tag):
            raise InvalidRequest("the tag must have 1 to 32 letters, digits or signs, without colon, bracket or space")
        self._priority = FACILITIES.index(name) * 8 + _INFO  # the number in "<86>", by the RFC's formula
        self._tag = f"{tag}[{os.getpid()}]: ".encode() + prefix
        self._address = address
        self._socket: socket.socket | None = None
        self._is_stalled = False  # its queue was full at the last check, and has accepted nothing since
        try:
            self.reopen()
        except OSError as error:
            raise InvalidRequest(f"there is no syslog daemon at {address}: {error.strerror}") from None

    def reopen(self) -> None:
        """Connect again.

        Raises:
            OSError: there is no daemon.
        """
        self.close()
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        connection.setblocking(False)
        try:
            connection.connect(self._address)
        except OSError:
            connection.close()
            raise
        self._socket = connection

    @override
    def write(self, line: bytes) -> None:
        when = time.strftime("%b %e %H:%M:%S")
        message = f"<{self._priority}>{when} ".encode() + self._tag + line.rstrip(b"\n")
        # After a restart of the daemon, the old connection fails. So a second attempt is made with a new one.
        for is_last_attempt in (False, True):
            try:
                if self._socket is None:
                    self.reopen()
                assert self._socket is not None, "reopen() sets it"
                self._socket.send(message)
            except BlockingIOError as error:
                raise DeviceBusy("the syslog daemon is too slow") from error
            except OSError as error:
                self.close()
                if is_last_attempt:
                    raise DeviceFailed(f"cannot send to the syslog daemon: {error.strerror}") from error
            else:
                self._is_stalled = False
                return

    @override
    def check(self, *, has_failed: bool) -> None:
        try:
            if self._socket is None:
                self.reopen()
            assert self._socket is not None, "reopen() sets it"
            self._socket.connect(self._address)  # Connecting again shows that a daemon listens, without a message.
        except OSError as error:
            self.close()
            raise DeviceFailed(f"cannot connect to the syslog daemon: {error.strerror}") from error
        # Clients can fill the daemon's queue with a burst of requests. So a full queue is a failure only if it was also full
        # at the last check, and no write has succeeded since.
        was_stalled = self._is_stalled
        self._is_stalled = not poll(self._socket.fileno(), select.POLLOUT)
        if self._is_stalled:
            error_type = DeviceFailed if was_stalled else DeviceBusy
            raise error_type("the syslog daemon accepts no messages")

    @override
    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None
