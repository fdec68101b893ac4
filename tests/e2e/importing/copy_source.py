"""Fills a source for `operator import -from` with one object of nearly every kind, and runs that command."""

import io
import json
from contextlib import redirect_stdout

import pytest

from conclave.cli.main import main
from tests.support.harness import wait_until

ENGINES = ("database", "kubernetes", "pki", "rabbitmq", "ssh", "totp", "transit")
METHODS = ("approle", "cert", "jwt", "kubernetes", "userpass")
NOWHERE = "127.0.0.1:1"
"""For settings that no server uses during the tests."""


def copy_from(move, *flags, token=""):
    """Return the exit code and the report."""
    with pytest.MonkeyPatch.context() as patch, redirect_stdout(io.StringIO()) as out:
        patch.setenv("BAO_ADDR", move.target.address)
        patch.setenv("BAO_TOKEN", move.target.token)
        patch.setenv("CONCLAVE_FROM_TOKEN", token or move.source.token)
        code = main(["operator", "import", "-format=json", f"-from={move.source.address}", *flags])
    return code, json.loads(out.getvalue() or "null")


def fill(source):
    for kind in ENGINES:
        source.write(f"sys/mounts/{kind}", type=kind, description=f"our {kind}", config={"max_lease_ttl": "9000h"})
    for kind in METHODS:
        source.write(f"sys/auth/{kind}", type=kind)
    source.write("sys/mounts/kv", type="kv-v2")
    source.write("sys/auth/userpass/tune", listing_visibility="unauth", user_lockout_config={"lockout_threshold": "3"})
    source.write("sys/auth/token/tune", max_lease_ttl="100h")
    source.write("sys/policies/password/pin", policy='length = 8\nrule "charset" { charset = "0123456789" }')
    source.write("sys/quotas/rate-limit/logins", path="auth/userpass/", rate=500, interval="2s")
    source.write(
        "sys/quotas/config", rate_limit_exempt_paths=["kv/data/status"], enable_rate_limit_response_headers=True
    )
    authority = source.write("pki/root/generate/internal", common_name="Root", key_type="ec")["data"]["certificate"]
    _fill_engines(source)
    _fill_methods(source, authority)
    _fill_identity(source)
    wait_until(lambda: source.send("GET", "kv/config").is_success, "the mount serves")
    source.write("kv/config", max_versions=20)
    for number in range(12):
        source.write("kv/data/home/ada/note", data={"n": number})


def _fill_engines(source):
    source.write("pki/roles/web", allowed_domains="shop.test", allow_subdomains=True, max_ttl="72h", key_type="ec")
    source.write("pki/config/crl", expiry="48h")
    source.write("pki/config/urls", issuing_certificates="https://pki.shop.test/ca")
    source.write("ssh/config/ca", key_type="ed25519")
    source.write("ssh/roles/otp", key_type="otp", default_user="ada", cidr_list="10.0.0.0/8")
    source.write("ssh/config/zeroaddress", roles="otp")
    source.write("ssh/roles/ops", key_type="ca", allow_user_certificates=True, allowed_users="ada,bob", ttl="1h")
    source.write("transit/keys/orders", type="aes256-gcm96")
    source.write("transit/config/keys", disable_upsert=True)
    source.write("totp/keys/ada", generate=True, issuer="Shop", account_name="ada")
    source.write(
        "database/config/main",
        plugin_name="postgresql-database-plugin",
        connection_url=f"postgresql://{{{{username}}}}:{{{{password}}}}@{NOWHERE}/shop",
        username="admin",
        password="hunter2",
        allowed_roles="app",
        verify_connection=False,
    )
    source.write("database/roles/app", db_name="main", creation_statements=["SELECT 1", "SELECT 2"], default_ttl="1h")
    source.write("rabbitmq/config/lease", ttl=600)
    source.write("rabbitmq/roles/app", tags="monitoring", vhosts='{"/": {"read": ".*"}}')
    source.write("kubernetes/roles/view", allowed_kubernetes_namespaces="shop", service_account_name="viewer")


def _fill_methods(source, authority):
    source.write("auth/approle/role/app", policies="home", secret_id_num_uses=3, token_bound_cidrs="127.0.0.0/8")
    source.write("auth/cert/certs/web", certificate=authority, allowed_common_names="web.shop.test", token_ttl="1h")
    source.write("auth/jwt/config", jwt_validation_pubkeys=[authority], bound_issuer="shop")
    source.write("auth/jwt/role/ci", role_type="jwt", user_claim="sub", bound_audiences="ci", bound_claims={"a": ["b"]})
    source.write(
        "auth/kubernetes/config",
        kubernetes_host=f"https://{NOWHERE}",
        kubernetes_ca_cert=authority,
        disable_local_ca_jwt=True,
    )
    source.write("auth/kubernetes/role/web", bound_service_account_names="web", bound_service_account_namespaces="shop")
    source.write("auth/token/roles/ci", allowed_policies="home", token_period="1h", orphan=True)
    for name in ("ada", "bob"):
        source.write(f"auth/userpass/users/{name}", password="hunter2", token_ttl="10m")


def _fill_identity(source):
    accessors = {path: each["accessor"] for path, each in source.read("sys/auth").items()}
    home = f"kv/data/home/{{{{identity.entity.aliases.{accessors['userpass/']}.name}}}}/*"
    source.write("sys/policies/acl/home", policy=f'path "{home}" {{ capabilities = ["read"] }}')
    ada, bob = (
        source.write("identity/entity", name=name, metadata={"team": "ops"})["data"]["id"] for name in ("ada", "bob")
    )
    for name, entity in (("ada", ada), ("bob", bob)):
        source.write("identity/entity-alias", name=name, canonical_id=entity, mount_accessor=accessors["userpass/"])
    inner = source.write("identity/group", name="ops", member_entity_ids=[ada])["data"]["id"]
    source.write("identity/group", name="all", member_group_ids=[inner], policies=["home"])
    method = source.write("identity/mfa/method/totp", issuer="Shop")["data"]["method_id"]
    source.write("identity/mfa/login-enforcement/bob", mfa_method_ids=[method], identity_entity_ids=[bob])
    source.write("identity/oidc/key/apps", algorithm="ES256", allowed_client_ids="*")
    source.write("identity/oidc/role/app", key="apps", template='{"name": {{identity.entity.name}}}')
    source.write("identity/oidc/assignment/ops", group_ids=[inner])
    source.write("identity/oidc/scope/name", template='{"name": {{identity.entity.name}}}')
    source.write("identity/oidc/client/wiki", key="apps", assignments="ops", redirect_uris="https://wiki.shop.test/")


def fill_directories(source):
    """Add the engine and the methods that only Vault has built in."""
    source.write("sys/mounts/ldap", type="ldap")
    for kind in ("ldap", "radius"):
        source.write(f"sys/auth/{kind}", type=kind)
    source.write("ldap/config", url=f"ldap://{NOWHERE}", binddn="cn=admin", bindpass="hunter2")
    entry = "dn: cn={{.Username}},dc=shop\n"
    source.write("ldap/role/app", creation_ldif=f"{entry}objectClass: top", deletion_ldif=f"{entry}changetype: delete")
    source.write("auth/ldap/config", url=f"ldap://{NOWHERE}", binddn="cn=admin", bindpass="hunter2", userdn="dc=shop")
    source.write("auth/ldap/groups/ops", policies="home")
    source.write("auth/ldap/users/ada", groups="ops,dev")
    source.write("auth/radius/config", host="127.0.0.1", port=1, secret="hunter2")
    source.write("auth/radius/users/ada", policies="home")
    external = source.write("identity/group", name="directory", type="external")["data"]["id"]
    source.write(
        "identity/group-alias",
        name="ops",
        canonical_id=external,
        mount_accessor=source.read("sys/auth/ldap")["accessor"],
    )
