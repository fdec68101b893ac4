"""Entities, groups, login MFA and OIDC keep their ids, times and keys."""

import time
from types import SimpleNamespace
from urllib.parse import parse_qs, urlsplit

import jwt
import pytest

from conclave.sdk.totp import CodeKey, secret_of

ENTITY = "id name metadata policies disabled creation_time merged_entity_ids direct_group_ids inherited_group_ids"
ALIAS = "id name canonical_id mount_accessor mount_path custom_metadata creation_time last_update_time"
GROUP = "id name type metadata policies member_entity_ids member_group_ids parent_group_ids creation_time modify_index"
ALGORITHMS = ("RS256", "ES384", "EdDSA")
DUO = {"secret_key": "duo-secret", "integration_key": "i", "api_hostname": "127.0.0.1:1"}


@pytest.fixture(scope="module", autouse=True)
def made(move):
    source = move.source
    ids = {name: person(source, name, local=name == "local") for name in ("ada", "local", "coded", "pushed", "gone")}
    source.write("identity/entity/merge", from_entity_ids=[ids["gone"]], to_entity_id=ids["ada"])
    inner = source.write("identity/group", name="inner", member_entity_ids=[ids["ada"]], metadata={"a": "b"})["data"][
        "id"
    ]
    source.write("identity/group", name="outer", member_group_ids=[inner], policies=["signer"])
    external = source.write("identity/group", name="external", type="external")["data"]["id"]
    source.write("identity/group-alias", name="staff", canonical_id=external, mount_accessor=accessor(source, "ada"))
    source.write("sys/policies/acl/signer", policy='path "identity/oidc/token/*" { capabilities = ["read"] }')
    method = source.write("identity/mfa/method/totp", issuer="Shop", algorithm="SHA256", digits=8)["data"]["method_id"]
    url = source.write("identity/mfa/method/totp/admin-generate", method_id=method, entity_id=ids["coded"])["data"][
        "url"
    ]
    duo = source.write("identity/mfa/method/duo", **DUO)["data"]["method_id"]
    for name, method_id in (("coded", method), ("pushed", duo)):
        source.write(
            f"identity/mfa/login-enforcement/{name}", mfa_method_ids=[method_id], identity_entity_ids=[ids[name]]
        )
    signed = {algorithm: signed_token(source, algorithm) for algorithm in ALGORITHMS}
    source.write("identity/oidc/scope/team", template='{"name": {{identity.entity.name}}}', description="Names")
    source.write("identity/oidc/assignment/staff", group_ids=[inner])
    source.write("identity/oidc/client/wiki", assignments=["staff"], redirect_uris=["http://127.0.0.1/back"])
    source.write("identity/oidc/provider/shop", issuer="https://id.example", scopes_supported=["team"])
    move.run()
    return SimpleNamespace(ids=ids, method=method, url=url, duo=duo, signed=signed)


def person(server, name, prefix="", **mount):
    """Create an entity with a user at a mount of its own, and return its id."""
    server.write(f"{prefix}sys/auth/{name}", type="userpass", **mount)
    server.write(f"{prefix}auth/{name}/users/{name}", password="password")
    entity = server.write(f"{prefix}identity/entity", name=name, metadata={"desk": "größe"})["data"]["id"]
    alias = {"name": name, "mount_accessor": accessor(server, name, prefix), "custom_metadata": {"a": "b"}}
    server.write(f"{prefix}identity/entity-alias", canonical_id=entity, **alias)
    return entity


def accessor(server, name, prefix=""):
    return server.read(f"{prefix}sys/auth")[f"{name}/"]["accessor"]


def log_in(server, name, prefix=""):
    return server.call("POST", f"{prefix}auth/{name}/login/{name}", {"password": "password"}, token="")["auth"]


def signed_token(server, algorithm):
    """Return an identity token whose key is rotated afterwards."""
    server.write(f"identity/oidc/key/{algorithm}", algorithm=algorithm, allowed_client_ids=["*"])
    server.write(f"identity/oidc/role/{algorithm}", key=algorithm)
    token = server.read(f"identity/oidc/token/{algorithm}", log_in(server, "ada")["client_token"])["token"]
    server.write(f"identity/oidc/key/{algorithm}/rotate")
    return token


def shown(server, kind, fields):
    records = (server.read(f"identity/{kind}/id/{each}") for each in server.keys(f"identity/{kind}/id"))
    return [{name: record.get(name) or None for name in fields.split()} for record in records]


@pytest.mark.parametrize(
    ("kind", "fields"),
    [("entity", ENTITY), ("entity-alias", ALIAS), ("group", GROUP), ("group-alias", "id name canonical_id")],
    ids=lambda each: each.split()[0],
)
def test_identities_are_the_same(move, kind, fields):
    assert shown(move.target, kind, fields) == shown(move.source, kind, fields)


@pytest.mark.parametrize(("user", "entity"), [("ada", "ada"), ("local", "local"), ("gone", "ada")])
def test_a_login_finds_its_entity(move, made, user, entity):
    assert log_in(move.target, user)["entity_id"] == made.ids[entity]


def test_the_old_authenticator_is_demanded_and_accepted(move, made):
    key = CodeKey(secret_of(parse_qs(urlsplit(made.url).query)["secret"][0]), "SHA256", 8, 30)
    request_id = log_in(move.target, "coded")["mfa_requirement"]["mfa_request_id"]

    payload = {"mfa_request_id": request_id, "mfa_payload": {made.method: [key.code(key.step_at(time.time_ns()))]}}
    auth = move.target.call("POST", "sys/mfa/validate", payload, token="")["auth"]

    assert auth["entity_id"] == made.ids["coded"]


def test_a_login_that_needed_duo_gets_no_token_and_only_that_is_reported(move, made):
    assert log_in(move.target, "pushed")["client_token"] == ""
    assert list(move.findings("identity/")) == [f"identity/mfa/method/duo/{made.duo}"]


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_old_identity_tokens_verify_and_new_ones_have_a_key_that_the_source_has_published(move, made, algorithm):
    new = move.target.read(f"identity/oidc/token/{algorithm}", log_in(move.target, "ada")["client_token"])["token"]

    for token, server in ((made.signed[algorithm], move.target), (new, move.source)):
        keys = jwt.PyJWKSet.from_dict(server.call("GET", "identity/oidc/.well-known/keys"))
        key = keys[jwt.get_unverified_header(token)["kid"]]
        assert jwt.decode(token, key, options={"verify_aud": False})["sub"] == made.ids["ada"]


@pytest.mark.parametrize(
    "path", ["scope/team", "assignment/staff", "client/wiki", "provider/shop", "role/RS256", "key/EdDSA"]
)
def test_the_settings_of_oidc_are_the_same(move, path):
    before, after = (server.read(f"identity/oidc/{path}") for server in (move.source, move.target))

    assert {name: after[name] for name in before} == before
