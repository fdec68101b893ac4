"""Finds segments with this cluster's id whose entries its log lacks, as after `raft recover` or a start from an old disk.

The buffer proves that for the times that it covers. A restart loses it, and the archive may be unreachable until then. So the
leader stores the *breaks* of the log: the times without entries around each change of the term. A primary also sends them
with each base, because the archive may have lost the same entries, and then only a secondary has them.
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
"""The archiver lowers it as soon as an archive continues the log."""


def is_ahead(node: LocalNode, buffer: Buffer, settings: ArchiveSettings, header: Header) -> bool:
    """Tell whether a segment of this cluster ends with an entry that is not in this node's log."""
    time_ns = header.last.time_ns
    if header.owner != node.membership.cluster_id or time_ns <= settings.abandoned_ns or buffer.continues(header.last):
        return False
    if header.last.index >= buffer.first_index or time_ns > buffer.first_time_ns:
        return True
    return is_in_break(time_ns, stored_breaks(node) | buffer.breaks)


def lacks(header: Header, time_ns: int) -> bool:
    """Tell whether the owner of a segment with a new base has lost its earlier entry with this time."""
    return time_ns > header.last.time_ns or is_in_break(time_ns, header.breaks or {})


def stored_breaks(node: LocalNode) -> dict[int, int]:
    return read_breaks(node.reading())


def is_in_break(time_ns: int, breaks: dict[int, int]) -> bool:
    return any(since_ns < time_ns < until_ns for since_ns, until_ns in breaks.items())


def store_breaks(buffer: Buffer, view: StateView) -> None:
    """Add the buffer's breaks to the stored ones."""
    stored = read_breaks(view)
    if (breaks := dict(sorted((stored | buffer.breaks).items())[-BREAKS_MAX:])) != stored:
        store_fixed(view, BREAKS_KEY, breaks)


def abandon_history(view: StateView) -> None:
    """Give up the log so far, before its time goes back. Its segments would look like lost writes."""
    store_fixed(view, BREAKS_KEY, None)
    archives = read_archives(view)
    store_archives(view, {name: structs.replace(it, abandoned_ns=_EVERYTHING_NS) for name, it in archives.items()})
