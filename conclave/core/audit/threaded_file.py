"""A time limit for an audit device that writes to a file, whose disk may hang, or to a pipe, whose reader may pause.

A write to a file cannot be interrupted or made non-blocking. So a thread makes the system calls, and the caller waits:
an accepted record is in the kernel, and survives the process. After the time limit the caller gives up, and later calls fail
at once. The thread finishes its line when it can, so no line is torn.

Handing a write to the thread costs time. So above `THREADED_PER_SECOND` records a second, the caller writes by itself to a
pipe that has room, because that cannot block.
"""

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from queue import Empty, SimpleQueue
from typing import Final, override

from conclave.core.audit.devices import Device, DeviceBusy, DeviceFailed, WriteTimedOut
from conclave.core.audit.file_device import FileDevice

STEP_SECONDS: Final = 0.025
"""The caller waits in *steps* of this length. It counts them instead of elapsed time, so that a pause of the whole process is
no timeout."""
PIPE_SHARE: Final = 0.25
"""The part of the time limit that callers wait for a pipe. Readers pause more often than disks hang."""
THREADED_PER_SECOND: Final = 50
"""Writes a second that go through the thread. Each takes 0.1 ms, but a millisecond or more on an overloaded machine."""
SAVED_SECONDS: Final = 0.1
"""How far `Rate` may lag behind the present after an idle period, which allows a burst of writes through the thread."""
EXCESS_SECONDS: Final = 1.0
"""How far earlier writes may keep `Rate` ahead of the present, so that the thread is used again soon after a burst."""
COUNTED_BYTES_MAX: Final = 16 << 10
"""Records are counted only in this many bytes of a batch, which suffices to tell a high load."""
NO_RESPONSE: Final = "the disk or the reader of the audit log accepts no data"


class Rate:
    """Tells whether writes are rare enough for the thread.

    It is a leaky bucket: each write moves `_due_seconds` ahead by 1 / `THREADED_PER_SECOND`, and the rate is low while that
    time is not in the future. After an idle period, it starts `SAVED_SECONDS` in the past, which allows a small burst.
    """

    def __init__(self) -> None:
        self._due_seconds = 0.0

    def is_low(self, count: int, now_seconds: float) -> bool:
        """Count some writes; return whether the earlier ones were within `THREADED_PER_SECOND`."""
        due_seconds = max(self._due_seconds, now_seconds - SAVED_SECONDS)
        self._due_seconds = min(due_seconds, now_seconds + EXCESS_SECONDS) + count / THREADED_PER_SECOND
        return due_seconds <= now_seconds


class ThreadedFile(Device):
    """A `FileDevice` in a thread of its own, for one caller at a time. It is opened at its first use.

    Args:
        seconds_max: how long the file may accept nothing.
    """

    def __init__(self, open_file: Callable[[], FileDevice], seconds_max: float) -> None:
        self._rate = Rate()
        self._open_file = open_file
        self.seconds_max = seconds_max
        self._file: FileDevice | None = None
        self._calls: SimpleQueue[Callable[[FileDevice], None] | None] = SimpleQueue()  # None ends the thread
        self._results: SimpleQueue[DeviceFailed | None] = SimpleQueue()  # one for each call; None is a success
        self._is_moved = False  # the file was moved, and `reopen` has not succeeded yet
        self._is_pending = False  # a call has timed out, and its result was not taken
        # While it is pending: the file's `write_count` at the last look, and when that count last changed.
        self._seen_write_count = 0
        self._last_progress_seconds = 0.0
        self._steps: deque[float] = deque()  # the times of the recent steps of waiting
        threading.Thread(target=self._work, name="audit file", daemon=True).start()

    @override
    def write(self, line: bytes) -> None:
        if not self._write_to_pipe(line):
            self._call(lambda file: file.write(line))

    def _write_to_pipe(self, line: bytes) -> bool:
        """Write without the thread, if the load is high and that needs no waiting. Return whether it was written."""
        file = self._file
        if file is None or not file.is_pipe or self._is_pending:
            return False
        records = line.count(b"\n", 0, COUNTED_BYTES_MAX) or 1
        if self._rate.is_low(records, time.monotonic()):  # This also counts the records.
            return False
        return file.write_if_ready(line)

    def suspect_torn_line(self) -> None:
        """Note that a worker may have left an incomplete line."""
        if self._file is not None:
            self._file.may_be_torn = True

    @property
    def is_regular(self) -> bool:
        """Whether it is an open regular file."""
        return self._file is not None and not self._file.is_pipe

    def shareable_id(self) -> tuple[int, int] | None:
        """Return the id of the file if workers may append to it now."""
        file = self._file
        if file is None or self._is_pending or not file.is_local:
            return None
        return file.shareable_id()

    @override
    def check(self, *, has_failed: bool) -> None:
        if self._is_moved:
            with contextlib.suppress(DeviceFailed):  # The old file stays in use.
                self.reopen()
        self._call(partial(FileDevice.check, has_failed=has_failed))

    def reopen(self) -> None:
        """Open the file again, after it was moved. If that raises like `write`, each check tries again."""
        self._is_moved = True
        self._call(FileDevice.reopen)
        self._is_moved = False

    @override
    def close(self) -> None:
        self._calls.put(None)

    def _call(self, call: Callable[[FileDevice], None]) -> None:
        """Run a call on the thread, wait for it up to the time limit, and raise its failure."""
        if self._is_pending:
            self._take_late_result()
        self._calls.put(call)
        try:
            failure = self._results.get(timeout=STEP_SECONDS)
        except Empty:
            failure = self._wait()
        if failure is not None:
            # Raise a copy. The original's traceback would refer to this frame, and so form a reference cycle.
            raise type(failure)(*failure.args)

    def _wait(self) -> DeviceFailed | None:
        """Wait for a slow call, and return its failure; `WriteTimedOut` if the call is still running at the time limit.

        A slow reader of a pipe could keep each call just below the limit, and so stall the caller for ever. So for a pipe,
        the waits of earlier calls count, too, if they were at most two limits ago.
        """
        steps = self._steps
        limit_seconds = self.seconds_max
        began_seconds = time.monotonic()
        if self._file is not None and self._file.is_pipe:
            limit_seconds *= PIPE_SHARE
        else:
            steps.clear()
        while steps and steps[0] < began_seconds - 2 * limit_seconds:
            steps.popleft()
        steps.append(began_seconds)  # the step that `_call` has already waited
        self._seen_write_count = self._write_count()
        self._last_progress_seconds = began_seconds
        while len(steps) * STEP_SECONDS < limit_seconds:
            with contextlib.suppress(Empty):
                return self._results.get(timeout=STEP_SECONDS)
            steps.append(time.monotonic())
        self._is_pending = True
        return WriteTimedOut(NO_RESPONSE)

    def _take_late_result(self) -> None:
        """Discard the result of the call that timed out.

        Raises:
            DeviceBusy: that call is still running.
            DeviceFailed: it has also written nothing for `seconds_max`.
        """
        if self._results.empty():
            write_count = self._write_count()
            if write_count != self._seen_write_count:
                self._seen_write_count = write_count
                self._last_progress_seconds = time.monotonic()
            if time.monotonic() - self._last_progress_seconds >= self.seconds_max:
                raise DeviceFailed(NO_RESPONSE)
            raise DeviceBusy(NO_RESPONSE)
        self._results.get()
        self._is_pending = False

    def _write_count(self) -> int:
        return 0 if self._file is None else self._file.write_count

    # -- on the thread --

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            self._results.put(self._perform(call))
        if self._file is not None:
            with contextlib.suppress(OSError):
                self._file.close()

    def _perform(self, call: Callable[[FileDevice], None]) -> DeviceFailed | None:
        try:
            if self._file is None:
                self._file = self._open_file()
            call(self._file)
        except DeviceFailed as error:
            return error
        except Exception as error:  # noqa: BLE001  # the edge of this thread; the broker logs it
            return DeviceFailed(str(error))
        return None
