"""The interface of audit devices, which write records without interpreting them. `broker.py` opens them."""

from typing import Protocol

type Tail = tuple[int, bytes]
"""The number and the MAC of the last record of a run; `Chain` explains runs."""


class DeviceFailed(Exception):
    """A record could not be written."""


class LineTorn(DeviceFailed):
    """The write has failed midway, so a part of the record stays in the log."""


class DeviceBusy(DeviceFailed):
    """The device is connecting, or its reader is behind. That is no fault yet, because clients can cause it."""


class WriteTimedOut(DeviceBusy):
    """The write has not finished in time. The record may still reach the log."""


class Device(Protocol):
    """Receives records, one line each."""

    def write(self, line: bytes) -> None:
        """Write one record with its line break. A regular file also takes several at once, as `joined` returns them.

        Raises:
            DeviceFailed: the line may not have been written completely.
        """

    def check(self, *, has_failed: bool) -> None:
        """Check that a record could be written, without writing one.

        Args:
            has_failed: whether the device is currently failing. The check may then be stricter.

        Raises:
            DeviceBusy: the result is not known yet.
            DeviceFailed: a record could not be written.
        """

    def close(self) -> None:
        """Close the device."""


class Chain(Protocol):
    """Links the records of one device by MACs, so that a missing or changed record can be detected (`chain/writer.py`).

    A *run* is an uninterrupted series of numbered records. Its *checkpoint* is committed to the cluster, and tells a
    verifier up to which record the log must reach.
    """

    def write(self, device: Device, lines: list[bytes], *, is_verification: bool) -> None:
        """Write records with their links; raises like `Device.write`.

        Args:
            device: receives the linked records.
            lines: the records, each a JSON object.
            is_verification: the records are about a request of `audit verify`. They are linked, but do not move the
                checkpoint. Otherwise verifying a copy of the log would itself make that copy incomplete.
        """

    def position(self) -> tuple[str, bytes, Tail] | None:
        """Return the epoch, the label and the tail of the present run, for a worker that continues it.

        The epoch identifies the key of the run's MACs (`storage/barrier/derived_keys.py`). The label names the run in its
        records, as `<log>.<node>.<run>`. The result is None between two runs.
        """

    def advance(self, tail: Tail) -> None:
        """Count the records that workers have added to the present run."""

    def end_run(self, *, is_exact: bool = False) -> None:
        """End the present run. The next record starts a new one.

        Args:
            is_exact: the log certainly has no record of this run after the tail, so the checkpoint is marked as final.
                That is not certain if a write has timed out, or a worker hangs in one: its record may still arrive.
        """


def joined(lines: list[bytes], prefix: bytes) -> bytes:
    """Return records as one text, each with its line break.

    A device puts its configured `prefix` only before the start of a write. So the text has it before each later record.
    """
    return (b"\n" + prefix).join(lines) + b"\n"
