"""Carries the program's stdout and stderr through the mask, for `run -mask`.

The program writes to a *channel*: a pipe, or on Unix a pseudo-terminal if our own output is a terminal. A thread reads our
end of the channel (the source), masks the secrets, and writes the result to our stdout or stderr (the target).
"""

import os
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from conclave.cli.run.masking import MASKED_BYTES_MIN, Masker
from conclave.cli.run.platforms import native

PIECE_BYTES: Final = 1 << 16
IDLE_SECONDS: Final = 0.2
"""A time without output that counts as a pause."""
LINGER_SECONDS: Final = 2.0
"""How long `close` waits for the program's children to close their channel, such as the `tee` of `exec > >(tee log)`."""
LAST_PIECES_MAX: Final = 256
"""The limit of reads after `close` has stopped waiting, because a process that the program has left behind could write
forever. It is enough to empty the buffer of a pipe or a terminal."""


class MaskedOutputs:
    """A channel and a thread for each output; only one if both go to the same place, which keeps their order.

    Attributes:
        descriptors: the program's end of each channel, by the descriptor that it replaces: 1 (stdout) or 2 (stderr).
        patterns: what to mask; replace the set to change it.
        failure: the error of a write to a target. A broken pipe, as after `| head`, does not count.
        is_cut_off: whether a process still had a channel open when its thread stopped reading.
    """

    def __init__(self) -> None:
        self.descriptors: dict[int, int] = {}
        self.patterns: set[bytes] = set()
        self.failure: OSError | None = None
        self.is_cut_off = False
        self._is_closed = False  # set when `close` has waited `LINGER_SECONDS`; it tells the threads to end
        self._threads: list[threading.Thread] = []
        self.descriptors[1] = self._open(1)
        self.descriptors[2] = self.descriptors[1] if native.has_one_output() else self._open(2)
        self.resize()

    def resize(self) -> None:
        """Give the program's terminals the size of ours."""
        for target, descriptor in self.descriptors.items():
            native.resize(descriptor, target)

    def close(self) -> None:
        """Write the remaining output, after the program's exit."""
        for descriptor in set(self.descriptors.values()):
            os.close(descriptor)
        deadline = time.monotonic() + LINGER_SECONDS
        for thread in self._threads:
            thread.join(deadline - time.monotonic())
        self._is_closed = True
        for thread in self._threads:
            thread.join()

    def _open(self, target: int) -> int:
        source, descriptor = native.open_channel(target)
        self._threads.append(threading.Thread(target=self._relay, args=(source, target), daemon=True))
        self._threads[-1].start()
        return descriptor

    def _relay(self, source: int, target: int) -> None:
        masker = Masker()
        try:
            for piece in self._pieces(source):
                if piece:
                    native.write(target, masker.feed(piece, self.patterns))
                # The output pauses. The masker holds back bytes that may start a secret. If they are too few to be one, they
                # are shown at a terminal: they may be the end of a prompt or an echoed key, which the user must see.
                elif 0 < masker.held_bytes < MASKED_BYTES_MIN and os.isatty(target):
                    native.write(target, masker.flush(self.patterns))
            native.write(target, masker.flush(self.patterns))
        except OSError as error:
            if not isinstance(error, BrokenPipeError):
                self.failure = error
        finally:
            os.close(source)  # after a failure, the program's next write fails, too

    def _pieces(self, source: int) -> Iterator[bytes]:
        """Yield the output as it arrives, and b"" in each pause."""
        left = LAST_PIECES_MAX
        with suppress(OSError):  # a terminal ends with EIO
            while left:
                was_closed = self._is_closed
                is_ready = native.is_readable(source, IDLE_SECONDS)
                piece = os.read(source, PIECE_BYTES) if is_ready else b""
                if is_ready and not piece:  # the end of the file: all processes have closed the channel
                    return
                if was_closed:
                    if not piece:  # The buffer is empty, but a process still has the channel open.
                        break
                    left -= 1
                yield piece
            self.is_cut_off = True
