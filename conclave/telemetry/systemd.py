"""Reports the server's state to systemd (`Type=notify`): ready, reloading, stopping, and a status text.

systemd sets the path of a socket in `NOTIFY_SOCKET`; without it, nothing is sent. With `WatchdogSec=` in the unit, the event
loop also sends regular keep-alive pings, so systemd restarts a hanging server. Source: the page sd_notify(3).
"""

import asyncio
import logging
import os
import socket
import time
from collections.abc import Callable, Mapping
from typing import Final

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 1.0
"""How often to check for a new status."""
SEND_SECONDS_MAX: Final = 0.04
"""The limit is short, because sending blocks the event loop. systemd reads at once, or queues hundreds of messages."""


class Notifier:
    """Sends messages to the service manager of this process.

    Args:
        environment: of the process.
        status: returns a short description of the server's state.
    """

    def __init__(self, environment: Mapping[str, str], status: Callable[[], str]) -> None:
        self._address = environment.get("NOTIFY_SOCKET", "")
        self._status = status
        self._shown = ""
        # The watchdog's variables may be inherited from another process; `WATCHDOG_PID` then names that one.
        is_watched = environment.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        watchdog_microseconds = environment.get("WATCHDOG_USEC", "") if is_watched else ""
        self._watchdog_seconds = int(watchdog_microseconds) / 1e6 if watchdog_microseconds.isdecimal() else 0.0

    def ready(self) -> None:
        """Report that the server is ready; also after a reload."""
        self._shown = self._status()
        self._send("READY=1", f"STATUS={self._shown}")

    def reloading(self) -> None:
        """Report a reload, which `ready` ends."""
        self._send("RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1000}", "STATUS=reloading")

    def stopping(self) -> None:
        """Report that the server is stopping."""
        self._send("STOPPING=1", "STATUS=stopping")

    async def follow(self) -> None:
        """Report each change of the status, and send keep-alive pings if requested, until cancelled."""
        if not self._address:
            return
        pause_seconds = POLL_SECONDS
        if self._watchdog_seconds:  # systemd recommends a ping after half of the watchdog's time.
            pause_seconds = min(POLL_SECONDS, self._watchdog_seconds / 2)
        while True:
            if self._watchdog_seconds:
                self._send("WATCHDOG=1")
            status = self._status()
            if status != self._shown:
                self._shown = status
                self._send(f"STATUS={status}")
            await asyncio.sleep(pause_seconds)

    def _send(self, *lines: str) -> None:
        if not self._address:
            return
        # "@" stands for Linux's abstract namespace, whose addresses start with a null byte.
        address = "\0" + self._address[1:] if self._address.startswith("@") else self._address
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as connection:
                connection.settimeout(SEND_SECONDS_MAX)
                connection.sendto("\n".join(lines).encode(), address)
        except OSError as error:
            log.warning("cannot notify systemd", extra={"what": lines[0], "reason": error.strerror or str(error)})
