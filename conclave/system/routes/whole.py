"""The engine of `sys/`, and the registry of its topics.

A *topic* is a class with the handlers for one part of `sys/`, such as leases or policies. `topics.py` combines all topics
into one engine. To add a topic, import its class and list it in `TOPICS`, whose order does not matter.
"""

from typing import Final

from conclave.core.routing.places import places_of
from conclave.system.access.routes.access import AccessOperations
from conclave.system.access.routes.audit_search import AuditSearchOperations
from conclave.system.access.routes.explanations import ExplainOperations
from conclave.system.access.routes.grants import GrantOperations
from conclave.system.access.routes.policy_checks import PolicyCheckOperations
from conclave.system.access.routes.policy_effects import PolicyEffectOperations
from conclave.system.access.routes.revoke import AccessRevocationOperations
from conclave.system.backup.risks import ARCHIVES
from conclave.system.backup.routes.archives import ArchiveOperations
from conclave.system.backup.routes.loaded_snapshots import LoadedSnapshotOperations
from conclave.system.backup.routes.snapshots import SnapshotOperations
from conclave.system.backup.routes.take_over import TakeOverOperations
from conclave.system.events.routes.reports import ReportOperations
from conclave.system.events.routes.subscriptions import EventOperations
from conclave.system.events.routes.webhooks import WebhookOperations
from conclave.system.keys.routes.full_rotation import FullRotationOperations
from conclave.system.keys.routes.keyring import KeyringOperations
from conclave.system.keys.routes.namespace_seals import NamespaceSealOperations
from conclave.system.keys.routes.rekeying import RekeyOperations
from conclave.system.lifecycle.routes.ceremonies import CeremonyOperations
from conclave.system.lifecycle.routes.external_keys import ExternalKeyOperations
from conclave.system.lifecycle.routes.health import HealthOperations
from conclave.system.lifecycle.routes.invitations import InvitationOperations
from conclave.system.lifecycle.routes.seal import SealOperations
from conclave.system.lifecycle.routes.tls import TlsOperations
from conclave.system.lifecycle.routes.upgrade import UpgradeOperations
from conclave.system.replication.routes.imports import ImportOperations
from conclave.system.replication.routes.primaries import PrimaryOperations
from conclave.system.replication.routes.readiness import ReadinessOperations
from conclave.system.replication.routes.replication import ReplicationOperations
from conclave.system.replication.routes.secondaries import SecondaryOperations
from conclave.system.routes.absent import AbsentOperations
from conclave.system.routes.activity import ActivityOperations
from conclave.system.routes.audit import AuditOperations
from conclave.system.routes.billing import BillingOperations
from conclave.system.routes.clock import ClockOperations
from conclave.system.routes.cluster_status import ClusterStatusOperations
from conclave.system.routes.configuration import ConfigurationOperations
from conclave.system.routes.control_groups import ControlGroupOperations
from conclave.system.routes.inspection import InspectionOperations
from conclave.system.routes.leases import LeaseOperations
from conclave.system.routes.mfa import MfaOperations
from conclave.system.routes.monitor import MonitorOperations
from conclave.system.routes.mount_lists import MountListOperations
from conclave.system.routes.mounts import MountOperations
from conclave.system.routes.namespaces import NamespaceLockOperations, NamespaceOperations
from conclave.system.routes.passwords import PasswordOperations
from conclave.system.routes.plugins import PluginOperations
from conclave.system.routes.policies import CapabilityOperations, PolicyOperations
from conclave.system.routes.preflight import PreflightOperations
from conclave.system.routes.quotas import QuotaOperations
from conclave.system.routes.raft import RaftOperations
from conclave.system.routes.search import SearchOperations
from conclave.system.routes.secret_moves import SecretMoveOperations
from conclave.system.routes.specs import SpecOperations
from conclave.system.routes.spellings import SAME_ROUTES, SPELLINGS
from conclave.system.routes.subjects import SUBJECTS
from conclave.system.routes.telemetry import TelemetryOperations
from conclave.system.routes.tools import ToolOperations
from conclave.system.routes.topics import Topics
from conclave.system.routes.usage import UsageOperations

TOPICS: Final = (
    AbsentOperations,
    AccessOperations,
    ActivityOperations,
    AccessRevocationOperations,
    ArchiveOperations,
    AuditOperations,
    AuditSearchOperations,
    BillingOperations,
    CapabilityOperations,
    CeremonyOperations,
    ClockOperations,
    ClusterStatusOperations,
    ConfigurationOperations,
    ControlGroupOperations,
    EventOperations,
    ExplainOperations,
    ExternalKeyOperations,
    GrantOperations,
    HealthOperations,
    ImportOperations,
    InspectionOperations,
    InvitationOperations,
    KeyringOperations,
    FullRotationOperations,
    LeaseOperations,
    LoadedSnapshotOperations,
    MfaOperations,
    MonitorOperations,
    MountListOperations,
    MountOperations,
    NamespaceLockOperations,
    NamespaceOperations,
    NamespaceSealOperations,
    PasswordOperations,
    PluginOperations,
    PolicyCheckOperations,
    PolicyEffectOperations,
    PolicyOperations,
    PreflightOperations,
    PrimaryOperations,
    QuotaOperations,
    RaftOperations,
    ReadinessOperations,
    RekeyOperations,
    ReplicationOperations,
    ReportOperations,
    SealOperations,
    SearchOperations,
    SecondaryOperations,
    SecretMoveOperations,
    SnapshotOperations,
    SpecOperations,
    TakeOverOperations,
    TelemetryOperations,
    TlsOperations,
    ToolOperations,
    UpgradeOperations,
    UsageOperations,
    WebhookOperations,
)


class System(Topics):
    """The system backend, which configures and operates the server itself. It cannot be moved or disabled."""

    topics = TOPICS
    # `Engine` in `sdk/engine/base.py` has the details of the following declarations.
    # The names in paths that are normalised before policies see them.
    spellings = SPELLINGS
    # The routes that serve the same request, so that a `deny` at one holds at all.
    same_routes = SAME_ROUTES
    # The state that must not change while a write waits for its approval.
    subjects = SUBJECTS
    reviewed = (ARCHIVES,)  # Reports check the configurations of archives for unsafe settings.
    # These writes only use `sys/`. They do not count as changes that stop a deletion which waits for its approval.
    transient_writes = ("control-group/*", "wrapping/*", "leases/*", "renew*", "revoke*", "namespaces/api-lock/*")


PLACES: Final = places_of(System)
"""Tells where each route works, such as in namespaces or on a DR secondary (`core/routing/places.py`).

It is for the HTTP layer, which decides about a request before the core has planned it.
"""
