"""Whether the cluster has a recent backup away from its nodes. Snapshots on a node's own disk do not count.

Two things count: a running *archive*, which is a continuous backup in a bucket or directory, and a snapshot that somebody has
downloaded from a member.

A report shows the lack of a backup as a warning of its response. It is not one of the report's *findings*, because programs
count those and act on their paths.
"""

from typing import Final

from conclave.core.local_node import LocalNode
from conclave.core.state.view import StateView
from conclave.formats.durations import NANOSECONDS
from conclave.system.backup.archiving.service import summaries

AGE_HOURS_MAX: Final = 25
"""A daily backup may be an hour late."""


def backup_warning(node: LocalNode, view: StateView) -> str:
    """Return why there is no recent backup; empty if there is one."""
    since_seconds = view.wall_ns / NANOSECONDS - AGE_HOURS_MAX * 3600
    archives = summaries(node, view)
    times = [each.newest_seconds for each in archives if each.state == "running"]
    times += [peer.snapshots.downloaded_seconds for peer in node.membership.peers()]
    if any(seconds and seconds >= since_seconds for seconds in times):
        return ""
    stale = f"has nothing from the last {AGE_HOURS_MAX} hours"
    causes = []
    for archive in archives:
        problem = stale if archive.state == "running" else f"is {archive.state}"
        causes.append(f'The archive "{archive.name}" {problem}.')
    remedy = " ".join(causes) or "Set up an archive at sys/storage/raft/snapshot-auto/config/NAME."
    return f"This cluster has no recent off-site backup. {remedy}"
