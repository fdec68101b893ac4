"""Keys that Vault, OpenBao or their agents know and this server does not have: each is named in a warning, with the reason.

So a configuration written for another server loads, and nothing in it is silently ignored. The warning is left out only if
this server already behaves as the value says. For example, it never locks memory: `disable_mlock = true` is *silent*, and
`disable_mlock = false` causes a warning. The keys of `restrictions.py` are errors instead of warnings.

Keys are written with their enclosing blocks: `storage.max_entry_size`. A `*` at the end stands for any suffix.
"""

from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct

# The usual sets of silent values: the spellings of false, those of true, and those of no value. Each includes "".
NO: Final = (False, "false", "0", 0, "f", "")
YES: Final = (True, "true", "1", 1, "t", "")
NOTHING: Final[tuple[Any, ...]] = ("", 0, (), [], None)


class UnsupportedKey(Struct, frozen=True):
    """Why a key does nothing here, and what to do instead.

    Attributes:
        reason: ends the sentence "KEY has no effect: …".
        silent_values: values that match this server's behaviour, and so cause no warning.
    """

    reason: str
    silent_values: tuple[Any, ...] = NOTHING


_PLUGINS: Final = "programs for Vault or OpenBao cannot run here; name Python packages in the key plugins"
_PULLED: Final = "metrics are read from sys/metrics; let Prometheus or a collector's Prometheus input read them"
_CACHES: Final = "caches are never stale; cache_bytes limits their memory"
_STANDBYS: Final = "every standby serves reads, as current as the leader's"
_COMPACTION: Final = "the log is compacted as the state is written to disk"
_AUTOPILOT: Final = "members are checked ten times a second"
_DISCOVERY: Final = "nodes are not discovered; list their addresses as leader_api_addr"
_ACME: Final = (
    "get certificates with an ACME client such as certbot, and set tls_cert_file, tls_key_file and tls_auto_reload"
)
_CERT_METHOD: Final = "the cert auth method takes certificates from the TLS connection only"
_AGENT: Final = "this belongs to the configuration of an agent or a proxy"
_NO_HMAC: Final = "AES-GCM and RSA-OAEP need no HMAC key"
_AWS_ROLES: Final = "set AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE, or use a profile with the role"
_CLOUD_LOGINS: Final = (
    "cloud identities cannot log in to PostgreSQL; use a password, a client certificate or a local proxy"
)
_CLUSTERING: Final = "a node with peers is always part of their cluster"
_GAUGES: Final = "there is no metric that it would change"

UNSUPPORTED: Final[Mapping[str, UnsupportedKey]] = {
    # The top level
    "service_registration.*": UnsupportedKey("nodes register only in Kubernetes, by namespace and pod_name"),
    "plugin": UnsupportedKey(_PLUGINS),
    "plugin_*": UnsupportedKey(_PLUGINS, (*NOTHING, *NO)),
    "disable_mlock": UnsupportedKey("memory is never locked; turn swap off or encrypt it", YES),
    "disable_cache": UnsupportedKey(_CACHES, NO),
    "cache_size": UnsupportedKey(_CACHES),
    "disable_clustering": UnsupportedKey(_CLUSTERING, NO),
    "disable_performance_standby": UnsupportedKey(_STANDBYS, NO),
    "disable_standby_reads": UnsupportedKey(_STANDBYS, NO),
    "disable_sealwrap": UnsupportedKey("there is one seal, and no second wrapping", YES),
    "disable_indexing": UnsupportedKey("there are no indexes to turn off", NO),
    "disable_sentinel_trace": UnsupportedKey("there are no Sentinel policies", YES),
    "disable_printable_check": UnsupportedKey("names never hold control characters", NO),
    "detect_deadlocks": UnsupportedKey("there are no locks"),
    "imprecise_lease_role_tracking": UnsupportedKey("leases are not counted by role", YES),
    "cluster_cipher_suites": UnsupportedKey("nodes speak TLS 1.3 with each other, which uses all of its cipher suites"),
    "log_requests_level": UnsupportedKey("requests are recorded by audit devices"),
    "allow_audit_log_prefixing": UnsupportedKey("audit devices may always have a prefix", YES),
    "allow_unauthenticated_workflows": UnsupportedKey("there are no workflows", NO),
    "deny_slash_in_templated_path*": UnsupportedKey("the value of a policy template can never have a slash", YES),
    "unsafe_cross_namespace_identity": UnsupportedKey("groups have members of their own namespace only", NO),
    "unsafe_relative_paths": UnsupportedKey("paths with /../ are always rejected", NO),
    "administrative_namespace_path": UnsupportedKey("only the root namespace administers the cluster"),
    "license_path": UnsupportedKey("there is no licence to be loaded"),
    "license": UnsupportedKey("there is no licence to be loaded"),
    "entropy": UnsupportedKey("randomness comes from the operating system"),
    "reporting": UnsupportedKey("nothing is reported to anybody"),
    "replication": UnsupportedKey("clusters replicate through an archive, and never connect to each other"),
    "sentinel": UnsupportedKey("there are no Sentinel policies"),
    "kms_library": UnsupportedKey("there are no managed keys; external keys use pkcs11_aliases"),
    "experiments": UnsupportedKey("there are no experiments to turn on"),
    "enable_multiseal": UnsupportedKey("there is one seal", NO),
    "enable_post_unseal_trace": UnsupportedKey("no traces are written", NO),
    "post_unseal_trace_directory": UnsupportedKey("no traces are written"),
    "request_limiter": UnsupportedKey("limit requests with sys/quotas/rate-limit"),
    "max_request_json_memory": UnsupportedKey("requests have fixed limits"),
    # any storage
    "storage.disable_clustering": UnsupportedKey(_CLUSTERING, NO),
    # storage "raft"
    "storage.max_entry_size": UnsupportedKey("one entry holds 1 MiB", (*NOTHING, 1 << 20, str(1 << 20))),
    "storage.max_transaction_size": UnsupportedKey("one entry holds 1 MiB"),
    "storage.max_mount_and_namespace_table_entry_size": UnsupportedKey("there is no such table"),
    "storage.trailing_logs": UnsupportedKey("10,000 log entries or 64 MiB are kept", (*NOTHING, 10_000, "10000")),
    "storage.snapshot_threshold": UnsupportedKey(_COMPACTION),
    "storage.snapshot_interval": UnsupportedKey(_COMPACTION),
    "storage.autopilot_reconcile_interval": UnsupportedKey(_AUTOPILOT),
    "storage.autopilot_update_interval": UnsupportedKey(_AUTOPILOT),
    "storage.autopilot_redundancy_zone": UnsupportedKey("there are no redundancy zones"),
    "storage.autopilot_upgrade_version": UnsupportedKey("upgrade one node at a time"),
    "storage.raft_wal": UnsupportedKey("there is one kind of log", NO),
    "storage.raft_log_verifier_enabled": UnsupportedKey("every entry has a checksum that is always verified", YES),
    "storage.retry_join.auto_join*": UnsupportedKey(_DISCOVERY),
    # storage "postgresql"
    "storage.ha_table": UnsupportedKey("the leader is recorded in the same table as the data"),
    "storage.transaction_max_parallel": UnsupportedKey("each call is one transaction; set max_parallel"),
    "storage.max_connect_retries": UnsupportedKey("a node starts without its database, and keeps trying", (0, "0")),
    "storage.auth_mode": UnsupportedKey(_CLOUD_LOGINS, ("standard", "")),
    "storage.aws_db_region": UnsupportedKey(_CLOUD_LOGINS),
    "storage.azure_client_id": UnsupportedKey(_CLOUD_LOGINS),
    # storage "etcd"
    "storage.lock_timeout": UnsupportedKey(
        "there is no lock; performance_multiplier delays the replacement of a leader"
    ),
    "storage.max_receive_size": UnsupportedKey("data is read in pages, and a response of any size is accepted"),
    "storage.max_send_size": UnsupportedKey("no request is larger than etcd's default limit of 1.5 MiB"),
    # seal
    "seal.name": UnsupportedKey("there is one enabled seal"),
    "seal.priority": UnsupportedKey("there is one enabled seal"),
    "seal.hmac_*": UnsupportedKey(_NO_HMAC),
    "seal.default_hmac_key_label": UnsupportedKey(_NO_HMAC),
    "seal.default_key_label": UnsupportedKey("the key's label is always stored with the data"),
    "seal.max_parallel": UnsupportedKey("the HSM gets one call at a time", (1, "1")),
    "seal.disable_software_encryption": UnsupportedKey("the HSM always encrypts", YES),
    "seal.rsa_encrypt_local": UnsupportedKey("the HSM always encrypts", NO),
    "seal.tls_ca_path": UnsupportedKey("put the certificates into one file, and set tls_ca_cert"),
    "seal.role_*": UnsupportedKey(_AWS_ROLES),
    "seal.web_identity_token_file": UnsupportedKey(_AWS_ROLES),
    "seal.auth_method": UnsupportedKey(
        "set client_secret, or the variables of Azure's default credentials", ("default",)
    ),
    # listener
    "listener.max_request_json_*": UnsupportedKey("a request's JSON has fixed limits"),
    "listener.tls_acme_*": UnsupportedKey(_ACME, (*NOTHING, *NO)),
    "listener.x_forwarded_for_client_cert_*": UnsupportedKey(_CERT_METHOD, (*NOTHING, *NO)),
    "listener.profiling": UnsupportedKey("there is no sys/pprof"),
    "listener.inflight_requests_logging": UnsupportedKey("sys/in-flight-req always needs a token"),
    "listener.chroot_namespace": UnsupportedKey("every listener serves all namespaces"),
    "listener.purpose": UnsupportedKey(_AGENT),
    "listener.role": UnsupportedKey(_AGENT, ("default", "")),
    "listener.agent_api": UnsupportedKey(_AGENT),
    "listener.proxy_api": UnsupportedKey(_AGENT),
    "listener.require_request_header": UnsupportedKey(_AGENT, NO),
    "listener.cors_*": UnsupportedKey("set CORS for all listeners with sys/config/cors", (*NOTHING, *NO)),
    "listener.telemetry.metrics_path": UnsupportedKey("metrics are at /v1/sys/metrics", ("", "/v1/sys/metrics")),
    # telemetry
    "telemetry.disable_hostname": UnsupportedKey("metric names never contain the host name", YES),
    "telemetry.enable_hostname_label": UnsupportedKey("let the collector add the machine's name", NO),
    "telemetry.metrics_prefix": UnsupportedKey("every metric's name begins with vault", ("vault", "")),
    "telemetry.usage_gauge_period": UnsupportedKey(_GAUGES, (*NOTHING, "none")),
    "telemetry.maximum_gauge_cardinality": UnsupportedKey(_GAUGES),
    "telemetry.lease_metrics_epsilon": UnsupportedKey(_GAUGES),
    "telemetry.num_lease_metrics_buckets": UnsupportedKey(_GAUGES),
    "telemetry.add_lease_metrics_namespace_labels": UnsupportedKey(_GAUGES, NO),
    "telemetry.add_mount_point_rollback_metrics": UnsupportedKey(_GAUGES, NO),
    "telemetry.filter_default": UnsupportedKey("let the collector choose metrics", YES),
    "telemetry.prefix_filter": UnsupportedKey("let the collector choose metrics"),
    "telemetry.statsd_address": UnsupportedKey(_PULLED),
    "telemetry.statsite_address": UnsupportedKey(_PULLED),
    "telemetry.dogstatsd_*": UnsupportedKey(_PULLED),
    "telemetry.circonus_*": UnsupportedKey(_PULLED),
    "telemetry.stackdriver_*": UnsupportedKey(_PULLED, (*NOTHING, *NO)),
}
"""Every key that is known and has no effect."""

_PREFIXES: Final = tuple(key.removesuffix("*") for key in UNSUPPORTED if key.endswith("*"))


def unsupported_key(key: str) -> UnsupportedKey | None:
    """Return why a key does nothing, given with its enclosing blocks; None if no other server has it either."""
    if key in UNSUPPORTED:
        return UNSUPPORTED[key]
    for prefix in _PREFIXES:
        if key.startswith(prefix):
            return UNSUPPORTED[prefix + "*"]
    return None
