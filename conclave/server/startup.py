"""The server's process: runs before any other part of the server is imported.

These imports can take more than a second on a busy machine. Meanwhile, this module has announced the process, and holds
signals that would otherwise end it; so it imports little itself. The signals:

* SIGTERM, SIGINT  hand over leadership, finish pending requests, stop
* SIGHUP           reload certificates, log level and audit devices, and reopen log files (`reloading.py`)
* SIGUSR1          log every metric
* SIGUSR2          log the activity of every thread and task (`telemetry/stack_dumps.py`)

If one of the last three arrives before the server is ready, it takes effect afterwards.
"""

import contextlib
import io
import os
import signal
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import conclave

if TYPE_CHECKING:
    import asyncio

DEV_LISTEN_ADDRESS: Final = "127.0.0.1:8200"

Action: TypeAlias = Callable[[], object]


class StartFailed(Exception):
    """The node cannot start; the message says why and what to do."""


class DevOptions(NamedTuple):
    """The options of development mode.

    Attributes:
        root_token_id: the root token; "" for a random one.
        listen_address: host:port of the API.
        stores_token: write the root token to the file that the command line reads.
        kv_version: of the engine at secret/; 0 for none.
        has_tls: serve HTTPS, with generated certificates.
        tls_directory: directory for these; "" for a temporary one.
        tls_names: additional host names and addresses in the certificate.
        cluster_file: file for the address and the root token as JSON; "" for none.
    """

    root_token_id: str = ""
    listen_address: str = DEV_LISTEN_ADDRESS
    stores_token: bool = True
    kv_version: int = 2
    has_tls: bool = False
    tls_directory: str = ""
    tls_names: tuple[str, ...] = ()
    cluster_file: str = ""


class Options(NamedTuple):
    """The command-line options of a server; "" or None leaves a setting to the configuration.

    Attributes:
        config_paths: files or directories.
        dev: development mode, which needs no configuration.
    """

    config_paths: tuple[str, ...] = ()
    dev: DevOptions | None = None
    log_level: str = ""
    log_format: str = ""
    log_file: str = ""
    log_rotate_bytes: int | None = None
    log_rotate_seconds: float | None = None
    log_rotate_max_files: int | None = None


class Signals:
    """Holds signals that would end the process, until the server can handle them."""

    def __init__(self) -> None:
        self._early: set[int] = set()
        for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
            signal.signal(number, self._keep)

    def _keep(self, number: int, _frame: FrameType | None) -> None:
        self._early.add(number)

    def obey(self, loop: "asyncio.AbstractEventLoop", actions: Mapping[signal.Signals, Action]) -> None:
        """Handle these signals in the event loop from now on, including those that were held."""
        for number, action in actions.items():
            loop.add_signal_handler(number, action)
            if number in self._early:
                loop.call_soon(action)

    def interrupt(self, number: signal.Signals, action: Callable[[FrameType | None], object]) -> None:
        """Call this at once for a signal, between two steps of the main thread, even if its event loop hangs."""
        signal.signal(number, lambda _number, frame: action(frame))
        if number in self._early:
            action(sys._getframe())  # noqa: SLF001  (made for this, whatever its name)

    @staticmethod
    def ignore(*numbers: signal.Signals) -> None:
        """Ignore these signals until the process ends. A handler is not enough: Python removes it while it exits."""
        for number in numbers:
            signal.signal(number, signal.SIG_IGN)


def main(options: Options) -> int:
    """Run a node until a signal stops it; return the exit code of its process."""
    signals = Signals()
    _settle_streams()
    show(f"==> Conclave v{conclave.__version__} is starting as process {os.getpid()}")
    from conclave.server.main import serve  # noqa: PLC0415  (it imports every room; see above)

    return serve(options, signals)


def show(text: str) -> None:
    """Print a message before the log starts. A closed reader must not end the server."""
    with contextlib.suppress(OSError):
        print(text, flush=True)  # noqa: T201  (there is no log yet)


def _settle_streams() -> None:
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
