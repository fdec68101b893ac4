"""The interface of audit devices, which write records without interpreting them. `broker.py` opens them."""

from typing import Protocol


class DeviceFailed(Exception):
    """A record could not be written."""


class Device(Protocol):
    """Receives records, one line each."""

    def write(self, line: bytes) -> None:
        """Write a line.

        Raises:
            DeviceFailed: the line may not have been written completely.
        """

    def close(self) -> None:
        """Close the device."""
