"""Starts a program on Linux or macOS, in place of this process or as its child.

`conclave run` starts the user's *program* with secrets in its environment, and `kv edit` starts an editor. `windows.py` has
the same public names as this module.

A child stays in this process group, so that the terminal, pipelines and job control work as they do without `run`. So a
signal for the group, such as Ctrl+C, reaches both processes. The *witness* tells which signals did so (`witness.py`).
"""

import errno
import os
import re
import select
import shlex
import shutil
import signal
import subprocess
import termios
import time
import tty
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from conclave.cli.run.platforms.family import parents, with_descendants
from conclave.cli.run.platforms.witness import Witness
from conclave.cli.run.program import STOP_SECONDS_MAX, NotStarted, signals_named

KEPT_SIGNALS: Final = signals_named("KILL", "STOP", "CHLD", "PIPE", "XFSZ", "SEGV", "BUS", "FPE", "ILL", "TRAP", "SYS")
"""These are not passed on: they cannot be handled, or report on this process's own children, writes and faults."""
FORWARDED_SIGNALS: Final = frozenset(map(int, signal.valid_signals())) - KEPT_SIGNALS
IGNORES_CASE: Final[bool] = False
"""Whether `path` and `PATH` are the same variable."""
LOADER_VARIABLES: Final = ""
"""This system's additions to the variables that decide which code is loaded, with spaces between them (`variables.py`)."""
EDITOR: Final = "vi"
"""The default editor of `kv edit`."""
MEMORY_DIRECTORIES: Final = ("/dev/shm",)  # noqa: S108  (for mkdtemp)
"""Directories in memory, for the file that `kv edit` gives to the editor."""


def become(command: Sequence[str], environment: Mapping[bytes, bytes]) -> None:
    """Replace this process with the program, if the system can.

    Raises:
        NotStarted: it cannot start.
    """
    # Python ignores these signals, and the program would inherit that. A handler, in contrast, becomes the default at `exec`.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, lambda *_: None)
    _started(lambda words: os.execvpe(words[0], words, environment), command)  # noqa: S606  (the user's own command)


def exit_code(code: int) -> int:
    """Return our exit code for a result of `Program.poll`, or die as the program has."""
    if code == -signal.SIGINT:  # A shell ends its loop or script only if the command has died of this signal.
        _obey(signal.SIGINT)
    return code if code >= 0 else 128 - code  # as in a shell: 128 plus the signal's number


class Program:
    """A running child.

    Args:
        outputs: the descriptors that replace 1 and 2.

    Raises:
        NotStarted: it cannot start.
    """

    def __init__(self, command: Sequence[str], environment: Mapping[bytes, bytes], outputs: Mapping[int, int]) -> None:
        # A program that is killed can leave the terminal in raw mode, so `stop` restores these modes.
        self._modes = _at_terminal(termios.tcgetattr) if _is_in_foreground() else None
        # The processes that exist already are not the program's, so `stop` spares them. The set is empty if processes cannot
        # be listed.
        self._strangers = set(parents())
        # Without a list of processes, `stop` can reach the descendants only if the program has its own process group.
        # Such a group would be in the background of a terminal, so it is only used if there is no terminal.
        self._has_group = not self._strangers and _at_terminal(os.tcgetpgrp) is None
        start = partial(
            subprocess.Popen,
            env=environment,
            stdout=outputs.get(1),
            stderr=outputs.get(2),
            close_fds=False,
            process_group=0 if self._has_group else None,
        )
        self._process: subprocess.Popen[Any] = _started(start, command)
        self._witness = Witness(self._process.pid, FORWARDED_SIGNALS)
        self._strangers.add(self._witness.pid)

    def poll(self) -> int | None:
        """Return the exit code, or the negative number of a fatal signal; None while the program runs.

        It reaps all other children too: process 1 inherits every orphan.
        """
        with suppress(ChildProcessError):  # No child is left.
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED)
                if pid == 0:  # No further child has exited or stopped.
                    break
                if pid == self._process.pid and os.WIFSTOPPED(status):
                    _suspend(os.WSTOPSIG(status))
                elif pid == self._process.pid:
                    self._process.returncode = os.waitstatus_to_exitcode(status)
                    self._witness.close()
        return self._process.returncode

    def forward(self, number: int, *, is_repeated: bool) -> None:
        """Pass on a signal that this process has received, unless the program has received it too and needs no repeat."""
        with suppress(ProcessLookupError, PermissionError):
            was_for_group = self._witness.has_seen(number)  # Always ask, because the witness then forgets the signal.
            # A program that is in another process group has missed a signal for ours.
            if not was_for_group or is_repeated or os.getpgid(self._process.pid) != os.getpgrp():
                os.kill(self._process.pid, number)

    def stop(self) -> None:
        """End the program and its descendants, and restore the terminal's modes.

        The descendants get the signals directly. A script does not pass SIGTERM on, so a server that it has started would
        keep running, and keep its port.
        """
        family = self._family([])
        deadline = time.monotonic() + STOP_SECONDS_MAX
        _send(family, signal.SIGTERM)
        family = self._family(family)
        while family and time.monotonic() < deadline:
            time.sleep(0.05)  # Poll, because only a parent can wait for a process.
            family = self._family(family)
        _send(family, signal.SIGKILL)
        self._process.wait()
        self._witness.close()
        modes = self._modes
        if modes and _is_in_foreground():
            _at_terminal(lambda terminal: termios.tcsetattr(terminal, termios.TCSANOW, modes))

    def _family(self, known: list[int]) -> list[int]:
        """Return the pids of the program's living processes, with the orphans that this process has inherited.

        `known` is the previous result: a process whose parent has ended cannot be found as a descendant any more.
        If the program has its own process group, the negative id of that group stands for all, as in `os.kill`.
        If nothing is found, as without a list of processes, a running program is still returned.
        """
        program = [self._process.pid] if self.poll() is None else []
        if self._has_group:
            return _send([-self._process.pid], 0) or program  # Signal 0 only tests whether the group exists.
        children = {pid for pid, parent in parents().items() if parent == os.getpid()} - self._strangers
        return with_descendants({*program, *known, *children}) or program


def start_editor(line: str, file: Path, environment: Mapping[str, str]) -> subprocess.Popen[bytes]:
    """Start an editor, which is the name of a program or a line for the shell."""
    line = shlex.quote(line) if shutil.which(line) else line
    line = f"env {line}" if re.match(r"\w+=", line) else line  # as in "TERM=xterm vim"
    return subprocess.Popen(["/bin/sh", "-c", f'exec {line} "$1"', "EDITOR", file], env=environment)  # noqa: S603  (the user's own)


def shell_line(words: Sequence[str]) -> str:
    """Return words as a person types them."""
    return shlex.join(words)


def _started(start: Callable[[list[str]], Any], command: Sequence[str]) -> Any:
    """Call `start` with the words of a command, and return its result; raises `NotStarted`."""
    try:
        return start(list(command))
    except OSError as error:
        if error.errno == errno.ENOEXEC and command[0] != "/bin/sh":  # A shell runs a script without "#!" itself.
            return _started(start, ["/bin/sh", "-c", 'exec "$0" "$@"', *command])
        raise NotStarted(command[0], error) from error


def _send(pids: Iterable[int], number: int) -> list[int]:
    """Send a signal to processes, and return those that it has reached."""
    reached = []
    for pid in pids:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
            reached.append(pid)
    return reached


def _obey(number: int) -> None:
    """Let a signal have its default effect on this process: it dies, or it is suspended until SIGCONT."""
    handler = signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    signal.signal(number, handler)


# --- the terminal ---


def _suspend(number: int) -> None:
    """Suspend this process, because the signal `number` has suspended the program.

    A shell watches only this process, and would otherwise keep waiting. Without a terminal, nothing happens.
    """
    if number != signal.SIGSTOP and _at_terminal(os.tcgetpgrp) is not None:
        _obey(number)
    elif _is_in_foreground():  # Some programs handle Ctrl+Z, and then send themselves SIGSTOP.
        _obey(signal.SIGTSTP)


def _is_in_foreground() -> bool:
    return bool(_at_terminal(os.tcgetpgrp) == os.getpgrp())


def _at_terminal(function: Callable[[int], Any]) -> Any:
    """Call a function with the controlling terminal; None without one."""
    with suppress(OSError, termios.error), Path("/dev/tty").open("rb", buffering=0) as terminal:
        return function(terminal.fileno())
    return None


# --- masked outputs ---
# With -mask, the program writes to a *channel*, which is a pipe or a pseudo-terminal. This process reads the channel, hides
# the secrets, and writes the result to the channel's *target*: its own stdout or stderr.


def open_channel(target: int) -> tuple[int, int]:
    """Return our end and the program's end of a channel; a terminal if the target is one."""
    ours, theirs = os.openpty() if os.isatty(target) else os.pipe()
    if os.isatty(theirs):
        tty.setraw(theirs)  # our own terminal converts the line ends
    return ours, theirs


def resize(channel: int, target: int) -> None:
    """Give a channel the size of its target, if they are terminals."""
    with suppress(termios.error):
        termios.tcsetwinsize(channel, termios.tcgetwinsize(target))


def has_one_output() -> bool:
    """Tell whether stdout and stderr go to the same place."""
    return os.path.sameopenfile(1, 2)


def is_readable(source: int, seconds: float) -> bool:
    """Wait until a channel has bytes or has ended."""
    return bool(select.select([source], [], [], seconds)[0])


def write(target: int, data: bytes) -> None:
    """Write all bytes."""
    while data:
        try:
            data = data[os.write(target, data) :]
        except BlockingIOError:  # the program shares our terminal as its stdin, and may change that mode
            select.select([], [target], [])
