"""Adds the field `chain` to the records of one device on one node.

That field links each record to the one before it by a MAC, so that `audit verify` can detect a changed or missing record
(`links.py` has the format). A *run* is an uninterrupted series of numbered records. Its *checkpoint* is committed to the
cluster, and names the record that the log must reach; so a log whose end was cut off is detected, too.

A record counts only if its device has accepted it, so a failed write leaves no gap in the numbers.

A run has two positions: `tail` is its last record, and `_due` is the record that its next checkpoint names. They differ after
the requests of `audit verify`, which are audited, too. An operator may be verifying a copy of the log, which lacks those
records. If they moved the checkpoint, the copy would look truncated.
"""

from collections.abc import Callable
from typing import Protocol, override

from msgspec import structs

from conclave.core.audit.chain.links import Checkpoint, Linker, link_to, node_tag
from conclave.core.audit.devices import Chain, Device, LineTorn, Tail, WriteTimedOut, joined


class Run:
    """An uninterrupted series of records.

    Args:
        key: for the MACs of its records.
        start: its identity, as a checkpoint without records.
        previous: the last known checkpoint of this node for the same log.
        prefix: the text that the device puts before each record.

    Attributes:
        epoch: identifies its key.
        label: names the run in each of its records.
        tail: the number and the MAC of its last record.
    """

    def __init__(self, key: bytes, start: Checkpoint, previous: Checkpoint | None, prefix: bytes) -> None:
        self._start = start
        self._linker = Linker(key, prefix)
        self._prefix = prefix
        self.epoch = start.epoch
        self.label = f"{start.log}.{node_tag(start.node_id)}.{start.run}".encode()
        # Record 1 has no MAC to follow, so it links to the previous run instead.
        self.tail = self._due = (0, link_to(previous))

    def write(self, device: Device, lines: list[bytes], *, is_verification: bool = False) -> None:
        """Write JSON objects, each with one more field.

        Raises:
            DeviceFailed: the records are not part of the run.
        """
        linked, tail = self._linker.linked(lines, self.label, self.tail)
        device.write(joined(linked, self._prefix))
        self.advance(tail, is_verification=is_verification)

    def advance(self, tail: Tail, *, is_verification: bool = False) -> None:
        """Count written records."""
        self.tail = tail
        if not is_verification:
            self._due = tail

    def checkpoint(self, now_ns: int) -> Checkpoint | None:
        """Return the checkpoint for the records so far; None if there are none."""
        number, mac = self._due
        return structs.replace(self._start, records=number, mac=mac.decode(), time_ns=now_ns) if number else None

    def end(self, *, is_exact: bool) -> None:
        """Let the checkpoint cover all records; see `Chain.end_run`."""
        self._due = self.tail
        # A final checkpoint tells the verifier that the run has no later record. `is_exact` is False if that is not certain,
        # as after a write that has timed out: its record may still arrive.
        self._start = structs.replace(self._start, is_final=is_exact)


class Keeper(Protocol):
    """Commits the checkpoints of a node's chains (`core/background/checkpointer.py`)."""

    is_awake: bool

    def wake(self) -> None:
        """Commit new checkpoints soon; unnecessary while `is_awake`."""

    def ended(self, run: Run) -> None:
        """Commit the last checkpoint of a run."""


class Writer(Chain):
    """The chain of an open device. Its next run starts with its next record."""

    def __init__(self, keeper: Keeper, new_run: Callable[[], Run]) -> None:
        self._keeper = keeper
        self._new_run = new_run
        self._run: Run | None = None

    @override
    def write(self, device: Device, lines: list[bytes], *, is_verification: bool) -> None:
        run = self._run
        if run is None:
            run = self._run = self._new_run()
        try:
            run.write(device, lines, is_verification=is_verification)
        except LineTorn, WriteTimedOut:
            # The log has a part of a record, or may still get a whole one that the run has not counted. A verifier accepts
            # such a line only before the start of a run, so the next record must start a new one.
            self.end_run()
            raise
        # The records of `audit verify` do not move the checkpoint, so there is nothing to commit after them.
        if not self._keeper.is_awake and not is_verification:
            self._keeper.wake()

    # Workers append to the same run (`shared_file.py`). They continue it from `position`, and `advance` then counts their
    # records.
    @override
    def position(self) -> tuple[str, bytes, Tail] | None:
        return None if self._run is None else (self._run.epoch, self._run.label, self._run.tail)

    @override
    def advance(self, tail: Tail) -> None:
        if self._run is not None:
            self._run.advance(tail)
            self._keeper.wake()

    @override
    def end_run(self, *, is_exact: bool = False) -> None:
        run, self._run = self._run, None
        if run is not None:
            run.end(is_exact=is_exact)
            self._keeper.ended(run)
