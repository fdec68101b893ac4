"""The records of all engines, auth methods and `sys/`, by the declaration that writes them.

A new field needs an entry here only if no guess from its type is valid. `rejected`, `unread` and `shown` are for
what Vault does likewise, and for fields that only steer the write.
"""

from typing import Any

import bcrypt
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec.structs import replace

from conclave.core.state.cluster_settings import CORS_HEADERS
from conclave.methods.aws.roles import EC2_FIELDS
from conclave.methods.gcp.roles import OLDER_NAMES as GCP_OLDER_NAMES
from conclave.system.routes.mounts import NewSettings
from tests.engines.ldap.world import CONFIG
from tests.round_trip.trials import PASSWORD_POLICY, Record
from tests.support.certificates import CA, issue
from tests.support.identity_provider import pem
from tests.support.providers import azure

AUTHORITY, OTHER = issue("CN=Authority", None, CA), issue("CN=Other", None, CA)

SECRETS = {"password", "password_hash", "bindpass", "secret", "private_key", "oidc_client_secret", "client_tls_key"}
SECRETS |= {"service_account_jwt", "token_reviewer_jwt", "tls_certificate_key"}
SECRETS |= {"client_secret"}
"""Fields that no read returns."""

SAMPLES: dict[str, Any] = {
    "token_type": "batch",
    "tls_min_version": "tls11",
    "tls_max_version": "tls13",
    "dereference_aliases": "always",
    "username_template": "{{random 8}}",
    "password_policy": "$password_policy",
    "kubernetes_host": "$outside/other",
    **dict.fromkeys(("certificate", "kubernetes_ca_cert", "tls_ca", "ocsp_ca_certificates", "ca_cert"), OTHER.pem),
    **dict.fromkeys(("client_tls_cert", "tls_certificate", "jwks_ca_pem", "oidc_discovery_ca_pem"), OTHER.pem),
}
"""Values by field, for all records."""


def setting(path: str, fields: dict[str, Any] | None = None, **more: Any) -> Record:
    """Return a record that is only changed."""
    return Record(path, fields or {}, is_deletable=False, **more)


ROOT_ROTATION = {"rotation_period", "rotation_schedule", "rotation_window", "rotation_policy"}
GCP_CONFIG = setting(
    "config",
    samples={"custom_endpoint": {"iam": "$outside"}},
    rejected=ROOT_ROTATION | {"identity_token_audience", "identity_token_ttl", "service_account_email"},
    unread={"credentials"},
)
KUBERNETES = {"kubernetes_host": "$outside", "disable_local_ca_jwt": True, "kubernetes_ca_cert": AUTHORITY.pem}
SELECTOR = '{"matchLabels": {"team": "blue"}}'
TEMPLATE = '{"team": {{identity.entity.name}}}'

# -- secrets engines --

POSTGRES = {
    "plugin_name": "postgresql-database-plugin",
    "connection_url": "postgresql://{{username}}:{{password}}@$endpoint/shop",
    "verify_connection": False,
    "allowed_roles": ["*"],
}
MYSQL = {"plugin_name": "mysql-database-plugin", "connection_url": "{{username}}:{{password}}@tcp($endpoint)/"}
REDIS: dict[str, Any] = {
    "plugin_name": "redis-database-plugin",
    "connection_url": None,
    "host": "127.0.0.1",
    "port": "$port",
}
REDIS |= {"username": "a", "password": "a", "tls": True, "ca_cert": AUTHORITY.pem}
STATEMENTS = {
    f"{kind}_statements": ["SELECT 2"] for kind in ("creation", "revocation", "renew", "rollback", "rotation")
}
CREDENTIALS = {"credential_type": "password", "credential_config": {"password_policy": "$password_policy"}}
LDAP = {"url": "ldap://$endpoint", "binddn": "cn=admin", "bindpass": "secret", "certificate": AUTHORITY.pem}
LDAP_SAMPLES = {"url": "ldaps://$endpoint", "userfilter": "(uid={{.Username}})", "groupfilter": "(cn={{.Username}})"}
LDAP_COMPANIONS = {"client_tls_cert": {"client_tls_key": OTHER.key_pem}}
LDIF = "dn: cn={{.Username}}\nchangetype: delete\n"
ROOT = {"root/generate/internal": {"common_name": "Root", "key_type": "ec", "issuer_name": "root", "key_name": "key"}}
SSH_PUBLIC_KEY = OTHER.key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
SSH_CA = {"config/ca": {"key_type": "ed25519"}}
OTP = {"key_type": "otp", "default_user": "a", "allow_user_certificates": None, "allow_host_certificates": None}
MANAGED_KEY = {"managed_key_name", "managed_key_id"}
PERMANENT = {"exportable": True, "allow_plaintext_backup": True}
ROTATED_KEY: dict[str, dict[str, Any]] = {"keys/a": {}, "keys/a/rotate": {}}

AZURE = azure.Azure("$outside/azure").config
AZURE_ENGINE = AZURE | {"subscription_id": azure.SUBSCRIPTION}
AZURE_SAMPLES = {"client_id": azure.GROUP, "subscription_id": azure.GROUP, "environment": "AzureChinaCloud"}
AZURE_REJECTED = ROOT_ROTATION | {"identity_token_audience", "identity_token_ttl"}
AZURE_GROUPS = [{"group_name": "Ops' team", "object_id": azure.GROUP}]

ENGINE_RECORDS = {
    "azure: config": Record("config", AZURE_ENGINE, samples=AZURE_SAMPLES, rejected=AZURE_REJECTED),
    "azure: roles/{name}": Record(
        "roles/a",
        {"azure_groups": AZURE_GROUPS},
        {"config": AZURE_ENGINE},
        samples={
            "azure_roles": [{"role_name": "Owner", "role_id": f"{azure.DEFINITIONS}/{azure.OWNER}", "scope": "/"}],
            "azure_groups": AZURE_GROUPS,
            "application_object_id": azure.ROOT_OBJECT,
            "sign_in_audience": "AzureADMultipleOrgs",
        },
    ),
    "consul: config/access": Record(
        "config/access",
        {"address": "$endpoint", "token": "a"},
        samples={"address": "$outside", "scheme": "https"},
        unread={"token", "ca_cert", "client_cert", "client_key"},
        is_deletable=False,
    ),
    "consul: roles/{name}": Record(
        "roles/a",
        {"consul_roles": "a"},
        samples={"token_type": "management", "policy": "a2V5", "service_identities": ["web:dc1,dc2"]},
        shown={"policies": {"consul_policies": ["sample"]}},
    ),
    "database: config/{name}": Record(
        "config/a",
        POSTGRES,
        samples={
            "plugin_name": "mysql-database-plugin",
            "verify_connection": False,
            "root_rotation_statements": ["SELECT 2"],
            "connection_url": "postgresql://{{username}}:{{password}}@$endpoint/other?sslmode=require",
            "password_authentication": "scram-sha-256",
            "tls": True,
            "port": "$port",
        },
        companions={"tls_certificate": {"private_key": OTHER.key_pem}}
        | dict.fromkeys(("plugin_name", "tls_server_name", "tls_skip_verify"), MYSQL)
        | dict.fromkeys(("host", "port", "tls", "insecure_tls", "ca_cert"), REDIS),
        shown={"root_rotation_statements": {"root_credentials_rotate_statements": ["SELECT 2"]}},
        rejected=ROOT_ROTATION | {"auth_type", "self_managed"},
        unread={"plugin_version"},
    ),
    "database: roles/{name}": Record(
        "roles/a", {"db_name": "a", "creation_statements": "SELECT 1"}, samples=STATEMENTS | CREDENTIALS
    ),
    "database: static-roles/{name}": Record(
        "static-roles/a",
        {"db_name": "a", "username": "a", "rotation_period": 3600, "skip_import_rotation": True},
        {"config/a": POSTGRES, "config/sample": POSTGRES},
        samples=STATEMENTS | CREDENTIALS | {"rotation_schedule": "0 3 * * 6", "skip_import_rotation": True},
        companions={
            "rotation_schedule": {"rotation_period": None},
            "rotation_window": {"rotation_period": None, "rotation_schedule": "0 3 * * 6"},
        },
        rejected={"self_managed_password"},
    ),
    "aws: config/root": setting(
        "config/root",
        {"access_key": "a", "secret_key": "b"},
        companions={
            "sts_fallback_endpoints": {"sts_fallback_regions": "a"},
            "sts_fallback_regions": {"sts_fallback_endpoints": "$outside"},
        },
        rejected=ROOT_ROTATION | {"role_arn", "identity_token_audience", "identity_token_ttl"},
        unread={"secret_key"},
    ),
    "aws: config/lease": setting("config/lease", {"lease": 60, "lease_max": 60}),
    "aws: roles/{name}": Record(
        "roles/a",
        {"credential_type": "assumed_role"},
        samples={"credential_type": "iam_user", "policy_document": "{}", "policy": "{}", "user_path": "/a/"}
        | dict.fromkeys(("arn", "permissions_boundary_arn"), "arn:aws:iam::1:policy/a"),
        companions={name: {"credential_type": "iam_user"} for name in ("user_path", "permissions_boundary_arn")}
        | {name: {"credential_type": None} for name in ("policy", "arn")},
        shown={"policy": {"policy_document": "{}"}, "arn": {"policy_arns": ["arn:aws:iam::1:policy/a"]}},
    ),
    "gcp: config": GCP_CONFIG,
    "kubernetes: config": Record("config", KUBERNETES),
    "kubernetes: roles/{name}": Record(
        "roles/a",
        {"allowed_kubernetes_namespaces": "a", "kubernetes_role_name": "a"},
        samples={
            "allowed_kubernetes_namespace_selector": SELECTOR,
            "kubernetes_role_type": "ClusterRole",
            "generated_role_rules": '{"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]}',
        },
        companions={name: {"kubernetes_role_name": ""} for name in ("service_account_name", "generated_role_rules")},
    ),
    "kubernetes-signer: config": setting(
        "config", {"issuer": "a"}, samples={"max_token_ttl": 7200, "rotation_period": 86_400, "publish_period": 60}
    ),
    "kubernetes-signer: external-keys/{name}": Record(
        "external-keys/a", {"public_key": pem(AUTHORITY.key)}, samples={"public_key": pem(OTHER.key)}
    ),
    "kubernetes-signer: rules/{name}": Record("rules/a", {"namespaces": "a"}, samples={"max_ttl": 900}),
    "kv-v2: config": setting("config"),
    "kv-v2: data/{path...}": Record(
        "data/a", {"data": {}}, samples={"data": {"Key": [1, "<é>", None]}}, unread={"options", "version"}
    ),
    "kv-v2: metadata/{path...}": Record(
        "metadata/a", {"max_versions": 1}, samples={"expire_time": "2040-01-01T00:00:00Z"}, unread={"metadata_cas"}
    ),
    "ldap: config": Record(
        "config",
        LDAP,
        samples=LDAP_SAMPLES | {"schema": "ad", "length": 20},
        companions=LDAP_COMPANIONS,
        rejected=ROOT_ROTATION | {"ttl", "max_ttl"},
    ),
    "ldap: library/{name...}": Record(
        "library/a",
        {"service_account_names": ["alice"], "ttl": 3600},
        {"config": CONFIG | {"url": "ldap://$endpoint"}},
        samples={"service_account_names": ["bob"]},
    ),
    "ldap: role/{name...}": Record(
        "role/a",
        {"creation_ldif": LDIF, "deletion_ldif": LDIF},
        {"config": LDAP},
        samples={f"{kind}_ldif": LDIF.replace("cn", "uid") for kind in ("creation", "deletion", "rollback")},
    ),
    "ldap: static-role/{name...}": Record(
        "static-role/a",
        {"username": "a", "dn": "cn=a", "rotation_period": 3600, "skip_import_rotation": True},
        {"config": LDAP},
        unread={"skip_import_rotation"},
    ),
    "pki: roles/{name}": Record(
        "roles/a",
        samples={
            "not_before": "2030-01-01T00:00:00Z",
            "not_after": "2040-01-01T00:00:00Z",
            "not_before_bound": "forbid",
            "not_after_bound": "forbid",
            "allowed_other_sans": ["1.2.3.4;UTF8:*"],
            "cn_validations": ["email"],
            "serial_number_source": "json",
            "key_type": "ec",
            "key_bits": 3072,
            "signature_bits": 384,
        },
    ),
    "pki: issuer/{issuer_ref}": setting(
        "issuer/$issuer",
        samples={
            "usage": "crl-signing,read-only",
            "leaf_not_after_behavior": "permit",
            "manual_chain": ["$issuer"],
            "revocation_signature_algorithm": "ECDSAWithSHA384",
        },
    ),
    "pki: key/{key_ref}": setting("key/default", before=ROOT),
    "pki: config/issuers": setting("config/issuers", {"default": "root"}, before=ROOT, samples={"default": "$issuer"}),
    "pki: config/keys": setting("config/keys", {"default": "key"}, before=ROOT, samples={"default": "$issuer_key"}),
    "pki: config/cluster": setting("config/cluster"),
    "pki: config/urls": setting("config/urls"),
    "pki: config/crl": setting("config/crl", companions={"enable_delta": {"auto_rebuild": True}}),
    "pki: config/auto-tidy": setting(
        "config/auto-tidy",
        {"tidy_cert_store": True},
        samples={"tidy_revocation_list": True},
        shown={"tidy_revocation_list": {"tidy_revoked_certs": True}},
    ),
    "pki: config/acme": setting(
        "config/acme",
        before=ROOT | {"config/cluster": {"path": "$outside"}, "roles/sample": {}},
        samples={
            "allowed_issuers": ["root"],
            "default_directory_policy": "role:sample",
            "dns_resolver": "$endpoint",
            "eab_policy": "always-required",
        },
    ),
    "nomad: config/access": Record(
        "config/access",
        {"address": "$outside", "token": "a"},
        samples={"address": "$outside/other", "client_cert": OTHER.pem},
        companions={"client_cert": {"client_key": OTHER.key_pem}},
        unread={"token", "client_key"},
    ),
    "nomad: config/lease": Record("config/lease"),
    "nomad: role/{name}": Record(
        "role/a", {"policies": "a"}, samples={"type": "management"}, companions={"type": {"policies": []}}
    ),
    "rabbitmq: config/lease": setting("config/lease"),
    "rabbitmq: roles/{name}": Record(
        "roles/a",
        {"tags": "a"},
        samples={
            "vhosts": '{"/": {"configure": "a", "write": "b", "read": "c"}}',
            "vhost_topics": '{"/": {"x": {"write": "b", "read": "c"}}}',
        },
        shown={
            "vhosts": {"vhosts": {"/": {"configure": "a", "write": "b", "read": "c"}}},
            "vhost_topics": {"vhost_topics": {"/": {"x": {"write": "b", "read": "c"}}}},
        },
    ),
    "ssh: roles/{name}": Record(
        "roles/a",
        {"key_type": "ca", "allow_user_certificates": True, "allow_host_certificates": True},
        samples={
            "key_type": "otp",
            "cidr_list": "10.1.0.0/16",
            "exclude_cidr_list": "10.1.0.0/24",
            "algorithm_signer": "rsa-sha2-512",
            "allowed_user_key_lengths": {"rsa": [3072, 4096]},
        },
        companions=dict.fromkeys(("key_type", "cidr_list", "exclude_cidr_list", "port"), OTP),
    ),
    "ssh: config/ca": Record(
        "config/ca",
        {"key_type": "ed25519"},
        samples={"public_key": SSH_PUBLIC_KEY},
        companions={"public_key": {"private_key": OTHER.key_pem, "key_type": None}},
        rejected=MANAGED_KEY,
        unread={"issuer_name", "generate_signing_key", "key_type", "key_bits"},
    ),
    "ssh: issuer/{issuer_ref}": setting("issuer/default", {"issuer_name": "a"}, before=SSH_CA),
    "ssh: config/issuers": setting(
        "config/issuers",
        {"default": "a"},
        before={"issuers/import/a": {"key_type": "ed25519", "generate_signing_key": True}},
        samples={"default": "$ssh_issuer"},
    ),
    "ssh: config/zeroaddress": Record("config/zeroaddress", {"roles": "a"}, {"roles/a": OTP, "roles/sample": OTP}),
    "totp: keys/{name}": Record(
        "keys/a",
        {"generate": True, "issuer": "a", "account_name": "a", "qr_size": 0},
        samples={"algorithm": "SHA512", "digits": 8},
        unread={"generate", "url", "key", "key_size", "exported", "qr_size", "skew"},
    ),
    "transit: keys/{name}": setting(
        "keys/a",
        samples=PERMANENT | {"type": "ed25519", "key_size": 48, "derived": True, "convergent_encryption": True},
        companions={"convergent_encryption": {"derived": True}, "key_size": {"type": "hmac"}},
        rejected=MANAGED_KEY | {"external_key_ref"},
        unread={"context"},
    ),
    "transit: keys/{name}/config": setting(
        "keys/a/config",
        before=ROTATED_KEY,
        read_path="keys/a",
        samples=PERMANENT | {"min_decryption_version": 2, "min_encryption_version": 2},
    ),
    "transit: keys/{name}/trim": setting(
        "keys/a/trim",
        {"min_available_version": 1},
        before=ROTATED_KEY | {"keys/a/config": {"min_decryption_version": 2, "min_encryption_version": 2}},
        read_path="keys/a",
        samples={"min_available_version": 2},
    ),
    "transit: config/keys": setting("config/keys"),
    "transit: cache-config": setting("cache-config"),
}

# -- identity --

SCIM = {"scim_client_id"}
ENTITY = Record("entity/name/a", rejected=SCIM, unread={"id", "name"})
GROUP = Record(
    "group/name/a",
    samples={"type": "external", "member_entity_ids": ["$entity"], "member_group_ids": ["$group"]},
    rejected=SCIM,
    unread={"id", "name"},
)
ALIAS = Record(
    "entity-alias",
    {"name": "a", "mount_accessor": "$accessor", "canonical_id": "$entity"},
    read_path="entity-alias/id/$written",
    samples={"mount_accessor": "$other_accessor", "canonical_id": "$other_entity", "entity_id": "$other_entity"},
    companions={"entity_id": {"canonical_id": None}},
    shown={"entity_id": {"canonical_id": "$other_entity"}},
    unread={"id"},
    is_deletable=False,
)
GROUP_ALIAS = setting(
    "group-alias",
    {"name": "a", "mount_accessor": "$accessor", "canonical_id": "$group"},
    read_path="group-alias/id/$written",
    samples={"mount_accessor": "$other_accessor", "canonical_id": "$other_group"},
    unread={"id"},
)
TOTP_METHOD = setting(
    "mfa/method/totp",
    {"issuer": "a"},
    read_path="mfa/method/totp/$written",
    samples={"digits": 8, "skew": 0, "key_size": 32, "qr_size": 300},
    shown={"method_name": {"name": "sample"}},
    rejected={"enable_self_enrollment"},
)
BY_ID: dict[str, Any] = {"unread": {"id"}, "is_deletable": False}

IDENTITY_RECORDS = {
    "identity: entity": replace(ENTITY, path="entity", read_path="entity/id/$written", **BY_ID),
    "identity: entity/id/{entity_id}": replace(ENTITY, path="entity/id/$entity", **BY_ID),
    "identity: entity/name/{name...}": ENTITY,
    "identity: group": replace(GROUP, path="group", read_path="group/id/$written", **BY_ID),
    "identity: group/id/{group_id}": replace(GROUP, path="group/id/$internal_group", rejected=SCIM | {"type"}, **BY_ID),
    "identity: group/name/{name...}": GROUP,
    "identity: entity-alias": ALIAS,
    "identity: entity-alias/id/{alias_id}": replace(
        ALIAS, path="entity-alias/id/$alias", read_path="", rejected={"external_id", "issuer"}
    ),
    "identity: group-alias": GROUP_ALIAS,
    "identity: group-alias/id/{alias_id}": replace(GROUP_ALIAS, path="group-alias/id/$group_alias", read_path=""),
    "identity: mfa/method/totp": TOTP_METHOD,
    "identity: mfa/method/totp/{method_id}": replace(TOTP_METHOD, path="mfa/method/totp/$method", read_path=""),
    "identity: mfa/login-enforcement/{name}": Record(
        "mfa/login-enforcement/a",
        {"mfa_method_ids": ["$method"], "auth_method_types": ["approle"]},
        samples={
            "mfa_method_ids": ["$method"],
            "auth_method_accessors": ["$accessor"],
            "auth_method_types": ["userpass"],
            "identity_entity_ids": ["$entity"],
            "identity_group_ids": ["$group"],
        },
    ),
    "identity: oidc/config": setting("oidc/config", samples={"issuer": "$outside"}),
    "identity: oidc/key/{name}": Record("oidc/key/a", {"algorithm": "ES256"}, samples={"algorithm": "EdDSA"}),
    "identity: oidc/role/{name}": Record(
        "oidc/role/a",
        {"key": "$signing_key"},
        {"oidc/key/b": {"algorithm": "ES256"}},
        samples={"key": "b", "template": TEMPLATE},
    ),
    "identity: oidc/provider/{name}": Record(
        "oidc/provider/a",
        before={"oidc/scope/sample": {}},
        samples={"issuer": "$outside"},
        shown={"issuer": {"issuer": "$outside/v1/identity/oidc/provider/a"}},
    ),
    "identity: oidc/scope/{name}": Record("oidc/scope/a", samples={"template": TEMPLATE}),
    "identity: oidc/client/{name}": Record(
        "oidc/client/a",
        {"key": "$signing_key"},
        {"oidc/key/b": {"algorithm": "ES256"}},
        samples={"client_type": "public", "key": "b", "assignments": ["allow_all"]},
    ),
    "identity: oidc/assignment/{name}": Record("oidc/assignment/a"),
}

# -- auth methods --

NO_KEYS: dict[str, Any] = {"jwt_validation_pubkeys": []}
DISCOVERY = NO_KEYS | {"oidc_discovery_url": "$outside"}
USER = {"password_hash": bcrypt.hashpw(b"a", bcrypt.gensalt(5)).decode()}

METHOD_RECORDS = {
    "auth/approle: role/{role_name}": Record(
        "role/a",
        companions={"bind_secret_id": {"token_bound_cidrs": ["10.1.0.0/16"]}},
        shown={"bound_cidr_list": {"secret_id_bound_cidrs": ["10.1.0.0/16"]}},
        unread={"role_id"},
    ),
    "auth/approle: role/{role_name}/role-id": setting("role/a/role-id", {"role_id": "a"}, before={"role/a": {}}),
    "auth/approle: role/{role_name}/{field}": setting(
        "role/a/$field",
        before={"role/a": {"token_bound_cidrs": ["10.2.0.0/16"]}},
        only={"bind_secret_id", "period", "policies"}
        | {f"secret_id_{name}" for name in ("bound_cidrs", "num_uses", "ttl")}
        | {f"token_{name}" for name in ("bound_cidrs", "max_ttl", "num_uses", "ttl")},
    ),
    "auth/aws: config/client": Record(
        "config/client",
        {"access_key": "a", "secret_key": "b"},
        samples={
            "allowed_sts_header_values": ["X-Amz-Team"],
            "iam_endpoint": "$outside",
            "sts_endpoint": "$outside",
            "sts_region": "eu-west-1",
        },
        rejected={*ROOT_ROTATION, "identity_token_audience", "identity_token_ttl", "role_arn"},
        unread={"secret_key"},
    ),
    "auth/aws: config/identity": setting(
        "config/identity",
        samples={
            "iam_alias": "full_arn",
            "iam_metadata": ["client_arn"],
            "ec2_alias": "image_id",
            "ec2_metadata": ["region"],
        },
    ),
    "auth/aws: config/sts/{account_id}": Record("config/sts/123456789012", {"sts_role": "a"}),
    "auth/aws: role/{name}": Record(
        "role/a",
        {"bound_iam_principal_arn": "arn:aws:iam::123456789012:*", "resolve_aws_unique_ids": False},
        samples={"bound_iam_principal_arn": ["arn:aws:iam::123456789012:role/*"]},
        rejected={"auth_type", *EC2_FIELDS},
    ),
    "auth/azure: config": Record(
        "config",
        AZURE | {"resource": "a"},
        samples=AZURE_SAMPLES,
        shown={name: {name: 7200 * 10**9} for name in ("retry_delay", "max_retry_delay")},
        rejected=AZURE_REJECTED,
    ),
    "auth/azure: role/{name}": Record("role/a", {"bound_group_ids": "a"}),
    "auth/cert: config": setting("config"),
    "auth/cert: crls/{name}": Record(
        "crls/a",
        {"crl": AUTHORITY.revocation_list().decode()},
        samples={"crl": AUTHORITY.revocation_list(OTHER).decode()},
        shown={"crl": {"serials": {str(OTHER.certificate.serial_number): {}}}},
        unread={"url"},  # shown within `cdp`, once the list has been fetched
    ),
    "auth/cert: certs/{name}": Record(
        "certs/a",
        {"certificate": AUTHORITY.pem},
        samples={"required_extensions": ["1.2.3.4:a*"]},
        shown={"lease": {"token_ttl": 7200}},
    ),
    "auth/jwt: role/{name}": Record(
        "role/a",
        {"role_type": "jwt", "user_claim": "sub", "bound_subject": "a"},
        samples={"role_type": "oidc", "bound_claims_type": "glob"},
        companions={"role_type": {"allowed_redirect_uris": ["$outside"]}},
    ),
    "auth/gcp: config": replace(
        GCP_CONFIG,
        samples=GCP_CONFIG.samples
        | {"iam_alias": "unique_id", "gce_alias": "instance_id", "iam_metadata": ["role"], "gce_metadata": ["zone"]},
        unread={"credentials", "google_certs_endpoint"},
    ),
    "auth/gcp: role/{name}": Record(
        "role/a",
        {"type": "gce", "bound_zones": ["a"]},
        samples={"type": "gce", "bound_labels": ["a:b"], "max_jwt_exp": 600},
        companions={
            "bound_zone": {"bound_zones": None},
            **{
                name: {"type": "iam", "bound_service_accounts": "*", "bound_zones": None}
                for name in ("max_jwt_exp", "allow_gce_inference")
            },
        },
        shown={
            "bound_labels": {"bound_labels": {"a": "b"}},
            **{older: {name: ["sample"]} for older, name in GCP_OLDER_NAMES.items()},
        },
    ),
    "auth/github: config": setting(
        "config",
        {"organization": "a", "organization_id": 1, "base_url": "$outside/"},
        samples={"base_url": "$outside/api/v3/"},
    ),
    "auth/github: map/teams/{key}": Record("map/teams/a"),
    "auth/github: map/users/{key}": Record("map/users/a"),
    "auth/jwt: config": setting(
        "config",
        {"jwt_validation_pubkeys": [pem(AUTHORITY.key)]},
        samples={
            "jwt_validation_pubkeys": [pem(OTHER.key).strip()],
            "jwks_url": "$outside/keys",
            "jwks_pairs": [{"jwks_url": "$outside/keys", "jwks_ca_pem": ""}],
            "oidc_discovery_url": "$outside",
            "oidc_response_mode": "form_post",
            "oidc_response_types": ["code"],
            "jwt_supported_algs": ["ES384"],
            "provider_config": {"provider": "ibmisam"},
        },
        companions=dict.fromkeys(("jwks_url", "jwks_pairs", "oidc_discovery_url"), NO_KEYS)
        | {"oidc_client_id": DISCOVERY | {"oidc_client_secret": "a"}, "oidc_discovery_ca_pem": DISCOVERY}
        | {"jwks_ca_pem": NO_KEYS | {"jwks_url": "$outside/keys"}},
        rejected={"override_allowed_server_names"},
        unread={"skip_jwks_validation"},
    ),
    "auth/kubernetes: role/{name}": Record(
        "role/a",
        {"bound_service_account_names": "a", "bound_service_account_namespaces": "a"},
        samples={"bound_service_account_namespace_selector": SELECTOR, "alias_name_source": "serviceaccount_name"},
    ),
    "auth/kubernetes: config": setting(
        "config",
        KUBERNETES,
        samples={"pem_keys": [pem(OTHER.key).strip()], "signer_mount": "$signer"},
    ),
    "auth/ldap: config": setting(
        "config",
        LDAP,
        samples=LDAP_SAMPLES | {"schema": "ad", "rotation_url": "ldaps://$endpoint"},
        companions=LDAP_COMPANIONS,
        rejected=ROOT_ROTATION,
    ),
    "auth/ldap: groups/{name...}": Record("groups/a"),
    "auth/ldap: users/{name...}": Record("users/a"),
    "auth/okta: config": setting(
        "config", {"org_name": "a"}, companions={"organization": {"org_name": None}}, unread={"api_token", "token"}
    ),
    "auth/okta: groups/{name...}": Record("groups/a"),
    "auth/okta: users/{name...}": Record("users/a"),
    "auth/radius: config": setting("config", {"host": "127.0.0.1", "secret": "a"}),
    "auth/radius: users/{name}": Record("users/a"),
    "auth/token: roles/{role_name}": Record("roles/a", companions={"token_type": {"orphan": True, "renewable": False}}),
    "auth/userpass: users/{username}": Record("users/a", USER),
    "auth/userpass: users/{username}/policies": setting(
        "users/a/policies", before={"users/a": USER}, read_path="users/a"
    ),
}

# -- sys --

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
        samples={"url": "$outside/other", "filter": 'operation == "write"'},
        unread={"replace_writers"},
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
    "sys: storage/raft/autopilot/configuration": setting(
        "storage/raft/autopilot/configuration", companions={"cleanup_dead_servers": {"min_quorum": 3}}
    ),
}

RECORDS = ENGINE_RECORDS | IDENTITY_RECORDS | METHOD_RECORDS | SYSTEM_RECORDS

ACTIONS = {
    "it creates a key in IAM; tests/engines/aws and the comparison with Vault read it back": {
        "aws: static-roles/{name}"
    },
    "an action, not a record": {
        "aws: creds/{name}",
        "aws: sts/{name}",
        "auth/jwt: oidc/callback",
        "auth/token: lookup",
        "auth/token: lookup-self",
        "gcp: key/{name}",
        "gcp: roleset/{name}/key",
        "gcp: static-account/{name}/key",
        "identity: oidc/provider/{name}/authorize",
        "sys: generate-root",
        "sys: generate-root-token/attempt",
        "sys: generate-root/attempt",
        "sys: init",
        "sys: internal/specs/openapi",
        "sys: wrapping/lookup",
        "sys: plugins/pins/{kind}/{name}",
        "totp: code/{name}",
        *(
            f"sys: {ceremony}/{step}"
            for ceremony in ("rekey", "rekey-recovery-key", "rotate/root", "rotate/recovery")
            for step in ("init", "verify")
        ),
    },
    "it needs Google; tests/engines/gcp reads each field back": {
        "gcp: impersonated-account/{name}",
        "gcp: roleset/{name}",
        "gcp: static-account/{name}",
    },
    "the same handler as a record that is tried": {
        "auth/oidc: config",
        "auth/oidc: oidc/callback",
        "auth/oidc: role/{name}",
        "identity: alias/id/{alias_id}",
        "identity: persona/id/{alias_id}",
        "sys: rotate/keyring/config",
    },
    "needs an ACME client; tests/e2e/acme/ has one": {"pki: acme/mgmt/account/keyid/{keyid}"},
}
"""The writes that are not tried, by reason."""
