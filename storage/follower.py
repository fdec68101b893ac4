"""The interface of a cache that follows the keys of one directory. It has nothing to do with a follower in Raft.

The *overlay* (`state/overlay.py`) applies committed entries in memory. It tells each cache in `Overlay.followers` about the
changes in the cache's *directory*: the keys with one 16-byte prefix.
"""

from typing import Protocol


class Follower(Protocol):
    """Learns of every committed change of a directory, in order. It is called inside `Overlay.apply`, and must not raise."""

    def note_put(self, key: bytes) -> None:
        """Note that a record was written."""

    def note_delete(self, key: bytes) -> None:
        """Note that a record was deleted; it may not have existed."""

    def reset(self) -> None:
        """Note that another state has replaced all records."""
