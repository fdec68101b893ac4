"""The signals and standard streams of the server's process.

* SIGTERM, SIGINT  hand over leadership, finish pending requests, stop
* SIGHUP           reload certificates, log level and audit devices, and reopen log files (`reloading.py`)
* SIGUSR1          log every metric
* SIGUSR2          log the activity of every thread and task (`telemetry/stack_dumps.py`)

If one of the last three arrives before the server is ready, it takes effect afterwards. For that, `startup.py` uses this
module before the rest of the server is imported, so this module must import little.
"""

import contextlib
import io
import os
import resource
import signal
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from types import FrameType
from typing import Final
lazy import asyncio

type Action = Callable[[], object]

OPEN_FILES: Final = 10_240 if sys.platform == "darwin" else 65_536
"""The wanted limit of open files. macOS may reject more than its OPEN_MAX, and the limit would then stay at 256."""


class Signals:
    """Holds signals that would kill the process, until the server can handle them."""

    def __init__(self) -> None:
        self._early: set[int] = set()
        for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
            signal.signal(number, self._keep)

    def _keep(self, number: int, _frame: FrameType | None) -> None:
        self._early.add(number)

    def handle(self, loop: asyncio.AbstractEventLoop, actions: Mapping[signal.Signals, Action]) -> None:
        """Handle these signals in the event loop from now on, including those that were held."""
        for number, action in actions.items():
            loop.add_signal_handler(number, action)
            if number in self._early:
                loop.call_soon(action)

    def interrupt(self, number: signal.Signals, action: Callable[[FrameType | None], object]) -> None:
        """Call this at once for a signal, between two steps of the main thread, even if its event loop hangs."""
        signal.signal(number, lambda _number, frame: action(frame))
        if number in self._early:
            action(sys._getframe())  # noqa: SLF001  (documented, despite its name)

    @staticmethod
    def ignore(*numbers: signal.Signals) -> None:
        """Ignore these signals until the process exits. A handler is not enough: Python removes it while it exits."""
        for number in numbers:
            signal.signal(number, signal.SIG_IGN)


def show(text: str) -> None:
    """Print a message before the log starts. A closed reader must not stop the server."""
    with contextlib.suppress(OSError):
        print(text, flush=True)  # noqa: T201  (there is no log yet)


def open_files_limit() -> int:
    """Return the limit of open files after `raise_open_files_limit`; below 0 if there is none."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < 0:
        return soft
    allowed = OPEN_FILES if hard < 0 else min(hard, OPEN_FILES)
    return max(soft, allowed)


def raise_open_files_limit() -> None:
    """Raise the soft limit as far as the hard one allows.

    It is raised to at most `OPEN_FILES`. The soft limit is often 1,024, and each subscriber to events keeps a connection.
    """
    with contextlib.suppress(OSError, ValueError):  # some systems have a lower maximum than they report
        _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (open_files_limit(), hard))


def open_streams() -> None:
    """Ensure that the three standard streams are open, and accept every character.

    Some service managers start a process without them. Then the next opened file would take the place of one, and receive
    printed messages.
    """
    for descriptor in range(3):
        try:
            os.fstat(descriptor)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # takes the lowest free number, which is this one
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:
            setattr(sys, name, Path(os.devnull).open("w", encoding="utf-8"))  # noqa: SIM115  (open as long as the process)
        elif isinstance(stream := getattr(sys, name), io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")  # the locale may lack characters of the configuration
