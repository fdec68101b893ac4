"""What the packed data holds from 0.2.0 on, which buckets the tokens of the earlier files."""

from typing import Final

from cryptography.hazmat.primitives.asymmetric import ec

from tests.e2e.upgrade.contents.since_0_1_0 import LIFE, Question
from tests.e2e.upgrade.contents.since_0_1_1 import NOWHERE, Do, written
from tests.support.identity_provider import pem

LARGE_GROUP_MEMBERS: Final = 1001
URL: Final = f"http://{NOWHERE}"


def fill(do: Do, tokens: dict[str, str]) -> list[Question]:
    """Store one of everything, add the tokens that were made, and return questions without responses."""
    return [*_large_group(do), *_system(do), *_secrets(do, tokens), *_signer(do), *_providers(do), *_logins(do)]


def _large_group(do: Do) -> list[Question]:
    names = (f"member-{number}" for number in range(LARGE_GROUP_MEMBERS))
    members = [do("POST", "identity/entity", {"name": name})["data"]["id"] for name in names]
    questions = written(do, {"identity/group/name/large": {"member_entity_ids": members}})
    return [*questions, Question("GET", f"identity/entity/id/{members[-1]}")]


def _system(do: Do) -> list[Question]:
    do("POST", "sys/audit/chained", {"type": "file", "chain": True, "options": {"file_path": "discard"}})
    questions = written(
        do,
        {
            "sys/internal/counters/config": {"enabled": "enable", "retention_months": 60},
            "sys/reports/config": {"record_reads": True, "flush_interval": 1},
            "sys/events/config": {"max_bytes": 1 << 20},
            "sys/events/webhooks/deploy": {"url": URL, "event_types": "kv-v2/*", "paths": "billing/*"},
        },
    )
    do("POST", "sys/events/webhooks/deploy/pause", {})  # so its events stay stored
    return [*questions, Question("GET", "sys/audit")]


def _secrets(do: Do, tokens: dict[str, str]) -> list[Question]:
    do("POST", "sys/mounts/billing", {"type": "kv"})
    do("POST", "billing/converted", {"from": "version 1"})
    do("POST", "sys/mounts/billing/tune", {"options": {"version": "2"}})
    do("POST", "billing/data/card", {"data": {"key": "k"}})
    do("PUT", "sys/policies/acl/billing", {"policy": 'path "billing/*" { capabilities = ["read"] }'})
    tokens["billing"] = do("POST", "auth/token/create", {"policies": ["billing"], "ttl": LIFE})["auth"]["client_token"]
    deadlines = {"owner": "payments", "expire_time": "2100-01-01", "rotation_period": LIFE}
    return [
        *written(do, {"billing/metadata/card": deadlines}),
        Question("GET", "billing/data/converted", token="billing"),
    ]


def _signer(do: Do) -> list[Question]:
    do("POST", "sys/mounts/signer", {"type": "kubernetes-signer"})
    questions = written(
        do,
        {
            "signer/config": {"issuer": "https://kubernetes.shop.example", "rotation_period": 0},
            "signer/rules/shop": {"namespaces": "shop", "max_ttl": "2h"},
            "signer/external-keys/old": {"public_key": pem(ec.generate_private_key(ec.SECP256R1()))},
        },
    )
    return [*questions, Question("GET", "signer/keys")]


def _providers(do: Do) -> list[Question]:
    for kind in ("aws", "azure", "consul", "gcp", "nomad"):
        do("POST", f"sys/mounts/{kind}", {"type": kind})
    return written(
        do,
        {
            "aws/config/root": {"access_key": "a", "secret_key": "b", "iam_endpoint": URL, "sts_endpoint": URL},
            "aws/roles/reader": {"credential_type": "assumed_role", "role_arns": "arn:aws:iam::123456789012:role/a"},
            "consul/config/access": {"address": NOWHERE, "token": "a"},
            "consul/roles/reader": {"consul_roles": "reader"},
            "nomad/config/access": {"address": URL, "token": "a"},
            "nomad/role/reader": {"policies": "reader"},
        },
    )


def _logins(do: Do) -> list[Question]:
    for kind in ("aws", "azure", "gcp", "github", "okta"):
        do("POST", f"sys/auth/{kind}", {"type": kind})
    principal = {"bound_iam_principal_arn": "arn:aws:iam::123456789012:*", "resolve_aws_unique_ids": False}
    return written(
        do,
        {
            "auth/aws/config/client": {"access_key": "a", "secret_key": "b", "iam_endpoint": URL, "sts_endpoint": URL},
            "auth/aws/role/app": principal,
            "auth/azure/role/app": {"bound_group_ids": "staff"},
            "auth/gcp/role/app": {"type": "gce", "bound_zones": ["europe-west1-b"]},
            "auth/github/config": {"organization": "shop", "organization_id": 1, "base_url": f"{URL}/"},
            "auth/github/map/teams/staff": {"value": "team"},
            "auth/okta/groups/staff": {"policies": "team"},
        },
    )
