"""What the packed data holds from 0.3.0 on: what this release added, and names in several spellings."""

import time
from typing import Any, Final

from cryptography.hazmat.primitives.asymmetric import ec

from tests.e2e.upgrade.contents.since_0_1_0 import LIFE, Question
from tests.e2e.upgrade.contents.since_0_1_1 import NOWHERE, YEARS_SECONDS, Do, written
from tests.e2e.upgrade.contents.since_0_2_0 import URL
from tests.support.identity_provider import pem, sign

PASSWORD: Final = {"password": "correct horse"}
GUARDED: Final = f"""
path "secret/data/guarded" {{
  capabilities = ["read", "update"]
  control_group = {{
    ttl = "{LIFE}"
    factor "leads" {{
      controlled_capabilities = ["read", "update"]
      identity {{
        group_names = ["Leads"]
        approvals   = 1
      }}
    }}
  }}
}}
"""
MIXED_CASE: Final = """
path "auth/approle/role/Deploy/role-id" { capabilities = ["read"] }
path "auth/userpass/users/*"            { capabilities = ["read"] }
path "auth/userpass/users/Bob"          { capabilities = ["deny"] }
path "identity/group/name/Leads"        { capabilities = ["read"] }
path "sys/policies/acl/Team*"           { capabilities = ["read"] }
path "secret/data/Cased"                { capabilities = ["read"] }
"""
ZERO_EXPIRATION: Final = """
path "secret/data/shared/*" { capabilities = ["read"] }
path "secret/data/shared/text" {
  capabilities = ["deny"]
  expiration   = "0001-01-01T00:00:00Z"
}
path "secret/data/blue/own" {
  capabilities = ["read"]
  expiration   = 0
}
"""
LONG: Final = "".join(f'path "secret/data/many/{number:03}" {{ capabilities = ["read"] }}\n' for number in range(1000))
"""Long enough to be stored with its parsed form."""


def fill(do: Do, tokens: dict[str, str]) -> list[Question]:
    """Store one of everything, add the tokens that were made, and return questions without responses."""
    return [
        *_approvals(do, tokens),
        *_policies(do, tokens),
        *_aliases(do, tokens),
        *_lockouts(do),
        *_quotas(do),
        *_settings(do),
    ]


def _person(do: Do, tokens: dict[str, str], name: str, policy: str) -> str:
    """Create a user with a policy of that name, log in, and return the entity's id."""
    do("PUT", f"sys/policies/acl/{name}", {"policy": policy})
    do("POST", f"auth/userpass/users/{name}", {**PASSWORD, "token_policies": [name]})
    auth = do("POST", f"auth/userpass/login/{name}", PASSWORD, "")["auth"]
    tokens[name] = auth["client_token"]
    return str(auth["entity_id"])


def _approvals(do: Do, tokens: dict[str, str]) -> list[Question]:
    do("POST", "secret/data/guarded", {"data": {"for": "two people"}})
    _person(do, tokens, "requester", GUARDED)
    approver = _person(do, tokens, "approver", 'path "sys/control-group/*" { capabilities = ["update"] }')
    do("POST", "identity/group", {"name": "Leads", "member_entity_ids": [approver]})
    waiting, approved = (do("GET", "secret/data/guarded", None, "requester")["wrap_info"] for _ in range(2))
    do("POST", "sys/control-group/authorize", {"accessor": approved["accessor"]}, "approver")
    tokens["approved"] = approved["token"]
    ending: tuple[
        tuple[str, Any, str, Any], ...
    ] = (  # A restore ends open requests, so only an upgraded cluster is asked.
        ("sys/control-group/request", {"accessor": waiting["accessor"]}, "root", {"approved": False}),
        ("sys/control-group/request", {"accessor": approved["accessor"]}, "root", {"approved": True}),
        ("sys/wrapping/unwrap", {}, "approved", {"data": {"for": "two people"}}),
    )
    return [
        Question("GET", "sys/policies/acl/requester"),
        *(
            Question("POST", path, fields, token, is_asked_once=True, status=200, response={"data": data})
            for path, fields, token, data in ending
        ),
    ]


def _policies(do: Do, tokens: dict[str, str]) -> list[Question]:
    do("POST", "auth/approle/role/Deploy", {"token_policies": ["team"]})
    for name in ("Cased", "cased"):
        do("POST", f"secret/data/{name}", {"data": {"name": name}})
    policies = {"mixed-case": MIXED_CASE, "zero-expiration": ZERO_EXPIRATION, "long": LONG}
    for name, policy in policies.items():
        _person(do, tokens, name, policy)
    reads = {
        "mixed-case": (
            "auth/approle/role/Deploy/role-id",
            "auth/approle/role/ci/role-id",
            "auth/userpass/users/Bob",
            "auth/userpass/users/long",
            "identity/group/name/Leads",
            "sys/policies/acl/Team",
            "secret/data/Cased",
            "secret/data/cased",
        ),
        # The path with the expired denial is missing: the release granted it by mistake.
        "zero-expiration": ("secret/data/shared/app/config",),
        "long": ("secret/data/many/059", "secret/data/versions"),
    }
    return [
        *(Question("GET", f"sys/policies/acl/{name}") for name in policies if name != "long"),
        *(Question("GET", path, token=name) for name, paths in reads.items() for path in paths),
    ]


def _aliases(do: Do, tokens: dict[str, str]) -> list[Question]:
    do("POST", "sys/auth/sso", {"type": "jwt"})
    key = ec.generate_private_key(ec.SECP256R1())
    do("POST", "auth/sso/config", {"jwt_validation_pubkeys": [pem(key)], "jwt_supported_algs": ["ES256"]})
    role = {"role_type": "jwt", "user_claim": "sub", "groups_claim": "groups", "bound_audiences": ["vault"]}
    do("POST", "auth/sso/role/People", role)
    accessor = do("GET", "sys/auth")["data"]["sso/"]["accessor"]
    group = do("POST", "identity/group", {"name": "Admins", "type": "external", "policies": ["team"]})["data"]["id"]
    do("POST", "identity/group-alias", {"name": "Kube-Admins", "mount_accessor": accessor, "canonical_id": group})
    now = int(time.time())
    questions = []
    for subject in ("Kate", "Ann.Lee@Shop.example"):
        claims = {"sub": subject, "aud": "vault", "groups": ["Kube-Admins"], "iat": now, "exp": now + YEARS_SECONDS}
        login: dict[str, Any] = {"role": "People", "jwt": sign(claims, key)}
        tokens[subject] = do("POST", "auth/sso/login", login, "")["auth"]["client_token"]
        questions += [
            Question("POST", "auth/sso/login", login, token=""),
            Question("POST", "auth/token/renew-self", {}, token=subject),
            Question("GET", "secret/data/shared/app/config", token=subject),
            Question("POST", "identity/lookup/entity", {"alias_name": subject, "alias_mount_accessor": accessor}),
        ]
    return [*questions, Question("GET", "identity/group/name/Admins")]


def _lockouts(do: Do) -> list[Question]:
    lockout = {"lockout_threshold": 1, "lockout_duration": LIFE, "lockout_counter_reset_duration": LIFE}
    for kind in ("userpass", "approle"):
        do("POST", f"sys/auth/strict-{kind}", {"type": kind})
        do("POST", f"sys/auth/strict-{kind}/tune", {"user_lockout_config": lockout})
    do("POST", "auth/strict-userpass/users/Eve", PASSWORD)
    do("POST", "auth/strict-userpass/login/Eve", {"password": "wrong"}, "", expected=400)
    do("POST", "auth/strict-approle/role/job", {"token_policies": ["team"]})
    machine = {
        "role_id": do("GET", "auth/strict-approle/role/job/role-id")["data"]["role_id"],
        "secret_id": do("POST", "auth/strict-approle/role/job/secret-id", {})["data"]["secret_id"],
    }
    do("POST", "auth/strict-approle/login", {**machine, "secret_id": "wrong"}, "", expected=400)
    return [
        *(Question("POST", f"auth/strict-userpass/login/{name}", PASSWORD, token="") for name in ("Eve", "eve")),
        Question("POST", "auth/strict-approle/login", machine, token=""),
    ]


def _quotas(do: Do) -> list[Question]:
    return written(
        do,
        {
            "sys/quotas/rate-limit/user": {"path": "auth/userpass/login/Lim", "rate": 1, "interval": "1h"},
            "sys/quotas/rate-limit/role": {"path": "auth/sso", "role": "People", "rate": 1000},
            "sys/quotas/lease-count/role": {"path": "auth/approle", "role": "Deploy", "max_leases": 10},
        },
    )


def _settings(do: Do) -> list[Question]:
    do("POST", "sys/clock/reset", {})
    questions = written(
        do,
        {
            "sys/events/webhooks/slow": {"url": URL, "event_types": "kv-v2/*", "paths": "unused/*", "timeout": 50},
            "ca/roles/edwards": {"allowed_domains": "shop.example", "key_type": "ed25519", "key_bits": 256},
            "database/config/documents": {
                "plugin_name": "mongodb-database-plugin",
                "connection_url": f"mongodb://{{{{username}}}}:{{{{password}}}}@{NOWHERE}/admin?appName=shop",
                "username": "admin",
                "password": "admin-password",
                "verify_connection": False,
            },
        },
    )
    do("POST", "sys/events/webhooks/slow/pause", {})
    return questions
