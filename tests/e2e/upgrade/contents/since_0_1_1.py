"""What the packed data holds from 0.1.1 on: one of everything that this release added."""

import time
from collections.abc import Callable
from typing import Any, Final

from cryptography.hazmat.primitives.asymmetric import ec

from tests.e2e.upgrade.contents.since_0_1_0 import LIFE, TEXT, Question
from tests.support.identity_provider import pem, sign

Do = Callable[..., Any]

NOWHERE: Final = "127.0.0.1:9"
"""The address of the external systems. Nothing that the questions ask contacts it."""
YEARS_SECONDS: Final = 5 * 365 * 86400


def fill(do: Do, tokens: dict[str, str]) -> list[Question]:
    """Store one of everything, add the tokens that were made, and return questions without responses."""
    return [
        *_pki(do),
        *_keys(do),
        *_accounts(do),
        *_jwt(do, tokens),
        *_other_logins(do),
        *_identity(do),
        *_namespace(do, tokens),
    ]


def written(do: Do, records: dict[str, Any]) -> list[Question]:
    """Write records, and return a question that reads each."""
    for path, fields in records.items():
        do("POST", path, fields)
    return [Question("GET", path) for path in records]


def _pki(do: Do) -> list[Question]:
    for name in ("root-ca", "ca"):
        do("POST", f"sys/mounts/{name}", {"type": "pki"})
    authority = {"key_type": "ec", "ttl": "43000h"}
    do("POST", "root-ca/root/generate/internal", {**authority, "common_name": "Root"})
    request = do("POST", "ca/intermediate/generate/internal", {"key_type": "ec", "common_name": "Issuing"})["data"]
    signing = {"csr": request["csr"], "ttl": "42000h", "format": "pem_bundle", "permitted_dns_domains": "shop.example"}
    signed = do("POST", "root-ca/root/sign-intermediate", signing)["data"]
    do("POST", "ca/intermediate/set-signed", {"certificate": signed["certificate"]})
    questions = written(
        do,
        {
            "ca/roles/web": {"allowed_domains": "shop.example", "allow_subdomains": True, "key_type": "ec"},
            "ca/config/crl": {"expiry": "48h", "auto_rebuild": True},
            "ca/config/cluster": {"path": "https://vault.shop.example/v1/ca"},
            "ca/config/acme": {"enabled": True, "eab_policy": "always-required"},
            "ca/config/auto-tidy": {"enabled": True, "tidy_cert_store": True, "interval_duration": "24h"},
        },
    )
    leaf = {"common_name": "www.shop.example", "ttl": "41000h"}
    serials = [do("POST", "ca/issue/web", leaf)["data"]["serial_number"] for _ in range(3)]
    do("POST", "ca/revoke", {"serial_number": serials[0]})
    return [
        *questions,
        *(Question("GET", f"ca/cert/{serial}") for serial in serials),
        *(Question("GET", path) for path in ("ca/issuer/default", "ca/cert/ca_chain", "root-ca/issuer/default")),
        *(Question("LIST", path) for path in ("ca/certs", "ca/certs/revoked", "ca/keys")),
    ]


def _keys(do: Do) -> list[Question]:
    for kind in ("ssh", "totp"):
        do("POST", f"sys/mounts/{kind}", {"type": kind})
    questions = written(
        do,
        {
            "ssh/config/ca": {"key_type": "ssh-ed25519"},
            "ssh/roles/people": {"key_type": "ca", "allow_user_certificates": True, "allowed_users": "ann,bob"},
            "ssh/roles/once": {"key_type": "otp", "default_user": "ann", "cidr_list": "10.0.0.0/8"},
            "totp/keys/mail": {"generate": True, "issuer": "Mail", "account_name": "ann", "qr_size": 0},
            "transit/keys/wide": {"type": "xchacha20-poly1305"},
        },
    )
    sealed = do("POST", "transit/encrypt/wide", {"plaintext": TEXT})["data"]["ciphertext"]
    return [*questions, Question("POST", "transit/decrypt/wide", {"ciphertext": sealed})]


def _accounts(do: Do) -> list[Question]:
    for kind in ("database", "ldap", "rabbitmq", "kubernetes"):
        do("POST", f"sys/mounts/{kind}", {"type": kind})
    login = {"username": "admin", "password": "admin-password", "verify_connection": False}
    do("POST", "rabbitmq/config/connection", {**login, "connection_uri": f"http://{NOWHERE}"})
    return written(
        do,
        {
            "database/config/shop": {
                **login,
                "plugin_name": "postgresql-database-plugin",
                "connection_url": f"postgresql://{{{{username}}}}:{{{{password}}}}@{NOWHERE}/shop",
                "allowed_roles": "reader",
            },
            "database/roles/reader": {"db_name": "shop", "creation_statements": 'CREATE ROLE "{{name}}"'},
            "ldap/config": {"url": f"ldap://{NOWHERE}", "binddn": "cn=admin", "bindpass": "admin-password"},
            "rabbitmq/roles/reader": {"vhosts": '{"/": {"read": ".*"}}'},
            "kubernetes/config": {"kubernetes_host": f"https://{NOWHERE}", "disable_local_ca_jwt": True},
            "kubernetes/roles/reader": {
                "allowed_kubernetes_namespace_selector": "matchLabels:\n  team: blue",
                "generated_role_rules": "rules:\n- {apiGroups: [''], resources: [pods], verbs: [list]}",
            },
        },
    )


def _jwt(do: Do, tokens: dict[str, str]) -> list[Question]:
    do("POST", "sys/auth/jwt", {"type": "jwt"})
    key = ec.generate_private_key(ec.SECP256R1())
    role = {"role_type": "jwt", "user_claim": "sub", "groups_claim": "groups", "bound_audiences": ["vault"]}
    questions = written(
        do,
        {
            "auth/jwt/config": {"jwt_validation_pubkeys": [pem(key)], "jwt_supported_algs": ["ES256"]},
            "auth/jwt/role/people": {**role, "bound_claims": {"team": ["b*"]}, "bound_claims_type": "glob"},
        },
    )
    group = do("POST", "identity/group", {"name": "staff", "type": "external", "policies": ["team"]})["data"]["id"]
    accessor = do("GET", "sys/auth")["data"]["jwt/"]["accessor"]
    do("POST", "identity/group-alias", {"name": "staff", "mount_accessor": accessor, "canonical_id": group})
    now = int(time.time())
    claims = {"sub": "ann", "aud": "vault", "team": "blue", "groups": ["staff"], "iat": now, "exp": now + YEARS_SECONDS}
    login = {"role": "people", "jwt": sign(claims, key)}
    tokens["ann"] = do("POST", "auth/jwt/login", login, "")["auth"]["client_token"]
    return [
        *questions,
        Question("POST", "auth/token/renew-self", {}, token="ann"),
        Question("GET", "secret/data/shared/app/config", token="ann"),
        Question("GET", "identity/group/name/staff"),
        Question("POST", "auth/jwt/login", login, token=""),
    ]


def _other_logins(do: Do) -> list[Question]:
    for kind in ("cert", "ldap", "radius", "kubernetes"):
        do("POST", f"sys/auth/{kind}", {"type": kind})
    authority = do("GET", "root-ca/cert/ca")["data"]["certificate"]
    return written(
        do,
        {
            "auth/cert/certs/web": {"certificate": authority, "allowed_common_names": "*.shop.example"},
            "auth/ldap/config": {"url": f"ldap://{NOWHERE}", "userdn": "ou=people", "userattr": "uid"},
            "auth/ldap/groups/staff": {"policies": "team"},
            "auth/radius/config": {"host": "127.0.0.1", "port": 9, "secret": "shared-secret"},
            "auth/kubernetes/config": {"kubernetes_host": f"https://{NOWHERE}", "kubernetes_ca_cert": authority},
            "auth/kubernetes/role/app": {
                "bound_service_account_names": "app",
                "bound_service_account_namespace_selector": '{"matchLabels": {"team": "blue"}}',
                "token_strictly_bind_ip": True,
            },
        },
    )


def _identity(do: Do) -> list[Question]:
    method = do("POST", "identity/mfa/method/totp", {"issuer": "Shop"})["data"]["method_id"]
    signing = {"algorithm": "ES256", "allowed_client_ids": "*", "rotation_period": LIFE, "verification_ttl": LIFE}
    questions = written(
        do,
        {
            "identity/mfa/login-enforcement/radius": {"mfa_method_ids": [method], "auth_method_types": ["radius"]},
            "identity/oidc/key/apps": signing,
            "identity/oidc/role/apps": {"key": "apps", "ttl": "1h"},
            "identity/oidc/client/wiki": {"key": "apps", "redirect_uris": "https://wiki.shop.example/callback"},
            "sys/quotas/lease-count/people": {"path": "auth/jwt", "role": "people", "max_leases": 10_000},
        },
    )
    return [*questions, Question("GET", f"identity/mfa/method/totp/{method}")]


def _namespace(do: Do, tokens: dict[str, str]) -> list[Question]:
    do("POST", "sys/namespaces/blue", {"custom_metadata": {"owner": "ann"}})
    do("POST", "blue/sys/mounts/kv", {"type": "kv"})
    do("POST", "blue/kv/a", {"of": "blue"})
    do("PUT", "blue/sys/policies/acl/reader", {"policy": 'path "kv/*" { capabilities = ["read"] }'})
    tokens["blue"] = do("POST", "blue/auth/token/create", {"policies": ["reader"], "ttl": LIFE})["auth"]["client_token"]
    return [
        Question("GET", "sys/namespaces/blue"),
        Question("GET", "blue/kv/a", token="blue"),
        Question("POST", "blue/kv/a", {"of": "another"}, token="blue"),
    ]
