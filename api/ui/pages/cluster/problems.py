"""Decides which warnings the cluster page shows, each with what to do. Pure. Text in `backticks` is shown as code."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from conclave.api.ui.filters import duration, sentence
from conclave.api.ui.pages.cluster.status import Condition, Replication, Status

SNAPSHOT_AGE_SECONDS_MAX: Final = 7 * 86_400
"""Without a schedule, an older snapshot is reported."""
SNAPSHOT_DELAY_SECONDS_MAX: Final = 3600
"""With a schedule, a snapshot is reported when its successor is this late."""
LAG_SECONDS_MAX: Final = 120
"""An idle primary writes a segment each minute."""
TOLERANT_VOTERS: Final = 3


class Problem(NamedTuple):
    """One warning.

    Attributes:
        kind: its cause; with `node_id`, unique on a page.
        node_id: the member that it is about, if any.
        is_urgent: clients are affected, or data is at risk now.
    """

    kind: str
    title: str
    remedy: str
    node_id: str = ""
    is_urgent: bool = False


def problems_of(status: Status, now_seconds: float) -> list[Problem]:
    """Return the warnings, the urgent ones first. Facts that the token may not read cause none."""
    found = [*_of_node(status), *_of_members(status), *_of_archives(status), *_of_replication(status.replication)]
    if status.is_in_memory:  # nothing else about durability matters then
        remedy = "All data is lost when this process stops. For real secrets, run a server with `raft` storage."
        found.append(Problem("in-memory", "Development mode: the data is in memory", remedy))
    elif status.members:
        found += [*_of_tolerance(status), *_of_snapshots(status, now_seconds)]
    if status.has_audit_device is False:
        remedy = "Nothing records who reads a secret. Add an `audit` block to the configuration of the nodes."
        found.append(Problem("no-audit", "No audit device", remedy))
    return sorted(found, key=lambda problem: not problem.is_urgent)


def _of_node(status: Status) -> Iterator[Problem]:
    if status.is_removed:
        remedy = "Use another node. To add this one again, wipe its data directory, and let it join."
        yield Problem("removed", "This node was removed from the cluster", remedy, is_urgent=True)
    elif not status.has_leader and not status.has_votes:
        remedy = "This node serves no requests until an unsealed node can write to the storage."
        yield Problem("no-leader", "The cluster has no leader", remedy, is_urgent=True)
    elif not status.has_leader:
        remedy = (
            "This node serves no requests until it reaches a majority of the voters. An election takes a moment; if this "
            "lasts, start the stopped nodes, and check the network between them."
        )
        yield Problem("no-leader", "The cluster has no leader", remedy, is_urgent=True)
    if not status.members and not status.is_removed:
        names_secondary = any(_of_replication(status.replication))
        conditions = (each for each in status.conditions if each.name != "replication" or not names_secondary)
        yield from (_of_condition(each, "") for each in conditions)
    if status.seal_warnings:
        yield Problem("seal", "The automatic seal has a problem", " ".join(map(sentence, status.seal_warnings)))


def _of_condition(condition: Condition, node_id: str) -> Problem:
    subject = f"Node {node_id}" if node_id else "This node"
    title = f"{subject} {'is unhealthy' if condition.is_fault else 'has a warning'} ({condition.name})"
    return Problem(condition.name, title, sentence(condition.message), node_id, is_urgent=condition.is_fault)


def _of_members(status: Status) -> Iterator[Problem]:
    names_archive = any(_of_archives(status))
    for member in status.members:
        name = member.node_id
        conditions = (each for each in member.conditions if each.name != "archive" or not names_archive)
        yield from (_of_condition(each, name) for each in conditions if member.is_reachable)
        if member.state == "unreachable":
            lost = "remove it, and let a new node join" if status.has_votes else "it leaves this list by itself"
            remedy = f"Start it, or check its network. If it is lost for good, {lost}."
            yield Problem("unreachable", f"Node {name} is unreachable", remedy, name, is_urgent=True)
        elif member.state == "sealed":
            remedy = "It replicates data, but serves no requests and cannot take over."
            yield Problem("sealed", f"Node {name} is sealed", remedy, name)
        elif member.state == "lagging":
            remedy = "A new or restarted node catches up by itself. If the lag grows, check its disk and its network."
            yield Problem("lagging", f"Node {name} is {member.lag:,} entries behind", remedy, name)
    releases = sorted({member.release for member in status.members if member.version})
    if len(releases) > 1:
        remedy = "Finish the upgrade, one node at a time and the leader last. New features wait for all nodes."
        yield Problem("versions", f"The nodes run different versions: {', '.join(releases)}", remedy)


def _of_tolerance(status: Status) -> Iterator[Problem]:
    if status.failure_tolerance:
        return
    if not status.has_votes:
        more = (
            "Start and unseal a second node"
            if status.is_ha
            else "More nodes need `raft` storage, or a store with `ha_enabled`"
        )
        yield Problem("no-tolerance", "No failure tolerance", f"The loss of one node stops the service. {more}.")
        return
    is_small = len(status.voters) < TOLERANT_VOTERS
    remedy = "Let more nodes join: three voters tolerate one failure." if is_small else "Repair the other voters first."
    yield Problem("no-tolerance", "No failure tolerance", f"The loss of one voter can stop the cluster. {remedy}")


def _of_archives(status: Status) -> Iterator[Problem]:
    for archive in status.archives:
        if archive.state != "running":
            name = archive.name
            risk = (
                "This cluster does not write to it" if archive.state == "paused" else "A disaster could lose new writes"
            )
            remedy = f"{risk}. For the reason, run `conclave read sys/storage/raft/snapshot-auto/status/{name}`."
            yield Problem(f"archive-{name}", f"The archive {name} is {archive.state}", remedy, is_urgent=True)


def _of_replication(replication: Replication) -> Iterator[Problem]:
    if not replication.is_secondary:  # a primary's problems are those of its archive
        return
    if replication.reason:
        yield Problem("not-following", "This secondary is not following", sentence(replication.reason), is_urgent=True)
    elif (lag_seconds := replication.lag_seconds or 0) > LAG_SECONDS_MAX:
        remedy = (
            "Check the primary and its archive. If the primary is lost, run `conclave operator replication promote`."
        )
        yield Problem("behind", f"This secondary is {duration(lag_seconds)} behind", remedy, is_urgent=True)


def _of_snapshots(status: Status, now_seconds: float) -> Iterator[Problem]:
    last, interval_seconds = status.last_snapshot, status.snapshot_interval_seconds
    if status.archives and not interval_seconds:  # they have their own warnings
        return
    schedule = "check the nodes with a schedule" if interval_seconds else "set up an archive"
    remedy = f"Only a backup restores a lost cluster. Download a snapshot now, and {schedule}."
    age_seconds_max = interval_seconds + SNAPSHOT_DELAY_SECONDS_MAX if interval_seconds else SNAPSHOT_AGE_SECONDS_MAX
    if last is None:
        yield Problem("no-snapshot", "No snapshot is known", remedy)
    elif (age_seconds := now_seconds - last.saved.timestamp()) > age_seconds_max:
        yield Problem("old-snapshot", f"The last snapshot is {duration(age_seconds)} old", remedy)
