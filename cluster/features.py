"""The cluster version, and the features that wait for it. Pure.

Each program has a protocol version. When an upgrade is finished, the leader records it as the cluster version. A feature
whose data or messages an older program would misread is in the table with the first protocol that has it, and waits until the
cluster version reaches that. So a rolling upgrade delays the new features only. Source: etcd's cluster version and its
capabilities.
"""

from enum import Enum, unique
from typing import Final

PROTOCOL: Final = 10
"""This program's protocol version. The last release, 0.6.0, has 9."""
PROTOCOL_MIN: Final = 9
"""The lowest cluster version: this program writes nothing in an older form, and talks to no older program.

Older data opens. A node raises its version to this one at once, so that the program which wrote it cannot open it again.
"""
TOO_OLD: Final = "ignoring a node with a release before 0.6.0; stop all nodes, and start them with this version"
ONCE_UPGRADED: Final = "once every node of the cluster is upgraded, and `conclave operator upgrade finish` has run"
"""The end of a message about a feature that waits."""


@unique
class Feature(Enum):
    """A feature, with the cluster version that it needs and its name in messages."""

    DIRECT_TOKENS = 3, "tokens without an index record"
    ADDRESS_BOUND_TOKENS = 3, "tokens that are bound to the login's address"
    MORE_ENGINES = 3, "engines and auth methods other than kv, transit, approle and userpass"
    FORWARDING_EXTENSIONS = 3, "SCAN, namespaces and wrapped responses through a standby"
    NAMESPACES = 3, "namespaces"
    LOGIN_MFA = 3, "login MFA"
    IDENTITY_TOKENS = 3, "identity tokens"
    POLICY_EXTENSIONS = 3, "policies that expire or limit reads"
    ROLE_AND_LEASE_QUOTAS = 3, "quotas by role, and lease-count quotas"
    TRANSIT_EXTENSIONS = 3, "further key types, Vault's key derivation and automatic rotation in transit"
    DATED_CERTIFICATES = 3, "certificates that are stored by their expiry"
    SEAL_MIGRATION = 3, "seal migration"

    VERSIONED_SNAPSHOTS = 4, "snapshots that name their cluster version"
    CEREMONY_TOKENS = 4, "a token for sys/rekey and sys/generate-root"
    VAULT_FIELDS = 4, "this setting"
    LARGE_GROUPS = 4, "groups of more than 1,000 members"
    KV_UPGRADE = 4, "the upgrade of a kv mount with secrets"
    PGP_KEYS = 4, "PGP encryption"
    VAULT_BACKUPS = 4, "a transit backup of Vault or OpenBao"
    IMPORT = 4, "an import"
    VAULT_POLICIES = 4, "a policy with words or syntax that older nodes cannot parse"
    KUBERNETES_SIGNER = 4, "the kubernetes-signer engine"
    PROVIDERS = 4, "this engine, auth method or database plugin"
    EVENTS = 4, "events"
    READ_TIMES = 4, "recording the reads of secrets"
    SECRET_DEADLINES = 4, "the owner, expiry and rotation period of a secret"
    AUDIT_CHAIN = 4, "a chained audit device"

    BUCKETED_TOKENS = 5, "tokens whose records are stored in buckets"

    RENEWABLE_HEADS = 6, "read leases that add nothing to the history of a store"
    GCP_RESOURCES = 6, "a gcp binding with this kind of resource name"
    AUDIT_SPECIAL_FILES = 6, "an audit device on /dev/stdout, /dev/stderr or a FIFO"
    ARCHIVES = 6, "an archive"
    STATE_DIGESTS = 6, "comparing the members' states"
    LOADED_SNAPSHOTS = 6, "loaded snapshots"
    STATE_REPAIR = 6, "repairing a member's state"
    MONGODB_SETTINGS = 6, "this option of connection_url, or a password beside tls_certificate_key,"
    ED25519_KEY_BITS = 6, "key_bits in a pki role for Ed25519"
    WEBHOOK_CONTROLS = 6, "a webhook's timeout, or skipping its events"
    STORED_LOCKOUTS = 6, "lockouts that survive a failover"
    AZURE_CLEANUP = 6, "removing Azure role assignments after their lease"
    TIME_RESET = 6, "resetting the cluster's time"
    REPLICATION = 6, "replication"
    KEEP_STORED = 6, "keeping a stored secret in a new configuration"
    CONTROL_GROUPS = 6, "a policy with a control group"

    EXACT_NAMES = 7, "aliases whose names differ only in case"
    CONTROL_GROUP_DEFAULTS = 7, "this form of a control group"
    RAISED_LIMITS = 7, "a request of this size"
    STRANGER_LIMITS = 7, "the limits for clients that have proved nothing"
    AUTH_RECOVERY = 7, "recovering an auth method"
    ARCHIVE_GENERATIONS = 7, "generations of an archive's owners"
    APPEND_ONLY_ARCHIVES = 7, "an append-only archive"
    GOOGLE_ARCHIVES = 7, "a continuous archive in Google Cloud Storage"
    REWINDS = 7, "taking the time of another cluster"
    KEY_EPOCHS = 7, "replacing these keys"
    APPROVAL_REVIEWS = 7, "require_reason in a control group"
    EXTERNAL_KEYS = 7, "an external key"
    ML_DSA_CERTIFICATES = 7, "ML-DSA in pki"
    ROOT_SCHEDULES = 7, "a schedule for a mount's own credentials"
    GENERATED_VALUES = 7, "generated values in kv"
    UPGRADE_TRIALS = 7, "a trial period for the next upgrade"
    PREPARED_WRITES = 7, "writes that a standby or a worker prepares"

    DISPLACED_PASSWORDS = 8, "keeping a former password beside a written one"
    LONG_PASSWORDS = 8, "a password policy of this length"
    LISTENER_CA = 8, "a CA for the listeners"

    NESTED_GRANTS = 9, "a grant above or below another"

    def __init__(self, version: int, subject: str) -> None:
        assert version <= PROTOCOL, "a feature needs a protocol that exists"
        self.version = version
        self.subject = subject
