"""An idle process in our process group, which tells whether a signal was for the whole group.

`conclave run` starts a program, and passes signals on to it. But a signal for the whole group, for example Ctrl+C, has
reached the program already. It must not be passed on, because a second one often means "abort the shutdown".

No system call tells a signal for the group from one for this process alone. But only a signal for the group also reaches the
idle process, the *witness*. To ask it, this process writes the signal's number as one byte to the witness's stdin, and reads
"1" or "0".

The witness also stands in for SIGKILL, which no handler can pass on. If this process is killed, the witness's stdin ends,
and the witness kills the program.
"""

import os
import select
import signal
import subprocess
import sys
from collections.abc import Collection
from contextlib import suppress
from typing import Final

WAKE_SECONDS: Final = 1.0
"""A witness that is silent for this long may have received SIGSTOP."""
# The witness renames itself. Otherwise a signal sent by process name could reach both it and this process, and would look
# like a signal for the group.
_SCRIPT: Final = """
import os, signal, sys
pid, *numbers = map(int, sys.argv[1:])
seen = set()
for number in numbers:
    signal.signal(number, lambda received, _: seen.add(received))
signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)
try:
    os.write(os.open("/proc/self/comm", os.O_WRONLY), b"witness")
except OSError:
    pass
while asked := os.read(0, 1):
    was_seen = asked[0] in seen
    seen.discard(asked[0])
    os.write(1, b"%d" % was_seen)
os.kill(pid, signal.SIGKILL)
"""


class Witness:
    """The witness of one program, for the signals in `numbers`. If it cannot start or has died, it has seen nothing."""

    def __init__(self, program_pid: int, numbers: Collection[int]) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        # The witness inherits this mask, and unblocks the signals once it has its handlers. So an early one cannot kill it.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
        with suppress(OSError):
            self._process = subprocess.Popen(  # noqa: S603  (our own script)
                (os.path.realpath(sys.executable), "-ISc", _SCRIPT, *map(str, (program_pid, *numbers))),
                bufsize=0,
                # It gets only variables like LD_LIBRARY_PATH, which the interpreter may need in order to start.
                env={name: value for name, value in os.environ.items() if name.endswith("LIBRARY_PATH")},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
            )
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
        self.pid = self._process.pid if self._process else 0

    def has_seen(self, number: int) -> bool:
        """Tell whether the witness has received this signal. It then forgets the signal, so each one is reported once."""
        process = self._process
        if not process or not process.stdin or not process.stdout:
            return False
        with suppress(BrokenPipeError):
            process.stdin.write(bytes([number]))
            while not select.select([process.stdout], [], [], WAKE_SECONDS)[0]:
                process.send_signal(signal.SIGCONT)
            return process.stdout.read(1) == b"1"
        return False

    def close(self) -> None:
        """End the witness. It is killed before its stdin is closed, because it would otherwise kill the program."""
        if self._process:
            with self._process:
                self._process.kill()
        self._process = None
