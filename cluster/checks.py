"""The table of everything that a node or a cluster can report about its health, each with its guide in the manual.

A row is a `Check`, and a check that fails is a *condition*. A condition is either a *fault*, which needs a repair, or a
*notice*, which only informs. `cluster/health.py` collects a node's own faults, and `status/judging.py` finds the rest.

Pure, and without libraries, because the one-file client conclave.pyz includes it.
"""

from enum import Enum, IntEnum, auto, unique
from typing import Final


class Severity(IntEnum):
    """The effect of a condition. Of two members, the one with the lower severity leads.

    Nodes send these numbers to each other, so the numbers never change.
    """

    WARNING = 0  # none: the node is healthy
    DEGRADED = 1  # it is unhealthy, and serves what it safely can
    UNAVAILABLE = 2  # it cannot serve clients
    FAILED = 3  # as the leader, it could not keep the cluster's data, or would harm it


class Kind(Enum):
    """Who finds a row of the table, and whether it needs a repair."""

    NODE = auto()  # a fault that a node reports about itself, in `sys/health` and in the metrics
    CLUSTER = auto()  # a fault that the package `status` finds
    NOTICE = auto()  # likewise, but no fault


def page_named(name: str) -> str:
    """Return the path of a guide. A name without a directory is that of a guide in `emergencies/`."""
    return f"docs/guides/{name}.md" if "/" in name else f"docs/guides/emergencies/{name}.md"


UNSEAL: Final = "conclave operator unseal"
_CLOCK: Final = "conclave read {at} sys/clock"
_READ: Final = "conclave read {at} {within} {subject}"
_REPLICATION: Final = "conclave operator replication status {at}"
_UPGRADE: Final = "conclave operator upgrade status {at}"
_ARCHIVE: Final = "conclave backup status {at} -name={subject}"
_LEASES: Final = "conclave read {at} {within} sys/leases type=irrevocable"
_OVERDUE: Final = "conclave report {at} {within} -kind=expired-secret -kind=overdue-secret"


@unique
class Check(Enum):
    """The table of conditions. The worst come first. A row has the arguments of `__init__`, in the order below.

    Attributes:
        label: its name in responses and metrics.
        severity: the effect of its failure.
        kind: who finds it, and whether it is a fault.
        page: the guide with its remedy. A row has the name that `page_named` takes.
        command: the next step, if one works and does no harm whatever the cause. `status/judging.py` drops or adapts it.
            `{at}` becomes the flag `-address`, `{within}` the flag `-namespace`, and `{subject}` the affected object, such as
            the name of an archive.
        alerts: the alert rules that lead to its page. A row separates them by spaces, and omits their prefix "Conclave".
    """

    STORE = "store", Severity.FAILED, Kind.NODE, "store-unavailable", "", "StoreUnavailable"
    LOG = "log", Severity.FAILED, Kind.NODE, "node-unhealthy", "", "NodeUnhealthy"
    STATE = "state", Severity.FAILED, Kind.NODE, "state-corrupt"
    STATE_AGREEMENT = "state_agreement", Severity.FAILED, Kind.NODE, "state-corrupt"
    CLOCK = "clock", Severity.FAILED, Kind.NODE, "clock-wrong", _CLOCK
    AUDIT = "audit", Severity.UNAVAILABLE, Kind.NODE, "audit-fails", "", "AuditFailure"
    NO_RESPONSE = "no_response", Severity.UNAVAILABLE, Kind.CLUSTER, "node-lost"
    NO_LEADER = "no_leader", Severity.UNAVAILABLE, Kind.CLUSTER, "no-leader", "", "NoActiveNode"
    REMOVED = "removed", Severity.UNAVAILABLE, Kind.CLUSTER, "node-lost"
    UNINITIALIZED = "uninitialized", Severity.UNAVAILABLE, Kind.CLUSTER, "cannot-join"
    OLD_VERSION = "old_version", Severity.UNAVAILABLE, Kind.CLUSTER, "node-lost"
    UNREACHABLE = "unreachable", Severity.UNAVAILABLE, Kind.CLUSTER, "node-lost", "", "MemberDown"
    SEALED = "sealed", Severity.UNAVAILABLE, Kind.CLUSTER, "sealed", f"{UNSEAL} {{at}}", "Sealed"
    AUTHORITY = "authority", Severity.DEGRADED, Kind.NODE, "node-unhealthy"
    CLUSTER_PORT = "cluster_port", Severity.DEGRADED, Kind.NODE, "node-unhealthy"
    DATA_DISK = "data_disk", Severity.DEGRADED, Kind.NODE, "node-unhealthy"
    FILE_DESCRIPTORS = "file_descriptors", Severity.DEGRADED, Kind.NODE, "node-unhealthy"
    LEADER_CONNECTION = "leader_connection", Severity.DEGRADED, Kind.NODE, "no-leader"
    LAGGING = "lagging", Severity.DEGRADED, Kind.CLUSTER, "node-unhealthy", "", "MemberUnhealthy"
    ARCHIVE = "archive", Severity.WARNING, Kind.NODE, "backup-fails", _ARCHIVE, "ArchiveFailing ArchivePaused"
    AUDIT_DEVICE = "audit_device", Severity.WARNING, Kind.NODE, "audit-fails", "", "AuditCheckpointsFail"
    CERTIFICATE = "certificate", Severity.WARNING, Kind.NODE, "node-unhealthy", "", "CertificateExpires"
    CLUSTER_TIME = "cluster_time", Severity.WARNING, Kind.NODE, "clock-wrong", _CLOCK
    CONNECTIONS = "connections", Severity.WARNING, Kind.NODE, "slow"
    DISK_SPACE = "disk_space", Severity.WARNING, Kind.NODE, "node-unhealthy", "", "DiskFills"
    JOIN = "join", Severity.WARNING, Kind.NODE, "cannot-join"
    LOST_WRITES = "lost_writes", Severity.WARNING, Kind.NODE, "restore", "conclave read {at} sys/take-over"
    OVERLOAD = "overload", Severity.WARNING, Kind.NODE, "slow", "", "SlowCommits WorkerRestarts"
    OWNERSHIP = "ownership", Severity.WARNING, Kind.NODE, "replication-fails", _REPLICATION
    REPLICATION = (
        "replication",
        Severity.WARNING,
        Kind.NODE,
        "replication-fails",
        _REPLICATION,
        "ReplicationFailing ReplicationMismatch",
    )
    SEAL_CONFIG = "seal_config", Severity.WARNING, Kind.NODE, "sealed"
    SNAPSHOTS = "snapshots", Severity.WARNING, Kind.NODE, "backup-fails"
    STORE_COMPACTION = "store_compaction", Severity.WARNING, Kind.NODE, "store-unavailable"
    BEHIND = "behind", Severity.WARNING, Kind.CLUSTER, "replication-fails", _REPLICATION, "ReplicationLag"
    ELECTIONS = "elections", Severity.WARNING, Kind.CLUSTER, "slow", "", "FrequentElections"
    LEASES = "leases", Severity.WARNING, Kind.CLUSTER, "external-system-fails", _LEASES, "IrrevocableLeases"
    OLD_ARCHIVE = "old_archive", Severity.WARNING, Kind.CLUSTER, "backup-fails", _ARCHIVE, "ArchiveStale"
    OLD_SNAPSHOT = "old_snapshot", Severity.WARNING, Kind.CLUSTER, "backup-fails", "", "SnapshotOverdue"
    OVERDUE = "overdue", Severity.WARNING, Kind.CLUSTER, "secrets-overdue", _OVERDUE, "SecretsOverdue"
    PROVIDER = "provider", Severity.WARNING, Kind.CLUSTER, "external-system-fails", _READ, "ProviderUnhealthy"
    ROTATION = "rotation", Severity.WARNING, Kind.CLUSTER, "external-system-fails", _READ, "RotationFails"
    SEAL = "seal", Severity.WARNING, Kind.CLUSTER, "sealed"
    TOKEN = "token", Severity.WARNING, Kind.CLUSTER, "locked-out"
    WEBHOOK = "webhook", Severity.WARNING, Kind.CLUSTER, "webhook-fails", _READ, "WebhookBehind WebhookMissedEvents"
    OTHER = "other", Severity.WARNING, Kind.CLUSTER, "node-unhealthy", "", "NodeWarning"
    NEW_KEYS = "new_keys", Severity.WARNING, Kind.NOTICE, "operate/leak", "conclave read {at} sys/rotate/all"
    UPGRADE = "upgrade", Severity.WARNING, Kind.NOTICE, "operate/upgrades", _UPGRADE
    VERSIONS = "versions", Severity.WARNING, Kind.NOTICE, "operate/upgrades"
    PAUSED_JOBS = "paused_jobs", Severity.WARNING, Kind.NOTICE, "operate/snapshots"
    IN_MEMORY = "in_memory", Severity.WARNING, Kind.NOTICE, "operate/health"
    NO_TOLERANCE = "no_tolerance", Severity.WARNING, Kind.NOTICE, "operate/health"
    NO_SNAPSHOT = "no_snapshot", Severity.WARNING, Kind.NOTICE, "operate/backups"
    NO_AUDIT = "no_audit", Severity.WARNING, Kind.NOTICE, "operate/audit"

    def __init__(
        self, label: str, severity: Severity, kind: Kind, page: str, command: str = "", alerts: str = ""
    ) -> None:
        self.label = label
        self.severity = severity
        self.kind = kind
        self.page = page_named(page)
        self.command = command
        self.alerts = tuple(f"Conclave{name}" for name in alerts.split())


NODE_CHECKS: Final = tuple(check for check in Check if check.kind is Kind.NODE)
_MAJORITY_LOST: Final = ("half or more of the Raft voters are gone for good", "majority-lost")
_ALL_LOST: Final = ("the cluster is gone for good, and you have backups", "restore")
_PRIMARY_LOST: Final = ("the primary is gone for good, and you have a secondary", "promote")
ALTERNATIVES: Final = {
    Check.NO_RESPONSE: (_PRIMARY_LOST, _ALL_LOST, _MAJORITY_LOST),
    Check.NO_LEADER: (_PRIMARY_LOST, _ALL_LOST, _MAJORITY_LOST),
    Check.UNINITIALIZED: (_ALL_LOST,),
    Check.JOIN: (_ALL_LOST,),
    Check.BEHIND: (_PRIMARY_LOST,),
    Check.REPLICATION: (_PRIMARY_LOST,),
}
"""Further guides for a check, each as a situation and the name of its page.

They apply only if nodes are lost for good, which no node can know. So the operator decides, and no command is suggested.
"""
