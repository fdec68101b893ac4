"""The read access of the Raft core, the pure algorithm in this package, to the stored log.

The core never writes. It hands out each write as an `AppendJob` (`ready.py`), which the *driver* stores. That is the code
which connects the core to disk and network (`cluster/replication/driver.py`).
"""

from collections.abc import Sequence
from typing import Protocol

from conclave.cluster.raft.messages import ConfState, Entry, HardState, Snapshot, entry_size


class LogStorage(Protocol):
    """Read access to the stored log. Calls must be cheap: the core makes them in the middle of a step."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the stored term, vote and commit index, and the membership at `RaftConfig.applied`, not at the log's end."""

    def entries(self, lo: int, hi: int, max_bytes: int) -> Sequence[Entry]:
        """Return the entries of [lo, hi), up to `max_bytes` (by `entry_size`), but at least one.

        Raises:
            Compacted: `lo` is before the first index.
            NotInLog: `hi` is beyond the last entry.
        """

    def term(self, index: int) -> int:
        """Return the term of an entry in [first_index() - 1, last_index()].

        Raises:
            Compacted: `index` is before that range.
            NotInLog: `index` is after it.
        """

    def first_index(self) -> int:
        """Return the index of the first readable entry; last_index() + 1 in an empty log."""

    def last_index(self) -> int:
        """Return the index of the last entry; first_index() - 1 in an empty log."""

    def snapshot(self) -> Snapshot:
        """Return the newest snapshot that can be sent to a peer; its index is at least first_index() - 1.

        Raises:
            SnapshotTemporarilyUnavailable: none is available at the moment.
        """


def limit_size(entries: Sequence[Entry], max_bytes: int) -> Sequence[Entry]:
    """Return the longest prefix of at most `max_bytes`, but at least one entry if there is one."""
    total = 0
    for count, entry in enumerate(entries):
        total += entry_size(entry)
        if total > max_bytes and count:
            return entries[:count]
    return entries
