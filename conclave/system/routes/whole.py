"""The engine of `sys/` with all its operations."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from conclave.core.routing.places import Places
from conclave.system.backup.archiving.service import Archives
from conclave.system.backup.recovery.service import Recovery
from conclave.system.backup.snapshots import Snapshots
from conclave.system.events.operations import EventOperations
from conclave.system.lifecycle import Lifecycle
from conclave.system.replication.service import Replication
from conclave.system.reports.operations import ReportOperations
from conclave.system.reports.service import Reporting
from conclave.system.routes.absent import AbsentOperations
from conclave.system.routes.activity import ActivityOperations
from conclave.system.routes.archives import ArchiveOperations
from conclave.system.routes.audit import AuditOperations
from conclave.system.routes.billing import BillingOperations
from conclave.system.routes.ceremonies import CeremonyOperations
from conclave.system.routes.clock import ClockOperations
from conclave.system.routes.configuration import ConfigurationOperations
from conclave.system.routes.control_groups import ControlGroupOperations
from conclave.system.routes.explanations import ExplainOperations
from conclave.system.routes.health import HealthOperations
from conclave.system.routes.imports import ImportOperations
from conclave.system.routes.inspection import InspectionOperations
from conclave.system.routes.keyring import KeyringOperations
from conclave.system.routes.leases import LeaseOperations
from conclave.system.routes.loaded_snapshots import LoadedSnapshotOperations
from conclave.system.routes.mfa import MfaOperations
from conclave.system.routes.monitor import MonitorOperations
from conclave.system.routes.mount_lists import MountListOperations
from conclave.system.routes.mounts import MountOperations
from conclave.system.routes.namespace_seals import NamespaceSealOperations
from conclave.system.routes.namespaces import NamespaceLockOperations, NamespaceOperations
from conclave.system.routes.passwords import PasswordOperations
from conclave.system.routes.plugins import PluginOperations
from conclave.system.routes.policies import CapabilityOperations, PolicyOperations
from conclave.system.routes.policy_checks import PolicyCheckOperations
from conclave.system.routes.preflight import PreflightOperations
from conclave.system.routes.primaries import PrimaryOperations
from conclave.system.routes.provided import Diagnostics, Watch, no_configuration, no_log
from conclave.system.routes.quotas import QuotaOperations
from conclave.system.routes.raft import RaftOperations
from conclave.system.routes.readiness import ReadinessOperations
from conclave.system.routes.rekeying import RekeyOperations
from conclave.system.routes.replication import ReplicationOperations
from conclave.system.routes.seal import SealOperations
from conclave.system.routes.search import SearchOperations
from conclave.system.routes.secondaries import SecondaryOperations
from conclave.system.routes.snapshots import SnapshotOperations
from conclave.system.routes.specs import SpecOperations
from conclave.system.routes.spellings import SAME_ROUTES, SPELLINGS
from conclave.system.routes.telemetry import TelemetryOperations
from conclave.system.routes.tools import ToolOperations
from conclave.system.routes.usage import UsageOperations
from conclave.system.webhooks.operations import WebhookOperations
from conclave.system.webhooks.service import Webhooks


class System(
    SealOperations,
    RaftOperations,
    ArchiveOperations,
    PrimaryOperations,
    ReplicationOperations,
    HealthOperations,
    ReadinessOperations,
    PreflightOperations,
    MountListOperations,
    MountOperations,
    CapabilityOperations,
    PolicyOperations,
    SnapshotOperations,
    KeyringOperations,
    ClockOperations,
    ExplainOperations,
    PolicyCheckOperations,
    LeaseOperations,
    ToolOperations,
    SpecOperations,
    AuditOperations,
    CeremonyOperations,
    RekeyOperations,
    UsageOperations,
    WebhookOperations,
    TelemetryOperations,
    PasswordOperations,
    QuotaOperations,
    ConfigurationOperations,
    ControlGroupOperations,
    InspectionOperations,
    MonitorOperations,
    MfaOperations,
    PluginOperations,
    AbsentOperations,
    ActivityOperations,
    BillingOperations,
    NamespaceOperations,
    NamespaceSealOperations,
    NamespaceLockOperations,
    SearchOperations,
    SecondaryOperations,
    EventOperations,
    ReportOperations,
    ImportOperations,
    LoadedSnapshotOperations,
):
    """The system backend, which configures and operates the server itself. It cannot be moved or disabled.

    Args:
        sanitized_config: this node's configuration without its secrets, for config/state/sanitized.
        diagnostics: the enabled diagnostic paths.
    """

    type = "system"
    spellings = SPELLINGS
    same_routes = SAME_ROUTES
    prefers_specific_patterns = True  # So the order of the bases does not matter.
    unlisted = (
        "activation-flags",
        "auth",
        "billing/",
        "capabilities",
        "control-group/",
        "events/subscribe",
        "experiments",
        "generate-root",
        "ha-status",
        "import",
        "internal/",
        "leases",
        "metrics",
        "monitor",
        "mounts",
        "namespaces",
        "plugins/",
        "policies/acl",
        "policies/detailed/",
        "policies/explain",
        "policy",
        "raw",
        "rekey",
        "remount/",
        "renew",
        "reports/findings",
        "revoke",
        "rotate/recovery",
        "rotate/root",
        "seal",
        "search",
        "step-down",
        "storage/raft/autopilot/state",
        "storage/raft/configuration",
        "storage/raft/demote",
        "storage/raft/promote",
        "storage/raft/remove-peer",
        "storage/raft/snapshot",
        "tools/",
        "well-known",
        "wrapping/",
    )

    def __init__(
        self,
        lifecycle: Lifecycle,
        *,
        snapshots: Snapshots,
        archives: Archives,
        replication: Replication,
        recovery: Recovery,
        webhooks: Webhooks,
        reporting: Reporting,
        sanitized_config: Mapping[str, Any],
        diagnostics: Diagnostics,
    ) -> None:
        self.lifecycle = lifecycle
        self.snapshots = snapshots
        self.archives = archives
        self.replication = replication
        self.recovery = recovery
        self.webhooks = webhooks
        self.reporting = reporting
        self.sanitized_config = sanitized_config
        self.diagnostics = diagnostics
        self.watch_log: Watch = no_log
        self.watchers = 0
        self.reload_configuration: Callable[[str], Awaitable[None]] = no_configuration


PLACES: Final = Places(System)
"""For the HTTP layer, which decides about a request before the core has planned it."""
