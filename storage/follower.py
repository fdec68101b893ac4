"""The interface between the overlay and a cache that follows the keys of one directory."""

from typing import Protocol


class Follower(Protocol):
    """Learns of every committed change of a directory, in order. It is called inside `Overlay.apply`, and must not raise."""

    def note_put(self, key: bytes) -> None:
        """Note that a record was written."""

    def note_delete(self, key: bytes) -> None:
        """Note that a record was deleted; it may not have existed."""

    def reset(self) -> None:
        """Note that another state has replaced all records."""
