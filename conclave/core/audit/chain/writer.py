"""Adds the field `chain` to the records of one device on one node.

A record counts only if its device has accepted it, so a failed write leaves no gap. The records of a verification do not move
the checkpoint of a running chain. Otherwise each verification of a copy would make that copy incomplete.
"""

from collections.abc import Callable
from hashlib import sha256
from typing import Protocol

from msgspec import structs
from typing_extensions import override

from conclave.core.audit.chain.links import Checkpoint, keyed_hash, link_to, node_tag
from conclave.core.audit.devices import Chain, Device, LineTorn, WriteTimedOut


class Run:
    """An uninterrupted series of records.

    Args:
        start: its identity, as a checkpoint without records.
        previous: the last known checkpoint of this node for the same log.
        prefix: the text that the device puts before each record.
    """

    def __init__(self, key: bytes, start: Checkpoint, previous: Checkpoint | None, prefix: bytes) -> None:
        self._start = start
        self._new_mac = keyed_hash(key).copy
        self._new_digest = sha256(prefix).copy
        self._prefix_bytes = len(prefix)
        self._field = f',"chain":"{start.log}.{node_tag(start.node_id)}.{start.run}.%d.%d.%b.'.encode()
        self._last = self._due = (0, link_to(previous))  # number and MAC

    def write(self, device: Device, line: bytes, *, is_verification: bool = False) -> None:
        """Write a JSON object and its line break, with one more field.

        Raises:
            DeviceFailed: the record is not part of the run.
        """
        number, previous = self._last
        hashed = line[:-2] + self._field % (number + 1, self._prefix_bytes + len(line) - 2, previous)
        digest, keyed = self._new_digest(), self._new_mac()
        digest.update(hashed)
        keyed.update(digest.digest())
        mac = keyed.hexdigest().encode()
        device.write(b"".join((hashed, mac, b'"}\n')))  # Formatting would copy the record twice.
        self._last = (number + 1, mac)
        if not is_verification:
            self._due = self._last

    def checkpoint(self, now_ns: int, *, is_final: bool = False) -> Checkpoint | None:
        """Return the checkpoint for the records so far; None if there are none."""
        number, mac = self._last if is_final else self._due
        return structs.replace(self._start, records=number, mac=mac.decode(), time_ns=now_ns) if number else None


class Keeper(Protocol):
    """Commits the checkpoints of a node's chains."""

    is_awake: bool

    def wake(self) -> None:
        """Commit new checkpoints soon; unnecessary while `is_awake`."""

    def ended(self, run: Run) -> None:
        """Commit the final checkpoint of a run."""


class Writer(Chain):
    """The chain of an open device. Its next run starts with its next record."""

    def __init__(self, keeper: Keeper, new_run: Callable[[], Run]) -> None:
        self._keeper = keeper
        self._new_run = new_run
        self._run: Run | None = None

    @override
    def write(self, device: Device, line: bytes, *, is_verification: bool) -> None:
        run = self._run
        if run is None:
            run = self._run = self._new_run()
        try:
            run.write(device, line, is_verification=is_verification)
        except (LineTorn, WriteTimedOut):
            self.end_run()  # A verifier accepts a torn or uncounted line only before the start of a run.
            raise
        if not self._keeper.is_awake and not is_verification:
            self._keeper.wake()

    @override
    def end_run(self) -> None:
        run, self._run = self._run, None
        if run is not None:
            self._keeper.ended(run)
