"""The health of one node: every part reports its faults here, and everything that shows health reads them here. Pure.

A `Check` that fails is a `Condition` until its part reports that it passes again. Nodes announce their conditions to each
other, so each knows which member is fit to lead (docs/internals/adr/0035-node-health.md).
"""

from collections.abc import Callable, Iterable
from enum import Enum, IntEnum, auto, unique
from typing import Final

from msgspec import Struct

NO_LEADER: Final = (
    "this node has no connection to a leader; check the other nodes, and the network to their cluster ports"
)


class Severity(IntEnum):
    """The effect of a condition. Of two members, the one with the lower severity leads. Sent: the numbers never change."""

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
    """Return the path of a guide; it is an emergency unless the name has a directory."""
    return f"docs/guides/{name}.md" if "/" in name else f"docs/guides/emergencies/{name}.md"


_LOG: Final = "journalctl -u conclave -n 50"
_STATUS: Final = "conclave status {at}"
_CLOCK: Final = "conclave read {at} sys/clock"
_READ: Final = "conclave read {at} {within} {subject}"
_REPLICATION: Final = "conclave operator replication status {at}"
_UPGRADE: Final = "conclave operator upgrade status {at}"
_ARCHIVE: Final = "conclave backup status {at} -name={subject}"
_LEASES: Final = "conclave read {at} {within} sys/leases type=irrevocable"
_OVERDUE: Final = "conclave report {at} {within} -kind=expired-secret -kind=overdue-secret"


@unique
class Check(Enum):
    """The table of conditions. The worst come first.

    Attributes:
        label: its name in responses and metrics.
        severity: the effect of its failure.
        page: its remedy in the manual.
        command: the next step, which must do no harm whatever the cause. `Problem.command` fills in the names.
        alerts: the alert rules that lead to its page.
    """

    STORE = "store", Severity.FAILED, Kind.NODE, "store-unavailable", _LOG, "StoreUnavailable"
    LOG = "log", Severity.FAILED, Kind.NODE, "node-unhealthy", _LOG, "NodeUnhealthy"
    STATE = "state", Severity.FAILED, Kind.NODE, "state-corrupt", _LOG
    STATE_AGREEMENT = "state_agreement", Severity.FAILED, Kind.NODE, "state-corrupt", _LOG
    CLOCK = "clock", Severity.FAILED, Kind.NODE, "clock-wrong", _CLOCK
    AUDIT = "audit", Severity.UNAVAILABLE, Kind.NODE, "audit-fails", _LOG, "AuditFailure"
    NO_RESPONSE = "no_response", Severity.UNAVAILABLE, Kind.CLUSTER, "node-lost", _LOG
    NO_LEADER = "no_leader", Severity.UNAVAILABLE, Kind.CLUSTER, "no-leader", _LOG, "NoActiveNode"
    REMOVED = "removed", Severity.UNAVAILABLE, Kind.CLUSTER, "node-lost", _LOG
    UNINITIALIZED = "uninitialized", Severity.UNAVAILABLE, Kind.CLUSTER, "cannot-join", _LOG
    OLD_VERSION = "old_version", Severity.UNAVAILABLE, Kind.CLUSTER, "node-lost", _UPGRADE
    UNREACHABLE = "unreachable", Severity.UNAVAILABLE, Kind.CLUSTER, "node-lost", _STATUS, "MemberDown"
    SEALED = "sealed", Severity.UNAVAILABLE, Kind.CLUSTER, "sealed", "conclave operator unseal {at}", "Sealed"
    AUTHORITY = "authority", Severity.DEGRADED, Kind.NODE, "node-unhealthy", _LOG
    CLUSTER_PORT = "cluster_port", Severity.DEGRADED, Kind.NODE, "node-unhealthy", _LOG
    DATA_DISK = "data_disk", Severity.DEGRADED, Kind.NODE, "node-unhealthy", "df -h"
    FILE_DESCRIPTORS = "file_descriptors", Severity.DEGRADED, Kind.NODE, "node-unhealthy", _LOG
    LEADER_CONNECTION = "leader_connection", Severity.DEGRADED, Kind.NODE, "no-leader", _LOG
    LAGGING = "lagging", Severity.DEGRADED, Kind.CLUSTER, "node-unhealthy", _STATUS, "MemberUnhealthy"
    ARCHIVE = "archive", Severity.WARNING, Kind.NODE, "backup-fails", _ARCHIVE, "ArchiveFailing ArchivePaused"
    AUDIT_DEVICE = "audit_device", Severity.WARNING, Kind.NODE, "audit-fails", _LOG, "AuditCheckpointsFail"
    CERTIFICATE = "certificate", Severity.WARNING, Kind.NODE, "node-unhealthy", _LOG, "CertificateExpires"
    CLUSTER_TIME = "cluster_time", Severity.WARNING, Kind.NODE, "clock-wrong", _CLOCK
    CONNECTIONS = "connections", Severity.WARNING, Kind.NODE, "slow", _LOG
    DISK_SPACE = "disk_space", Severity.WARNING, Kind.NODE, "node-unhealthy", "df -h", "DiskFills"
    JOIN = "join", Severity.WARNING, Kind.NODE, "cannot-join", _LOG
    LOST_WRITES = "lost_writes", Severity.WARNING, Kind.NODE, "restore", "conclave read {at} sys/take-over"
    OVERLOAD = "overload", Severity.WARNING, Kind.NODE, "slow", _LOG, "SlowCommits WorkerRestarts"
    OWNERSHIP = "ownership", Severity.WARNING, Kind.NODE, "replication-fails", _REPLICATION
    REPLICATION = (
        "replication",
        Severity.WARNING,
        Kind.NODE,
        "replication-fails",
        _REPLICATION,
        "ReplicationFailing ReplicationMismatch",
    )
    SNAPSHOTS = "snapshots", Severity.WARNING, Kind.NODE, "backup-fails", _LOG
    STORE_COMPACTION = "store_compaction", Severity.WARNING, Kind.NODE, "store-unavailable", _LOG
    BEHIND = "behind", Severity.WARNING, Kind.CLUSTER, "replication-fails", _REPLICATION, "ReplicationLag"
    ELECTIONS = "elections", Severity.WARNING, Kind.CLUSTER, "slow", _LOG, "FrequentElections"
    LEASES = "leases", Severity.WARNING, Kind.CLUSTER, "external-system-fails", _LEASES, "IrrevocableLeases"
    OLD_ARCHIVE = "old_archive", Severity.WARNING, Kind.CLUSTER, "backup-fails", _ARCHIVE, "ArchiveStale"
    OLD_SNAPSHOT = "old_snapshot", Severity.WARNING, Kind.CLUSTER, "backup-fails", _LOG, "SnapshotOverdue"
    OVERDUE = "overdue", Severity.WARNING, Kind.CLUSTER, "secrets-overdue", _OVERDUE, "SecretsOverdue"
    PROVIDER = "provider", Severity.WARNING, Kind.CLUSTER, "external-system-fails", _READ, "ProviderUnhealthy"
    ROTATION = "rotation", Severity.WARNING, Kind.CLUSTER, "external-system-fails", _READ, "RotationFails"
    SEAL = "seal", Severity.WARNING, Kind.CLUSTER, "sealed", _LOG
    TOKEN = "token", Severity.WARNING, Kind.CLUSTER, "locked-out", "conclave login {at}"
    WEBHOOK = "webhook", Severity.WARNING, Kind.CLUSTER, "webhook-fails", _READ, "WebhookBehind WebhookMissedEvents"
    OTHER = "other", Severity.WARNING, Kind.CLUSTER, "node-unhealthy", _STATUS, "NodeWarning"
    NEW_KEYS = "new_keys", Severity.WARNING, Kind.NOTICE, "operate/leak", "conclave read {at} sys/rotate/all"
    UPGRADE = "upgrade", Severity.WARNING, Kind.NOTICE, "operate/upgrades", _UPGRADE
    VERSIONS = "versions", Severity.WARNING, Kind.NOTICE, "operate/upgrades", ""
    PAUSED_JOBS = "paused_jobs", Severity.WARNING, Kind.NOTICE, "operate/snapshots", ""
    IN_MEMORY = "in_memory", Severity.WARNING, Kind.NOTICE, "operate/health", ""
    NO_TOLERANCE = "no_tolerance", Severity.WARNING, Kind.NOTICE, "operate/health", ""
    NO_SNAPSHOT = "no_snapshot", Severity.WARNING, Kind.NOTICE, "operate/backups", ""
    NO_AUDIT = "no_audit", Severity.WARNING, Kind.NOTICE, "operate/audit", ""

    def __init__(self, label: str, severity: Severity, kind: Kind, page: str, command: str, alerts: str = "") -> None:
        self.label = label
        self.severity = severity
        self.kind = kind
        self.page = page_named(page)
        self.command = command
        self.alerts = tuple(f"Conclave{name}" for name in alerts.split())

    def failing(self, message: str) -> "Condition":
        """Return the condition for a failure of this check."""
        return Condition(self.label, self.severity, message)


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
"""No node can know whether another will return. So these pages are offered with their case, and without a command."""


class Condition(Struct, array_like=True, frozen=True):
    """A check that fails. Sent: new fields go last, and a newer member may send an unknown name."""

    name: str
    severity: Severity
    message: str

    def document(self) -> dict[str, str]:
        """Return it as the API shows it."""
        return {"name": self.name, "severity": self.severity.name.lower(), "message": self.message}


class Health:
    """The conditions of this node. Every method runs on the event loop.

    Attributes:
        conditions: the worst first.
    """

    def __init__(self) -> None:
        self.conditions: tuple[Condition, ...] = ()
        self._messages: dict[str, str] = {}
        self._subscribers: list[Callable[[], None]] = []

    def report(self, check: Check, message: str) -> None:
        """Set the result of a check. Repeating a result has no effect.

        Args:
            message: the cause, and what to do; empty if the check passes. Clients without a token can read it.
        """
        if message == self.message(check):
            return
        self._messages[check.label] = message
        self.conditions = tuple(each.failing(text) for each in NODE_CHECKS if (text := self.message(each)))
        for subscriber in tuple(self._subscribers):
            subscriber()

    def message(self, check: Check) -> str:
        """Return why a check fails; empty if it passes."""
        return self._messages.get(check.label, "")

    @property
    def fault(self) -> str:
        """Why this node is unhealthy; empty if it is healthy."""
        return fault_of(self.conditions)

    def subscribe(self, subscriber: Callable[[], None]) -> None:
        """Call a function after each change of the conditions."""
        self._subscribers.append(subscriber)


class LeaderWatch:
    """Reports a missing connection to the leader, once that has lasted longer than an election may take."""

    def __init__(self, health: Health, seconds_max: float) -> None:
        self._health = health
        self._seconds_max = seconds_max
        self._missing_since: float | None = None

    def observe(self, now: float, *, is_connected: bool, finding: str = "") -> None:
        """Note the state of the connection, at a time of the monotone clock. A `finding` is reported at once."""
        since = now if is_connected or self._missing_since is None else self._missing_since
        self._missing_since = None if is_connected else since
        self._health.report(Check.LEADER_CONNECTION, finding or (NO_LEADER if now - since > self._seconds_max else ""))


def fault_of(conditions: Iterable[Condition]) -> str:
    """Return the message of the first condition that makes a node unhealthy; empty if there is none."""
    return next((each.message for each in conditions if each.severity is not Severity.WARNING), "")
