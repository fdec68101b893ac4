"""Lets workers append to the file of an audit device themselves, taking turns with each other and with the main process.

Each such device has a *slot* in shared memory, with a lock. A device may also have a *chain*, which links its records by
MACs (`Chain` in `devices.py`), so each writer must know where the previous one has stopped. A *run* is an uninterrupted
series of chained records, and its *label* names it in each record.

A slot holds three things, in this order:

* The *grant* permits workers to write. It names the device, the file and the run. The device is named by its *tag*, a hash
  of its settings, by which a worker finds the slot.
* The *tail* is the number and the MAC of the chain's last record.
* A byte of state tells what has happened since the main process last had the lock.

The rules:

* A process writes only while it holds the lock, a POSIX record lock on the slot's first byte. The kernel releases the lock
  of a process that ends.
* The main process owns the file: it opens, rotates, checks and repairs it, and starts and ends the runs of its chain. While
  nothing is wrong, it keeps a grant in the slot.
* A worker writes only under a grant (`workers/worker/audit_files.py`). It leaves every failure to the main process.

The memory has no key and no record. See docs/internals/adr/0038-workers-write-audit-files.md.
"""

import contextlib
import fcntl
import logging
import mmap
import os
import signal
import struct
import time
from collections.abc import Collection
from hashlib import blake2s
from pathlib import Path
from typing import Final

from conclave.core.audit.devices import Chain, DeviceFailed, Tail
from conclave.core.audit.threaded_file import NO_RESPONSE, ThreadedFile

log = logging.getLogger(__name__)

SLOTS: Final = 32
"""Twice the limit of devices, because a hung worker may hold the slot of a removed one."""
SLOT_BYTES: Final = 128
SPINS: Final = 4
PAUSE_SECONDS: Final = 0.0001
"""A lock cannot have a time limit, so it is polled: at first without a pause, because a write takes microseconds."""
STEP_SECONDS: Final = 0.025
"""The main process counts its waiting in steps, so that a pause of the whole node is no timeout."""

UNUSED, WRITING, WRITTEN, OWNED = range(4)
"""The states of a slot.

UNUSED: no worker has written since the main process had the lock.
WRITING: a worker is in its write. The next process that takes the lock finds this only if that write has failed.
WRITTEN: workers have completed their writes.
OWNED: the main process has the lock. A worker finds this only if that process has died, and the tail may be outdated.
"""

_GRANT: Final = struct.Struct("=16sQQ48p")  # the audit device's tag, the file's `st_dev` and inode, the run's label
_TAIL: Final = struct.Struct("=Q32s")
_STATE_AT: Final = _GRANT.size + _TAIL.size
_FLOCK: Final = struct.Struct("hhqqi4x")  # `struct flock` of fcntl(2): type, whence, start, length, pid


def tag_in_epoch(tag: bytes, epoch: str) -> bytes:
    """Return the tag for the grants of a chained device.

    The `epoch` names the key of the run's MACs. It is part of the tag, so that a worker with another key finds no grant.
    """
    return blake2s(tag + epoch.encode(), digest_size=len(tag)).digest() if epoch else tag


class Slot:
    """The shared state of one device. Only `revoke` may change it without the lock."""

    def __init__(self, descriptor: int, memory: mmap.mmap, offset: int) -> None:
        self._descriptor = descriptor
        self._memory = memory
        self._offset = offset

    def try_lock(self) -> bool:
        """Take the lock if it is free."""
        try:
            fcntl.lockf(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, self._offset)
        except OSError:
            return False
        return True

    def wait_for_lock(self, seconds_max: float) -> bool:
        """Block until this process has the lock; return False at the time limit."""
        if any(self.try_lock() for _ in range(SPINS)):
            return True
        until_seconds = time.monotonic() + seconds_max
        while time.monotonic() < until_seconds:
            time.sleep(PAUSE_SECONDS)  # A blocking `lockf` has no time limit.
            if self.try_lock():
                return True
        return False

    def unlock(self) -> None:
        fcntl.lockf(self._descriptor, fcntl.LOCK_UN, 1, self._offset)

    def holder(self) -> int:
        """Return the id of the other process that has the lock; 0 if there is none."""
        found = fcntl.fcntl(self._descriptor, fcntl.F_GETLK, _FLOCK.pack(fcntl.F_WRLCK, 0, self._offset, 1, 0))
        *_, pid = _FLOCK.unpack(found)
        return int(pid)

    def granted(self) -> tuple[bytes, tuple[int, int], bytes]:
        """Return the arguments of `grant`."""
        tag, device, inode, label = _GRANT.unpack_from(self._memory, self._offset)
        return tag, (device, inode), label

    def grant(self, tag: bytes, file_id: tuple[int, int], label: bytes) -> None:
        """Let workers append to this file, and continue the run with this label."""
        # `pack_into` would first erase the tag, which workers search without the lock.
        self._memory[self._offset : self._offset + _GRANT.size] = _GRANT.pack(tag, *file_id, label)

    def revoke(self) -> None:
        self.grant(b"", (0, 0), b"")

    @property
    def tail(self) -> Tail:
        return _TAIL.unpack_from(self._memory, self._offset + _GRANT.size)

    @tail.setter
    def tail(self, tail: Tail) -> None:
        # The number and the MAC are copied in one step: the main process also uses the tail that a killed worker has left.
        self._memory[self._offset + _GRANT.size : self._offset + _STATE_AT] = _TAIL.pack(*tail)

    @property
    def state(self) -> int:
        return self._memory[self._offset + _STATE_AT]

    @state.setter
    def state(self, state: int) -> None:
        self._memory[self._offset + _STATE_AT] = state


class Slots:
    """The slots of a node, in a file in memory. Closing any descriptor of that file would release this process's locks."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        os.ftruncate(descriptor, SLOTS * SLOT_BYTES)
        self._memory = mmap.mmap(descriptor, 0)
        self._slots = [Slot(descriptor, self._memory, number * SLOT_BYTES) for number in range(SLOTS)]

    def find(self, tag: bytes) -> Slot | None:
        """Return the slot with a grant for a device. The caller must check that again under the lock."""
        offset = self._memory.find(tag)
        return None if offset < 0 else self._slots[offset // SLOT_BYTES]

    def free(self, used: Collection[Slot]) -> Slot | None:
        """Reset and return a slot for a new device; None if each slot is in `used`, or locked by a worker."""
        for slot in self._slots:
            if slot not in used and slot.try_lock():
                slot.state = UNUSED
                slot.unlock()
                return slot
        return None


class SharedFile:
    """The main process's side of a slot. It holds the lock during every use of the file or the chain."""

    def __init__(self, slot: Slot, tag: bytes, file: ThreadedFile, chain: Chain | None) -> None:
        self.slot = slot
        self._tag = tag
        self._file = file
        self._chain = chain
        self._is_blocked = False  # whether the last call of `lock` has failed

    def lock(self) -> None:
        """Take the lock, and learn what workers have written.

        Raises:
            DeviceFailed: a worker hangs in its write. Only the first call waits for the time limit.
        """
        slot = self.slot
        chain = self._chain
        self._is_blocked = not (slot.try_lock() or self._wait())
        if self._is_blocked:
            slot.revoke()
            raise DeviceFailed(NO_RESPONSE)
        state = slot.state
        slot.state = OWNED
        if state not in (WRITING, WRITTEN):
            return
        if chain is not None:
            chain.advance(slot.tail)
        if state == WRITING:
            # A worker's write has failed, so its record may be in the file wholly, partly or not at all.
            self._file.suspect_torn_line()
            if chain is not None:
                chain.end_run()

    def unlock(self, *, may_grant: bool) -> None:
        """Renew or revoke the grant, and release the lock."""
        slot = self.slot
        # A grant needs a file that workers may append to now; otherwise `shareable_id` is None. A chained device also needs a
        # run for them to continue, whose tail goes into the slot. Between two runs, `position` is None.
        file_id = self._file.shareable_id() if may_grant else None
        if file_id is not None and self._chain is None:
            slot.grant(self._tag, file_id, b"")
        elif file_id is not None and self._chain is not None and (position := self._chain.position()):
            epoch, label, slot.tail = position
            slot.grant(tag_in_epoch(self._tag, epoch), file_id, label)
        else:
            slot.revoke()
        slot.state = UNUSED
        slot.unlock()

    def _wait(self) -> bool:
        """Wait for the lock up to the file's time limit; return whether this process has it now."""
        if self._is_blocked:  # An earlier call has waited in vain. Waiting again would delay every request.
            return False
        for _ in range(round(self._file.seconds_max / STEP_SECONDS)):
            if self.slot.wait_for_lock(STEP_SECONDS):
                return True
            self._kill_stopped_holder()
        return False

    def _kill_stopped_holder(self) -> None:
        """Kill a worker that holds the lock while it is stopped, as by SIGSTOP; its state in /proc is then "T".

        The lock cannot simply be ignored, because the worker would finish its write whenever it continues.
        """
        with contextlib.suppress(OSError):
            pid = self.slot.holder()
            if pid <= 0:
                return
            stat = Path(f"/proc/{pid}/stat").read_bytes()  # "<pid> (<name>) <state> …"
            _, _, after_name = stat.rpartition(b") ")
            if after_name.startswith(b"T"):
                log.error("a stopped worker blocks the audit log, and is killed", extra={"worker": pid})
                os.kill(pid, signal.SIGKILL)
