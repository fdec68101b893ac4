"""Detects that a cluster has lost writes which its archive still has, as after `raft recover` or a start from an old disk.

An *archive* is a continuous backup: the log's entries in *segments*, and snapshots, which are called *bases*
(`storage/archive/segment.py`). A segment is *ahead* if it has this cluster's id, but ends with an entry that the log lacks.

The *buffer* has the recent entries in memory (`buffer.py`), so a recent segment is simply compared with it. But a restart
empties the buffer, and the archive may have been unreachable until then. So the leader also stores the *breaks* of the log:
the times without entries around each change of the term. If the log has no entry between 12:00:00 and 12:00:03, an archived
entry from 12:00:01 is a lost one. In a dict of breaks, each key is the start of a break, and its value is the end.

A primary also sends its breaks with each base. The archive may have lost the same entries as the primary, and then only a
secondary has them. By the breaks, that secondary finds out that it is ahead (`lacks`).
"""

from typing import Final

from msgspec import structs

from conclave.core.local_node import LocalNode
from conclave.core.state.local_records import store_fixed
from conclave.core.state.view import StateView
from conclave.storage.archive.segment import Header
from conclave.system.backup.archive_settings import (
    BREAKS_KEY,
    BREAKS_MAX,
    ArchiveSettings,
    read_archives,
    read_breaks,
    store_archives,
)
from conclave.system.backup.archiving.buffer import Buffer

_EVERYTHING_NS: Final = 2**63 - 1
"""As `abandoned_ns`, this gives up an archive's writes of any time. The archiver lowers that field as soon as the archive
continues the log, so that a later loss is noticed."""


def is_ahead(node: LocalNode, buffer: Buffer, settings: ArchiveSettings, header: Header) -> bool:
    """Tell whether a segment of this cluster ends with an entry that is not in this node's log."""
    time_ns = header.last.time_ns
    is_given_up = time_ns <= settings.abandoned_ns  # The loss of writes up to that time was accepted.
    if header.owner != node.membership.cluster_id or is_given_up or buffer.continues(header.last):
        return False
    # The buffer does not have the entry. Unless the entry is older than the buffer, that proves that the log lacks it.
    if header.last.index >= buffer.first_index or time_ns > buffer.first_time_ns:
        return True
    return is_in_break(time_ns, stored_breaks(node) | buffer.breaks)


def lacks(header: Header, time_ns: int) -> bool:
    """Tell whether the cluster that writes an archive has lost an entry, which the caller got from it earlier.

    Args:
        header: of a segment with a new base, which has the writer's breaks.
        time_ns: the cluster's time of that entry.
    """
    return time_ns > header.last.time_ns or is_in_break(time_ns, header.breaks or {})


def stored_breaks(node: LocalNode) -> dict[int, int]:
    return read_breaks(node.reading())


def is_in_break(time_ns: int, breaks: dict[int, int]) -> bool:
    return any(since_ns < time_ns < until_ns for since_ns, until_ns in breaks.items())


def store_breaks(buffer: Buffer, view: StateView) -> None:
    """Add the buffer's breaks to the stored ones, and keep the newest `BREAKS_MAX`."""
    stored = read_breaks(view)
    oldest_first = sorted((stored | buffer.breaks).items())
    breaks = dict(oldest_first[-BREAKS_MAX:])
    if breaks != stored:
        store_fixed(view, BREAKS_KEY, breaks)


def abandon_history(view: StateView) -> None:
    """Delete the stored breaks, and give up all writes that are archived so far.

    A secondary calls this when its time goes back to that of its primary. The segments that it has archived would then be
    from the future, and so look like lost writes.
    """
    store_fixed(view, BREAKS_KEY, None)
    archives = read_archives(view)
    store_archives(view, {name: structs.replace(it, abandoned_ns=_EVERYTHING_NS) for name, it in archives.items()})
