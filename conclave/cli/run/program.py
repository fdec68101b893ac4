"""Starts the program, in place of this process or as its child.

A child stays in this process group, so that the terminal, pipelines and job control work as they do without `run`.
"""

import errno
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from conclave.client.errors import EXIT_UNKNOWN_COMMAND, CommandError
from conclave.formats.text import printable

EXIT_NOT_EXECUTABLE: Final = 126
STOP_SECONDS_MAX: Final = 10.0
"""The time between SIGTERM and SIGKILL at a restart."""
ENDING_SIGNALS: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM)
_WITNESS: Final = "trap 'exit 1' INT QUIT; read line || kill -s KILL $0"


def original(environment: Mapping[str, str]) -> Mapping[str, str]:
    """Return this process's environment without the LC_CTYPE that Python adds in the C locale (PEP 538)."""
    with suppress(OSError):
        if b"\0LC_CTYPE=" not in b"\0" + Path("/proc/self/environ").read_bytes():
            return {name: value for name, value in environment.items() if name != "LC_CTYPE"}
    return environment


def become(command: Sequence[str], environment: Mapping[bytes, bytes]) -> None:
    """Replace this process with the program.

    Raises:
        CommandError: it cannot start; the exit code is that of a shell.
    """
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these, and the program would inherit that.
        signal.signal(number, lambda *_: None)
    _started(lambda words: os.execvpe(words[0], words, environment), command)  # noqa: S606  (the user's own command)


class Program:
    """A running child, and a witness: an idle shell in the same process group.

    A signal for the whole group, such as Ctrl+C, has reached the program already, and a second one often means "abort the
    shutdown". No system call tells such a signal from one for this process alone, but the death of the witness does.
    The witness also passes on SIGKILL, which closes its input.

    Args:
        outputs: the descriptors that replace 1 and 2.

    Raises:
        CommandError: as for `become`.
    """

    def __init__(self, command: Sequence[str], environment: Mapping[bytes, bytes], outputs: Mapping[int, int]) -> None:
        start = partial(
            subprocess.Popen, env=environment, stdout=outputs.get(1), stderr=outputs.get(2), close_fds=False
        )
        self._process: subprocess.Popen[Any] = _started(start, command)
        self._witness: subprocess.Popen[bytes] | None = None
        self._start_witness()

    def poll(self) -> int | None:
        """Return the exit code, or the negative number of a fatal signal; None while the program runs."""
        pid, status = os.waitpid(self._process.pid, os.WNOHANG | os.WUNTRACED)
        if pid and not os.WIFSTOPPED(status):
            self._process.returncode = os.waitstatus_to_exitcode(status)
            self._end_witness()
        elif pid and os.WSTOPSIG(status) == signal.SIGTSTP:  # It has suspended itself, and the shell only watches us.
            signal.raise_signal(signal.SIGTSTP)
        return self._process.returncode

    def forward(self, number: int) -> None:
        """Pass on a signal that this process has received, unless the program has received it too."""
        was_for_group = False
        if number not in (signal.SIGWINCH, signal.SIGCONT):  # these kill no witness, and do no harm twice
            was_for_group = self._end_witness()
            self._start_witness()
        with suppress(ProcessLookupError, PermissionError):
            if not was_for_group or os.getpgid(self._process.pid) != os.getpgrp():
                os.kill(self._process.pid, number)

    def stop(self) -> None:
        """End the program and its descendants: a script does not pass SIGTERM on, and its server would keep the port."""
        family, deadline = _family({self._process.pid}), time.monotonic() + STOP_SECONDS_MAX
        _send(family or [self._process.pid], signal.SIGTERM)
        while ((family := _family(family)) or self._process.poll() is None) and time.monotonic() < deadline:
            time.sleep(0.05)
        _send(family, signal.SIGKILL)
        self._process.kill()
        self._process.wait()
        self._end_witness()

    def _start_witness(self) -> None:
        # A child that is suspended between vfork and exec blocks its parent, and the shell would wait forever.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU))
        with suppress(OSError):  # without a shell, all signals are passed on
            self._witness = subprocess.Popen(  # noqa: S603
                ("/bin/sh", "-c", _WITNESS, str(self._process.pid)),
                env={},
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
            )
        signal.pthread_sigmask(signal.SIG_SETMASK, before)

    def _end_witness(self) -> bool:
        """Tell whether a signal has reached it."""
        witness, self._witness = self._witness, None
        if witness is None:
            return False
        witness.send_signal(signal.SIGCONT)
        witness.communicate(b"\n")
        return witness.returncode != 0


@contextmanager
def handling(numbers: Iterable[int], handler: Callable[[int], object]) -> Iterator[None]:
    """Handle signals within a block. Ignored ones, as under nohup, stay ignored for the program, too."""
    before = {
        number: signal.signal(number, lambda received, _: handler(received))
        for number in numbers
        if signal.getsignal(number) != signal.SIG_IGN or number == signal.SIGCHLD  # that would discard the exit code
    }
    try:
        yield
    finally:
        for number, old in before.items():
            if number == signal.SIGCHLD and not callable(old):
                # Another thread may be receiving it. Python would print a traceback if it then found no handler.
                signal.signal(number, lambda *_: None)
                signal.siginterrupt(number, False)
            else:
                signal.signal(number, old)


def _started(start: Callable[[list[str]], Any], command: Sequence[str]) -> Any:
    try:
        return start(list(command))
    except OSError as error:
        if error.errno == errno.ENOEXEC:  # A shell runs a script without "#!" itself.
            return start(["/bin/sh", "-c", 'exec "$0" "$@"', *command])
        reason = "the secrets are too large for an environment" if error.errno == errno.E2BIG else error.strerror
        failure = CommandError(printable(f"Error starting {command[0]}: {reason}"))
        failure.exit_code = EXIT_UNKNOWN_COMMAND if error.errno == errno.ENOENT else EXIT_NOT_EXECUTABLE
        raise failure from error


def _family(pids: Iterable[int]) -> list[int]:
    """Return the living ones of these processes, and then their descendants; none without /proc."""
    parents = {}
    with suppress(OSError):
        for entry in Path("/proc").iterdir():
            with suppress(OSError, ValueError):
                pid = int(entry.name)
                state, parent, *_ = (entry / "stat").read_bytes().rpartition(b")")[2].split()
                if state != b"Z":
                    parents[pid] = int(parent)
    family = [pid for pid in pids if pid in parents]
    while children := [pid for pid, parent in parents.items() if parent in family and pid not in family]:
        family += children
    return family


def _send(pids: Iterable[int], number: int) -> None:
    for pid in pids:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
