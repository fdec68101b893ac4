"""Signals and start errors of the program that `conclave run` starts. `platforms/` has what differs between systems."""

import errno
import signal
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from conclave.client.errors import EXIT_UNKNOWN_COMMAND, CommandError
from conclave.formats.text import printable

EXIT_NOT_EXECUTABLE: Final = 126
STOP_SECONDS_MAX: Final = 10.0
"""The time between SIGTERM and SIGKILL when `supervisor.py` stops the program in order to restart it."""


def signals_named(*names: str) -> frozenset[int]:
    """Return those of the signals that this system has."""
    return frozenset(getattr(signal, f"SIG{name}") for name in names if hasattr(signal, f"SIG{name}"))


KEYBOARD_SIGNALS: Final = signals_named("INT", "QUIT", "BREAK")
ENDING_SIGNALS: Final = KEYBOARD_SIGNALS | signals_named("HUP", "TERM")
CHILD_SIGNALS: Final = signals_named("CHLD")


class NotStarted(CommandError):
    """The program cannot start. As in a shell, the exit code is 127 if it does not exist, and otherwise 126."""

    def __init__(self, name: str, error: OSError) -> None:
        reason = "the secrets are too large for an environment" if error.errno == errno.E2BIG else error.strerror
        super().__init__(printable(f"Error starting {name}: {reason}"))
        self.exit_code = EXIT_UNKNOWN_COMMAND if error.errno == errno.ENOENT else EXIT_NOT_EXECUTABLE


@contextmanager
def handling(numbers: Iterable[int], handler: Callable[[int], object]) -> Iterator[None]:
    """Handle signals within a block. A signal that is ignored, as under nohup, gets no handler: the program inherits that."""
    old_handlers = {}
    for number in numbers:
        is_ignored = signal.getsignal(number) == signal.SIG_IGN
        # SIGCHLD is always handled: while it is ignored, the system discards the program's exit code.
        if not is_ignored or number in CHILD_SIGNALS:
            old_handlers[number] = signal.signal(number, lambda received, _: handler(received))
    try:
        yield
    finally:
        for number, old in old_handlers.items():
            if number in CHILD_SIGNALS and not callable(old):
                # The old handler is SIG_DFL or SIG_IGN, but an empty function takes its place. Another thread may be
                # receiving the signal, and Python would print a traceback if it then found no function to call.
                signal.signal(number, lambda *_: None)
                signal.siginterrupt(number, False)  # The empty handler must not interrupt system calls.
            else:
                signal.signal(number, old)
