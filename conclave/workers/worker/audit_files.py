"""Appends a worker's audit records to the files that the main process shares (`core/audit/shared_file.py`).

Each file device has a *slot* in shared memory, with a lock. While the file is healthy, the main process keeps a *grant* in
the slot: the permission to append, with the device's tag (a hash of its settings) and the file's id. A worker writes only
while it holds the lock and finds a grant. Otherwise it sends the records to the main process.

A device may have a *chain*, which links each record to the previous one by a MAC. The slot then also has the *tail*, the
number and MAC of the last record, from which the next writer continues. The grant has the *label* that the records carry.

A disk can hang, so a thread does all work on the files, and the worker waits for at most the device's time limit. After that,
the records go to the main process, which finds the lock taken, and fails the device. While records are rare (`Rate`), a
worker writes none itself.
"""

import contextlib
import math
import os
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Final

from conclave.core.audit.broker import AuditDevice
from conclave.core.audit.chain.links import Linker
from conclave.core.audit.devices import joined
from conclave.core.audit.file_device import OPEN_FLAGS, file_id_of, take_back
from conclave.core.audit.options import destination, file_seconds_max
from conclave.core.audit.records import BatchLines
from conclave.core.audit.shared_file import UNUSED, WRITING, WRITTEN, Slot, Slots, tag_in_epoch
from conclave.core.audit.threaded_file import STEP_SECONDS, Rate
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.derived_keys import newest_chain_key

LOCK_SECONDS_MAX: Final = 0.02
"""After this wait, the main process gets the records, and deals with the holder of the lock."""


class AuditFiles:
    """The file devices of one worker."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self._rate = Rate()
        self._files: dict[str, _File] = {}
        self._thread = _Thread()

    def use(self, devices: Sequence[AuditDevice], barrier: Barrier | None) -> None:
        """Adopt the devices of a configuration. `barrier` has the keys of the chains; it is None while the node is sealed."""
        for file in self._files.values():
            self._thread.start(file.close)
        if barrier is None:
            self._files = {}
            return
        self._files = {
            device.path: _File(device, *newest_chain_key(barrier.keyring), self._slots)
            for device in devices
            if device.type == "file"
        }

    def write(self, lines: BatchLines, record_count: int) -> BatchLines:
        """Write to the devices that allow it; return the lines of the others."""
        if self._rate.is_low(record_count, time.monotonic()):
            return lines
        return {path: each for path, each in lines.items() if not self._write(path, each)}

    def _write(self, path: str, lines: list[bytes]) -> bool:
        file = self._files.get(path)
        if file is None or not file.is_granted:
            return False
        return self._thread.call(partial(file.write, lines), file.seconds_max)

    def close_unused(self) -> None:
        """Close the files without a grant. A rotated file keeps its space while it is open."""
        for file in self._files.values():
            if file.is_unused:
                self._thread.call(file.close, file.seconds_max)


class _Thread:
    """Runs calls in order. A lock of `fcntl` belongs to the process, so only one thread may take it."""

    def __init__(self) -> None:
        self._executor = ThreadPoolExecutor(1, "audit files")
        self._late: Future[bool | None] | None = None

    def start(self, function: Callable[[], None]) -> None:
        self._executor.submit(function)

    def call(self, function: Callable[[], bool | None], seconds_max: float) -> bool:
        """Return whether a function has returned True in time. While a late one still runs, return False at once."""
        if self._late is not None and not self._late.done():
            return False
        future = self._executor.submit(function)
        # Counting short waits instead of elapsed time keeps a pause of the whole process from looking like a timeout.
        for _ in range(math.ceil(seconds_max / STEP_SECONDS)):
            with contextlib.suppress(TimeoutError):
                return bool(future.result(STEP_SECONDS))
        self._late = future
        return False


class _File:
    """The file of one device. Only `_Thread` calls `write` and `close`."""

    def __init__(self, device: AuditDevice, epoch: str, chain_key: bytes, slots: Slots) -> None:
        self._slots = slots
        self._tag = tag_in_epoch(device.tag(), epoch) if device.is_chained else device.tag()
        self._path = destination(device.type, device.options)
        self._prefix = device.prefix
        self.seconds_max = file_seconds_max(device.options)
        self._linker = Linker(chain_key, self._prefix) if device.is_chained else None
        self._descriptor = -1
        self._id: tuple[int, int] | None = None  # device and inode of the open file

    @property
    def is_granted(self) -> bool:
        return self._slots.find(self._tag) is not None

    @property
    def is_unused(self) -> bool:
        """Whether the file is open although no grant names it, as after a rotation."""
        slot = self._slots.find(self._tag)
        if self._id is None:
            return False
        if slot is None:
            return True
        _, granted_id, _ = slot.granted()
        return granted_id != self._id

    def write(self, lines: list[bytes]) -> bool:
        """Append all lines; return False if the main process must do that instead."""
        slot = self._slots.find(self._tag)
        if slot is None or not (slot.try_lock() or slot.wait_for_lock(LOCK_SECONDS_MAX)):
            return False
        try:
            tag, file_id, label = slot.granted()
            # Any other state means that the lock's last holder has failed or died, so the file or the tail may be wrong.
            is_granted = tag == self._tag and slot.state in (UNUSED, WRITTEN)
            if not is_granted:
                return False
            if file_id != self._id and not self._open(file_id):
                return False
            return self._append(slot, label, lines)
        finally:
            slot.unlock()

    def _append(self, slot: Slot, label: bytes, lines: list[bytes]) -> bool:
        tail = None
        if self._linker is not None:
            lines, tail = self._linker.linked(lines, label, slot.tail)
        data = self._prefix + joined(lines, self._prefix)
        slot.state = WRITING
        try:
            written = os.write(self._descriptor, data)
        except OSError:
            written = 0
        if written == len(data):
            if tail is not None:
                slot.tail = tail
        elif written and not take_back(self._descriptor, written):  # A partial write could not be cut off again.
            return False  # The slot stays WRITING, so the main process ends the partial line.
        slot.state = WRITTEN
        return written == len(data)

    def _open(self, file_id: tuple[int, int]) -> bool:
        """Open the file that the main process has checked; its path may lead to another by now."""
        self.close()
        with contextlib.suppress(OSError):
            self._descriptor = os.open(self._path, OPEN_FLAGS | os.O_WRONLY)
            self._id = file_id_of(self._descriptor)
        return self._id == file_id

    def close(self) -> None:
        if self._descriptor >= 0:
            with contextlib.suppress(OSError):
                os.close(self._descriptor)
        self._descriptor = -1
        self._id = None
