"""Decides which faults and notices a cluster has. Unknown facts cause none, and one cause gives one fault.

A *fault* makes the cluster's state "faulty". A *notice* does not: it is only advice, or a restart may explain it. Each
`Check` is a row of the table in `cluster/checks.py`, which also has the command that helps.

The input is a `Status` (`facts.py`), with the facts that one node has given. Among them are *conditions*: the checks that
fail on a node, as that node reports them itself. The output is a list of `Problem`s (`problems.py`). `can_wait` turns a
problem into a notice. `step` replaces the command from the table: None keeps that command, and "" offers none.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any, Final

from conclave.cluster.checks import UNSEAL, Check, Kind
from conclave.formats.durations import format_duration
from conclave.formats.typed_json import plain
from conclave.status.facts import Condition, Member, Replication, Status
from conclave.status.problems import Problem

GRACE_SECONDS: Final = 30
"""A restart may keep a member unreachable, sealed or lagging for this long."""
ARCHIVE_AGE_SECONDS_MAX: Final = 25 * 3600
"""An archive with nothing newer is reported, as in the alert rule for archives."""
SNAPSHOT_AGE_SECONDS_MAX: Final = 7 * 86_400
"""Without a schedule, an older snapshot is reported."""
SNAPSHOT_DELAY_SECONDS_MAX: Final = 3600
"""With a schedule, a snapshot is reported when its successor is this late."""
LAG_SECONDS_MAX: Final = 120
"""A secondary that lags more is reported. Even an idle primary writes several segments to its archive in this time."""
TOLERANT_VOTERS: Final = 3
"""The fewest voters that tolerate a failure."""

_EFFECTS: Final = {
    Check.STORE: (Check.NO_LEADER, Check.LEADER_CONNECTION, Check.UNINITIALIZED, Check.STORE_COMPACTION),
    Check.LOG: (Check.DATA_DISK, Check.DISK_SPACE, Check.LEADER_CONNECTION, Check.NO_LEADER, Check.OVERLOAD),
    Check.STATE: (Check.STATE_AGREEMENT,),
    Check.CLOCK: (Check.CLUSTER_TIME,),
    Check.NO_LEADER: (Check.LEADER_CONNECTION,),
    Check.OLD_VERSION: (Check.UNREACHABLE, Check.SEALED, Check.LAGGING, Check.LEADER_CONNECTION, Check.VERSIONS),
    Check.SEALED: (Check.LEADER_CONNECTION, Check.SEAL_CONFIG),
    Check.AUTHORITY: (Check.NO_LEADER, Check.LEADER_CONNECTION),
    Check.DATA_DISK: (Check.DISK_SPACE,),
    Check.FILE_DESCRIPTORS: (Check.CONNECTIONS, Check.OVERLOAD),
    Check.CONNECTIONS: (Check.OVERLOAD,),
    Check.JOIN: (Check.UNINITIALIZED, Check.SEALED, Check.NO_LEADER, Check.LEADER_CONNECTION),
    Check.LOST_WRITES: (Check.ARCHIVE, Check.OWNERSHIP, Check.ROTATION, Check.TOKEN),
    Check.OWNERSHIP: (Check.ROTATION,),
    Check.SNAPSHOTS: (Check.OLD_SNAPSHOT,),
}
"""Each cause with its effects. A fault hides its effects on the same node, and on the cluster as a whole."""
_WHILE_STARTING: Final = (Check.STORE.label, Check.LEADER_CONNECTION.label, Check.JOIN.label)
"""The conditions that are normal for a member that is restarting."""
_WITHOUT_TOKEN: Final = (Check.BEHIND, Check.OWNERSHIP, Check.REPLICATION, Check.TOKEN)
"""Their commands work without a token."""


def problems_of(status: Status, now_seconds: float) -> list[Problem]:
    """Return the faults, and then the notices, each in the order of the table."""
    found = [*_of_node(status), *_of_members(status), *_of_archives(status, now_seconds)]
    found += [*_of_replication(status.replication), *_of_setup(status, now_seconds), *status.reported]
    # A problem that is already found has more details than the condition of the same name.
    explained = {each.name for each in found}
    found += [each for each in _of_conditions(status) if each.name not in explained]
    without_effects = [each for each in found if not any(_explains(other, each) for other in found)]
    causes = _merged(without_effects)
    causes.sort(key=lambda each: (not each.is_fault, list(Check).index(each.check)))
    return [_completed(each, status) for each in causes]


def verdict_of(status: Status, now_seconds: float) -> dict[str, Any]:
    """Return what the route and the command show."""
    problems = problems_of(status, now_seconds)
    faults = [each.document() for each in problems if each.is_fault]
    if faults:
        state = "faulty"
    elif status.unchecked:
        state = "unknown"
    elif all(each.state in ("leader", "standby") for each in status.members):
        state = "healthy"
    else:
        state = "settling"
    return {
        "state": state,
        "faults": faults,
        "notices": [each.document() for each in problems if not each.is_fault],
        "unchecked": status.unchecked,
        "members": [plain(each) | {"state": each.state} for each in status.members],
        "archives": plain(status.archives),
        "replication": plain(status.replication),
    }


def _completed(problem: Problem, status: Status) -> Problem:
    """Give a problem the command that helps, and the address for that command."""
    # Only unsealing is sent to the member's own address. Other commands keep the address that the client has used, because
    # they send the client's token, which another address may not get.
    if problem.check is Check.SEALED:
        return _with_unsealing(problem, status)
    cause = problem.cause
    if problem.check in (Check.AUDIT, Check.AUDIT_DEVICE):
        for node in problem.nodes:
            if node in status.failed_devices:
                cause += f". Failing on {node}: {', '.join(status.failed_devices[node])}"
    # If this client could not check everything, it is offered only the commands that work without a token.
    needs_token = problem.check not in _WITHOUT_TOKEN
    step = "" if status.unchecked and needs_token else problem.step
    return replace(problem, cause=cause, address=status.address, step=step)


def _with_unsealing(problem: Problem, status: Status) -> Problem:
    """Give a sealed node the command that unseals it: from here if possible, or else on its own machine.

    There is no command if key shares would not help, as when the key service of an automatic seal fails.
    """
    member = next((each for each in status.members if each.node_id == problem.node_id), None)
    if member is None:  # The problem is about the node that the client has asked.
        conditions = status.conditions
        is_migrating = status.is_migrating
        key_service_may_fail = bool(status.seal_warnings)
    else:
        conditions = member.conditions
        is_migrating = False
        key_service_may_fail = status.has_automatic_seal
    # These messages are the node's own texts (`system/lifecycle/unseal/unsealer.py`, `server/early_warnings.py`).
    # `seal_message` is empty unless its configured seal differs from that of the state. The first row that fits applies:
    #
    #   the member has no API address, or an expired certificate     no command
    #   a migration to another seal is due                           `operator unseal -migrate`
    #   its seal differs otherwise, or a key service may be failing  no command
    #   otherwise                                                    `operator unseal`
    messages = {each.name: each.message for each in conditions}
    seal_message = messages.get(Check.SEAL_CONFIG.label, "")
    certificate_message = messages.get(Check.CERTIFICATE.label, "")
    cause = seal_message or problem.cause
    step = Check.SEALED.command
    if member and "is temporary" in certificate_message:
        cause = f"{cause.rstrip('.')}. Only its own machine trusts its certificate, so unseal it there."
        step = UNSEAL  # This command has no address.
    if "-migrate" in seal_message or is_migrating:
        step += " -migrate"
    elif seal_message or key_service_may_fail:
        step = ""
    if member and (not member.api_address or "has expired" in certificate_message):  # No client could connect.
        step = ""
    return replace(problem, cause=cause, step=step, address=problem.address or status.address)


def _explains(cause: Problem, effect: Problem) -> bool:
    return cause.is_fault and effect.check in _EFFECTS.get(cause.check, ()) and effect.nodes in ((), cause.nodes)


def _merged(problems: Iterable[Problem]) -> list[Problem]:
    """Combine a condition that several members have for the same reason."""
    merged: dict[object, Problem] = {}
    for each in problems:
        is_about_member = bool(each.nodes) and each.check.kind is Kind.NODE
        # Any other problem is its own key, so that only exact duplicates are dropped.
        key = (each.name, each.cause, each.can_wait) if is_about_member else each
        first = merged.setdefault(key, each)
        if first != each:
            nodes = first.nodes + each.nodes
            merged[key] = replace(first, nodes=nodes, title=f"Nodes {', '.join(nodes)} report {each.name}")
    return list(merged.values())


def _of_node(status: Status) -> Iterator[Problem]:
    warnings = "; ".join(status.seal_warnings)
    if status.is_removed:
        remedy = "Use another node. To add this one again, wipe its data directory, and let it join."
        yield Problem(Check.REMOVED.label, "This node was removed from the cluster", remedy)
        return
    if not status.is_initialized:
        remedy = "It has not joined a cluster. Initialise it only if it is the first node of a new one."
        yield Problem(Check.UNINITIALIZED.label, "This node is not initialised", warnings or remedy)
    elif status.is_sealed:
        yield Problem(Check.SEALED.label, "This node is sealed", warnings or "It was restarted, or somebody sealed it.")
    elif warnings:
        yield Problem(Check.SEAL.label, "The automatic seal has a problem", warnings)
    # A missing leader may be just an election. It becomes a fault once the node reports this condition.
    is_lasting = any(each.name == Check.LEADER_CONNECTION.label for each in status.conditions)
    if not status.has_leader and not status.is_sealed:  # A sealed node may need its keys to reach the others.
        remedy = (
            "This node serves no requests until it reaches a majority of the voters. An election takes a moment; if this "
            "lasts, start the stopped nodes, and check the network between them."
            if status.has_votes  # true with Raft, and false on an external store
            else "This node serves no requests until an unsealed node can write to the storage."
        )
        yield Problem(Check.NO_LEADER.label, "The cluster has no leader", remedy, can_wait=not is_lasting)


def _of_conditions(status: Status) -> Iterator[Problem]:
    announced = set()
    for member in status.members:
        if not member.is_reachable:
            continue
        for each in member.conditions:
            announced.add(each.name)
            can_wait = each.name in _WHILE_STARTING and _may_be_restarting(member, status)
            problem = _of_condition(each, f"Node {member.node_id}")
            yield _about(member, problem, can_wait=can_wait or problem.can_wait)
    if not status.is_removed:
        yield from (_of_condition(each, "This node") for each in status.conditions if each.name not in announced)


def _of_condition(condition: Condition, node: str) -> Problem:
    title = f"{node} {'is unhealthy' if condition.is_fault else 'has a warning'} ({condition.name})"
    return Problem(condition.name, title, condition.message, can_wait=condition.name == Check.SEAL_CONFIG.label)


def _about(member: Member, problem: Problem, *, can_wait: bool) -> Problem:
    return replace(problem, nodes=(member.node_id,), address=member.api_address, can_wait=can_wait)


def _may_be_restarting(member: Member, status: Status) -> bool:
    """Tell whether a member's trouble is known to be recent, while some voter is healthy."""
    is_unknown = member.unhealthy_seconds is None and member.last_contact_ms is None
    is_served = any(voter.state in ("leader", "standby") for voter in status.voters)
    seconds = max(member.unhealthy_seconds or 0, (member.last_contact_ms or 0) / 1000)
    return is_served and not is_unknown and seconds < GRACE_SECONDS


def _of_members(status: Status) -> Iterator[Problem]:
    lost = "remove it, and let a new node join" if status.has_votes else "start another node"
    remedies = {
        Check.UNREACHABLE.label: f"Start it, or check its network. If it is lost for good, {lost}.",
        Check.SEALED.label: "It replicates data, but serves no requests and cannot take over.",
        Check.LAGGING.label: "A restarted node catches up by itself. If the lag grows, check its disk and its network.",
    }
    for member in status.members:
        # The states "unreachable", "sealed" and "lagging" are also the labels of their checks.
        if remedy := remedies.get(member.state):
            state = f"{member.lag:,} entries behind" if member.state == "lagging" else member.state
            can_wait = _may_be_restarting(member, status)
            cause = "That is normal during a restart, but not if it lasts." if can_wait else remedy
            yield _about(member, Problem(member.state, f"Node {member.node_id} is {state}", cause), can_wait=can_wait)
    releases = sorted({member.release for member in status.members if member.version})
    if len(releases) > 1:
        remedy = "Finish the upgrade, one node at a time and the leader last. New features wait for all nodes."
        yield Problem(Check.VERSIONS.label, f"The nodes run different versions: {', '.join(releases)}", remedy)


def _of_setup(status: Status, now_seconds: float) -> Iterator[Problem]:
    if status.is_in_memory:  # nothing else about durability matters then
        remedy = "All data is lost when this process stops. For real secrets, run a server with `raft` storage."
        yield Problem(Check.IN_MEMORY.label, "Development mode: the data is in memory", remedy)
    elif status.members:
        yield from _of_tolerance(status)
        yield from _of_snapshots(status, now_seconds)
    if status.has_audit_device is False and not status.replication.is_secondary:  # A secondary opens none.
        remedy = "Nothing records who reads a secret. Add an `audit` block to the configuration of the nodes."
        yield Problem(Check.NO_AUDIT.label, "No audit device", remedy)
    if status.has_paused_jobs:
        effect = "This node changes nothing in external systems, and sends no webhooks."
        yield Problem(Check.PAUSED_JOBS.label, "pause_jobs is set", effect)


def _of_tolerance(status: Status) -> Iterator[Problem]:
    if status.failure_tolerance:
        return
    if not status.has_votes:
        more = "More nodes need `raft` storage, or a store with `ha_enabled`."
        remedy = "Start and unseal a second node." if status.is_ha else more
    elif len(status.voters) < TOLERANT_VOTERS:
        remedy = "Let more nodes join: three voters tolerate one failure."
    else:
        remedy = "Stop none until all voters are healthy."
    yield Problem(Check.NO_TOLERANCE.label, "No failure tolerance", f"The loss of one node stops the service. {remedy}")


def _of_archives(status: Status, now_seconds: float) -> Iterator[Problem]:
    for archive in status.archives:
        name = archive.name
        risk = archive.reason or "A disaster could lose new writes."
        if archive.state in ("failing", "paused"):
            yield Problem(Check.ARCHIVE.label, f"The archive {name} is {archive.state}", risk, subject=name)
        elif archive.newest_time and now_seconds - archive.newest_time.timestamp() > ARCHIVE_AGE_SECONDS_MAX:
            yield Problem(Check.OLD_ARCHIVE.label, f"The archive {name} has nothing recent", risk, subject=name)


def _of_replication(replication: Replication) -> Iterator[Problem]:
    if not replication.is_secondary:  # a primary's problems are those of its archive
        return
    if replication.reason:
        yield Problem(Check.REPLICATION.label, "This secondary is not following", replication.reason)
    elif (lag_seconds := int(replication.lag_seconds or 0)) > LAG_SECONDS_MAX:
        cause = "The primary may be down, or unable to write its archive."
        yield Problem(Check.BEHIND.label, f"This secondary is {format_duration(lag_seconds)} behind", cause)


def _of_snapshots(status: Status, now_seconds: float) -> Iterator[Problem]:
    last = status.last_snapshot
    interval_seconds = status.snapshot_interval_seconds
    is_judged_elsewhere = bool(status.archives) or status.replication.is_secondary
    if is_judged_elsewhere and not interval_seconds:  # See `_of_archives` and `_of_replication`.
        return
    schedule = "check the nodes with a schedule" if interval_seconds else "run `conclave backup enable URL`"
    remedy = f"Only a backup restores a lost cluster. Download a snapshot now, and {schedule}."
    age_seconds_max = interval_seconds + SNAPSHOT_DELAY_SECONDS_MAX if interval_seconds else SNAPSHOT_AGE_SECONDS_MAX
    if last is None:
        yield Problem(Check.NO_SNAPSHOT.label, "No snapshot is known", remedy)
    elif (age_seconds := now_seconds - last.saved.timestamp()) > age_seconds_max:
        title = f"The last snapshot is {format_duration(int(age_seconds))} old"
        # It is a fault only if a schedule should have saved a newer one.
        yield Problem(Check.OLD_SNAPSHOT.label, title, remedy, can_wait=not interval_seconds)
