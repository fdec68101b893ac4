"""What the packed data holds: one of everything a release can store, and questions whose responses must stay."""

import base64
from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct, field

POLICY: Final = """
path "secret/data/{{identity.entity.metadata.team}}/*" { capabilities = ["create", "read", "update"] }
path "secret/data/shared/+/config" { capabilities = ["read"] }
path "transit/decrypt/*" { capabilities = ["update"] }
path "auth/token/create" { capabilities = ["update"] }
"""
PARAMETERS: Final = """
path "old/limited" {
  capabilities = ["create", "update", "read"]
  allowed_parameters = { "size" = ["small", "large"], "*" = [] }
  denied_parameters = { "color" = ["red"] }
}
"""
SECRETS: Final[dict[str, Any]] = {
    "shared/app/config": {"username": "rod.anami", "password": "s3cret!"},
    "shared/text": {"lines": "one\r\ntwo\n", "word": "größer 漢字 🔑", "empty": ""},
    "shared/numbers": {"large": 123456789012345678901234567890, "small": 1.50, "none": None, "true": True},
    "shared/nested": {"list": [1, [2, {"three": 3}]], "object": {"a": {"b": {"c": []}}}},
    "blue/own": {"team": "blue"},
    "50%off/a b/description='x'": {"odd": "path"},
}
TRANSIT_KEYS: Final = ("aes256-gcm96", "aes128-gcm96", "chacha20-poly1305", "ed25519", "ecdsa-p256", "rsa-2048", "hmac")
TEXT: Final = base64.b64encode(b"kept across versions").decode()
LIFE: Final = "43800h"
"""Five years: the data is opened long after it was packed."""


class Question(Struct):
    """A request, and what the release answered.

    Attributes:
        token: by its name in the pack.
        is_asked_once: it uses something up, so it is asked once, after the upgrade.
    """

    method: str
    path: str
    fields: Any = None
    token: str = "root"
    is_asked_once: bool = False
    status: int = 0
    response: Any = field(default=None, name="answer")


def fill(do: Callable[..., Any], tokens: dict[str, str]) -> list[Question]:
    """Store one of everything, add the tokens that were made, and return questions without responses.

    Args:
        do: from method, path, fields, the name of a token and more headers to the response, which is a success
            unless `expected` names another status.
        tokens: by their names.
    """
    return [
        *_secrets(do),
        *_transit(do),
        *_policies_and_people(do, tokens),
        *_tokens(do, tokens),
        *_system(do),
    ]


def _secrets(do: Callable[..., Any]) -> list[Question]:
    do("POST", "sys/mounts/old", {"type": "kv", "description": "version 1", "options": {"version": "1"}})
    do("POST", "old/limited", {"size": "small"})
    for path, data in SECRETS.items():
        do("POST", f"secret/data/{path}", {"data": data})
        do("POST", f"old/{path}", data)
    for number in range(12):
        do("POST", "secret/data/versions", {"data": {"number": number, "filling": "x" * 40 * number}})
    do("POST", "secret/delete/versions", {"versions": [5]})
    do("PUT", "secret/destroy/versions", {"versions": [6]})
    metadata = {
        "max_versions": 20,
        "cas_required": True,
        "custom_metadata": {"owner": "blue"},
        "delete_version_after": LIFE,
    }
    do("POST", "secret/metadata/versions", metadata)
    do("DELETE", "secret/data/shared/nested")
    for number in range(60):
        do("POST", f"secret/data/many/{number:03}", {"data": {"number": number}})
    return [
        *(Question("GET", f"secret/data/{path}") for path in SECRETS),
        *(Question("GET", f"old/{path}") for path in SECRETS),
        *(Question("GET", f"secret/data/versions?version={number}") for number in (0, 1, 5, 6, 11)),
        Question("GET", "secret/metadata/versions"),
        *(Question("LIST", path) for path in ("secret/metadata/shared", "secret/metadata/many", "old", "old/shared")),
        Question("POST", "secret/data/versions", {"data": {}, "options": {"cas": 3}}),
    ]


def _transit(do: Callable[..., Any]) -> list[Question]:
    do("POST", "sys/mounts/transit", {"type": "transit"})
    questions = []
    for kind in TRANSIT_KEYS:
        do(
            "POST",
            f"transit/keys/{kind}",
            {"type": kind, "exportable": True, **({"key_size": 32} if kind == "hmac" else {})},
        )
        questions.append(Question("GET", f"transit/keys/{kind}"))
        does_encrypt = "gcm" in kind or "poly" in kind or "rsa" in kind
        for _ in range(2):
            if does_encrypt:
                sealed = do("POST", f"transit/encrypt/{kind}", {"plaintext": TEXT})["data"]["ciphertext"]
                questions.append(Question("POST", f"transit/decrypt/{kind}", {"ciphertext": sealed}))
            if kind in ("ed25519", "ecdsa-p256", "rsa-2048"):
                signed = do("POST", f"transit/sign/{kind}", {"input": TEXT})["data"]["signature"]
                questions.append(Question("POST", f"transit/verify/{kind}", {"input": TEXT, "signature": signed}))
            questions.append(Question("POST", f"transit/hmac/{kind}", {"input": TEXT, "key_version": 1}))
            if kind != "hmac":
                do("POST", f"transit/keys/{kind}/rotate")
    do("POST", "transit/keys/derived", {"derived": True, "convergent_encryption": True})
    fields = {"plaintext": TEXT, "context": TEXT}
    questions.append(Question("POST", "transit/encrypt/derived", fields))
    return questions


def _policies_and_people(do: Callable[..., Any], tokens: dict[str, str]) -> list[Question]:
    do("PUT", "sys/policies/acl/team", {"policy": POLICY})
    do("PUT", "sys/policies/acl/limited", {"policy": PARAMETERS})
    do("PUT", "sys/policies/password/short", {"policy": 'length = 12\nrule "charset" { charset = "abc" }'})
    for kind in ("userpass", "approle"):
        do("POST", f"sys/auth/{kind}", {"type": kind})
        do("POST", f"sys/auth/{kind}/tune", {"default_lease_ttl": LIFE, "max_lease_ttl": LIFE})
    do("POST", "auth/userpass/users/bob", {"password": "correct horse", "token_policies": ["team"]})
    role = {
        "token_policies": ["limited"],
        "token_ttl": LIFE,
        "secret_id_num_uses": 0,
        "token_bound_cidrs": ["127.0.0.0/8"],
    }
    do("POST", "auth/approle/role/ci", role)
    role_id = do("GET", "auth/approle/role/ci/role-id")["data"]["role_id"]
    secret_id = do("POST", "auth/approle/role/ci/secret-id", {"metadata": '{"of": "ci"}'})["data"]["secret_id"]
    bob = do("POST", "auth/userpass/login/bob", {"password": "correct horse"}, "")["auth"]
    machine = {"role_id": role_id, "secret_id": secret_id}
    tokens["bob"] = bob["client_token"]
    tokens["ci"] = do("POST", "auth/approle/login", machine, "")["auth"]["client_token"]
    do("POST", f"identity/entity/id/{bob['entity_id']}", {"name": "bob", "metadata": {"team": "blue"}})
    do("POST", "identity/group", {"name": "readers", "member_entity_ids": [bob["entity_id"]], "policies": ["limited"]})
    rejected = {"errors": ["invalid username or password"]}
    return [
        Question("GET", "sys/policies/acl/team"),
        Question("GET", "sys/policies/password/short"),
        Question("GET", "auth/userpass/users/bob"),
        Question("GET", "auth/approle/role/ci"),
        Question("GET", "identity/entity/name/bob"),
        Question("GET", "identity/group/name/readers"),
        Question("GET", "secret/data/blue/own", token="bob"),
        Question("GET", "secret/data/shared/text", token="bob"),
        Question("POST", "old/limited", {"size": "small"}, token="bob"),
        Question("POST", "old/limited", {"size": "huge"}, token="ci"),
        Question("GET", "auth/token/lookup-self", token="bob"),
        Question("GET", "auth/token/lookup-self", token="ci"),
        Question("POST", "auth/userpass/login/bob", {"password": "correct horse"}, token=""),
        Question(
            "POST",
            "auth/userpass/login/bob",
            {"password": "wrong"},
            "",
            is_asked_once=True,
            status=400,
            response=rejected,
        ),
        Question("POST", "auth/approle/login", machine, token=""),
        Question("POST", "auth/token/renew-self", {}, token="bob"),
    ]


def _tokens(do: Callable[..., Any], tokens: dict[str, str]) -> list[Question]:
    def make(name: str, fields: dict[str, Any], path: str = "create", by: str = "root") -> None:
        tokens[name] = do("POST", f"auth/token/{path}", fields, by)["auth"]["client_token"]

    do("POST", "auth/token/roles/job", {"allowed_policies": "team", "orphan": True, "token_period": LIFE})
    make("service", {"policies": ["team", "limited"], "ttl": LIFE, "meta": {"for": "tests"}, "display_name": "service"})
    make("child", {"policies": ["team"], "ttl": LIFE}, by="service")
    make("orphan", {"policies": ["limited"], "ttl": LIFE, "explicit_max_ttl": LIFE}, "create-orphan")
    make("periodic", {"policies": ["team"], "period": LIFE})
    make("batch", {"policies": ["team"], "type": "batch", "ttl": LIFE})
    make("job", {"policies": ["team"]}, "create/job")
    do("POST", "cubbyhole/own", {"of": "the service"}, "service")
    made = ("service", "child", "orphan", "periodic", "batch", "job")
    wrapped = do("POST", "sys/wrapping/wrap", {"kept": "wrapped"}, wrap_ttl=LIFE)
    tokens["wrapped"] = wrapped["wrap_info"]["token"]
    unwrapped = {"data": {"kept": "wrapped"}}
    return [
        *(Question("GET", "auth/token/lookup-self", token=name) for name in made),
        *(Question("POST", "auth/token/renew-self", {}, token=name) for name in made if name != "batch"),
        Question("GET", "secret/data/shared/app/config", token="child"),
        Question("GET", "secret/data/shared/app/config", token="orphan"),
        Question("GET", "cubbyhole/own", token="service"),
        Question("GET", "auth/token/roles/job"),
        Question("POST", "sys/wrapping/unwrap", {}, "wrapped", is_asked_once=True, status=200, response=unwrapped),
    ]


def _system(do: Callable[..., Any]) -> list[Question]:
    do("POST", "sys/quotas/rate-limit/logins", {"path": "auth/approle", "rate": 1000})
    do("PUT", "sys/audit/out", {"type": "file", "options": {"file_path": "discard"}})
    do("POST", "sys/rotate")
    return [
        *(Question("GET", path) for path in ("sys/mounts", "sys/auth", "sys/audit", "sys/quotas/rate-limit/logins")),
        Question("LIST", "sys/policies/acl"),
    ]
