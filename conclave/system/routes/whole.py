"""The engine of `sys/` with all its operations. A node imports it at the first request that `BasicSystem` does not serve."""

from conclave.system.events.operations import EventOperations
from conclave.system.reports.operations import ReportOperations
from conclave.system.routes import BasicSystem
from conclave.system.routes.absent import AbsentOperations
from conclave.system.routes.activity import ActivityOperations
from conclave.system.routes.audit import AuditOperations
from conclave.system.routes.billing import BillingOperations
from conclave.system.routes.ceremonies import CeremonyOperations
from conclave.system.routes.clock import ClockOperations
from conclave.system.routes.configuration import ConfigurationOperations
from conclave.system.routes.explanations import ExplainOperations
from conclave.system.routes.imports import ImportOperations
from conclave.system.routes.inspection import InspectionOperations
from conclave.system.routes.keyring import KeyringOperations
from conclave.system.routes.leases import LeaseOperations
from conclave.system.routes.mfa import MfaOperations
from conclave.system.routes.monitor import MonitorOperations
from conclave.system.routes.namespace_seals import NamespaceSealOperations
from conclave.system.routes.namespaces import NamespaceLockOperations, NamespaceOperations
from conclave.system.routes.passwords import PasswordOperations
from conclave.system.routes.plugins import PluginOperations
from conclave.system.routes.policy_checks import PolicyCheckOperations
from conclave.system.routes.quotas import QuotaOperations
from conclave.system.routes.rekeying import RekeyOperations
from conclave.system.routes.search import SearchOperations
from conclave.system.routes.specs import SpecOperations
from conclave.system.routes.telemetry import TelemetryOperations
from conclave.system.routes.tools import ToolOperations
from conclave.system.routes.usage import UsageOperations
from conclave.system.webhooks.operations import WebhookOperations


class System(
    BasicSystem,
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
    EventOperations,
    ReportOperations,
    ImportOperations,
):
    """The engine of `sys/`. It has no state of its own, because a running `BasicSystem` becomes one."""

    unlisted = (
        "activation-flags",
        "auth",
        "billing/",
        "capabilities",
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
