"""The records of `sys/`."""

from typing import Any

from conclave.core.state.cluster_settings import CORS_HEADERS
from conclave.system.routes.mounts import NewSettings
from tests.round_trip.records.common import setting
from tests.round_trip.trials import PASSWORD_POLICY, Record

_HSM_KEY_FIELDS = {"label", "id", "mechanism", "rsa_oaep_hash"}
_HSM_FIELDS = {"lib", "slot", "serial", "token_label", "disable_software_encryption"}
LOCKOUT = {"lockout_threshold": "7", "lockout_duration": "2h", "lockout_counter_reset": "1h", "lockout_disable": True}
SHOWN_LOCKOUT = {
    "user_lockout_threshold": 7,
    "user_lockout_duration": 7200,
    "user_lockout_counter_reset_duration": 3600,
    "user_lockout_disable": True,
}
TUNED = {"listing_visibility": "unauth", "identity_token_key": "$signing_key", "user_lockout_config": LOCKOUT}
TUNED |= {"default_lease_ttl": "2h", "max_lease_ttl": "2h", "token_type": "batch"}
CONFIGURED = {f"config.{name}": value for name, value in TUNED.items()}
VERSIONS = {"plugin_version", "config.plugin_version"}
TYPE_NAMES = {"plugin_name", "config.plugin_name"}
EXPIRING = {"expiration": "2100-01-01T00:00:00Z"}
ACL = '# Sample\npath "a" { capabilities = ["read"] }\n'
QUOTA_PATH = {"role": {"path": "auth/a/"}, "inheritable": {"path": ""}}
LEVEL: dict[str, Any] = {"samples": {"level": "error"}, "shown": {"level": {"sample": "error"}}}
APPROLE = {"auth/a": {"type": "approle"}, "namespaces/team": {}}

SYSTEM_RECORDS = {
    "sys: mounts/{path...}": Record(
        "mounts/a",
        {"type": "transit"},
        samples=CONFIGURED | {"type": "totp"},
        nested={"config": NewSettings},
        rejected=VERSIONS | {"config.user_lockout_config"},
        unread=TYPE_NAMES | {"config.token_type"},
    ),
    "sys: auth/{path...}": Record(
        "auth/a",
        {"type": "userpass"},
        samples=CONFIGURED | {"type": "approle"},
        nested={"config": NewSettings},
        shown={"config.user_lockout_config": {"config.user_lockout_config": SHOWN_LOCKOUT}},
        rejected=VERSIONS,
        unread=TYPE_NAMES,
    ),
    "sys: mounts/{path...}/tune": setting(
        "mounts/a/tune",
        before={"mounts/a": {"type": "transit"}},
        samples=TUNED,
        rejected={"plugin_version", "token_type", "user_lockout_config"},
    ),
    "sys: auth/{path...}/tune": setting(
        "auth/a/tune",
        before=APPROLE,
        samples=TUNED,
        shown={"user_lockout_config": SHOWN_LOCKOUT},
        rejected={"plugin_version"},
    ),
    "sys: config/auditing/request-headers/{header}": setting(
        "config/auditing/request-headers/x-a", samples={"hmac": True}, shown={"hmac": {"x-a": {"hmac": True}}}
    ),
    "sys: config/control-group": Record("config/control-group"),
    "sys: config/cors": Record(
        "config/cors",
        {"allowed_origins": ["$outside"]},
        samples={"allowed_headers": ["X-Sample"]},
        shown={"allowed_headers": {"allowed_headers": [*CORS_HEADERS, "X-Sample"]}},
        unread={"enable"},
    ),
    "sys: config/ui/headers/{header}": Record(
        "config/ui/headers/X-A", {"values": ["a"]}, shown={"values": {"value": "sample"}}, unread={"multivalue"}
    ),
    "sys: events/webhooks/{name}": Record(
        "events/webhooks/a",
        {"url": "$outside/in"},
        samples={"url": "$outside/other", "filter": 'operation == "write"', "timeout": 45},
        unread={"replace_writers"},
    ),
    "sys: external-keys/configs/{config}": Record(
        "external-keys/configs/a",
        {"plugin": "pkcs11", "lib": "a", "slot": "1", "verify": False},
        samples={"slot": "2"},
        companions={name: {"verify": False} for name in _HSM_FIELDS},
        only=_HSM_FIELDS,  # A record has one plugin.
    ),
    "sys: external-keys/configs/{config}/keys/{key}": Record(
        "external-keys/configs/a/keys/a",
        {"label": "a", "verify": False},
        before={"external-keys/configs/a": {"plugin": "pkcs11", "lib": "a", "slot": "1", "verify": False}},
        samples={"id": "01", "mechanism": "CKM_ECDSA", "rsa_oaep_hash": "sha1"},
        companions={name: {"verify": False} for name in _HSM_KEY_FIELDS},
        only=_HSM_KEY_FIELDS,
    ),
    "sys: internal/counters/config": setting(
        "internal/counters/config", samples={"enabled": "enable", "retention_months": 50}
    ),
    "sys: reports/config": setting("reports/config", samples={"flush_interval": 30}),
    "sys: loggers": Record("loggers", {"level": "warn"}, **LEVEL),
    "sys: loggers/{name}": Record("loggers/sample", {"level": "warn"}, **LEVEL),
    "sys: raw/{path...}": Record("raw/logical/$secrets/a", {"value": "a"}, unread={"encoding"}),
    "sys: namespaces/{path...}": setting("namespaces/a", unread={"seal", "pgp_keys"}),
    "sys: policies/acl/{name...}": Record(
        "policies/acl/a", {"policy": "# empty"}, samples=EXPIRING | {"policy": ACL}, unread={"cas", "ttl"}
    ),
    "sys: policy/{name...}": Record(
        "policy/a",
        {"policy": "# empty"},
        samples=EXPIRING | {"policy": ACL, "rules": ACL},
        companions={"rules": {"policy": None}},
        shown={"policy": {"rules": ACL}},
        unread={"cas", "ttl"},
    ),
    "sys: policies/password/{name}": Record(
        "policies/password/a",
        {"policy": PASSWORD_POLICY},
        samples={"policy": PASSWORD_POLICY.replace("20", "30"), "entropy_source": "platform"},
    ),
    "sys: events/config": setting("events/config", samples={"max_bytes": 1 << 20}),
    "sys: quotas/config": setting("quotas/config"),
    "sys: quotas/rate-limit/{name}": Record(
        "quotas/rate-limit/a",
        {"rate": 1000, "path": "secret/"},
        APPROLE,
        samples={"path": "auth/a/", "type": "rate-limit", "interval": "2h", "block_interval": "2h", "group_by": "ip"},
        companions=QUOTA_PATH,
        rejected={"secondary_rate"},
    ),
    "sys: quotas/lease-count/{name}": Record(
        "quotas/lease-count/a",
        {"max_leases": 1000, "path": "secret/"},
        APPROLE,
        samples={"path": "auth/a/", "type": "lease-count"},
        companions=QUOTA_PATH,
    ),
    "sys: rotate/config": setting("rotate/config", samples={"max_operations": 2_000_000}),
    "sys: tls/config": setting("tls/config", samples={"names": ["vault.example.com"]}),
    "sys: storage/raft/autopilot/configuration": setting(
        "storage/raft/autopilot/configuration", companions={"cleanup_dead_servers": {"min_quorum": 3}}
    ),
}
