"""The auth methods that need another server or TLS, the renewal of old tokens, and roles that Conclave cannot follow."""

import json
import ssl
import time
from contextlib import ExitStack, closing
from types import SimpleNamespace

import httpx
import pytest
from cryptography import x509

from tests.e2e.importing.moves import PRODUCTS, Move
from tests.support.certificates import CA, LOOPBACK, issue
from tests.support.identity_provider import RSA, IdentityProvider, pem
from tests.support.kubernetes_cluster import Cluster
from tests.support.outside import outside_server
from tests.support.radius_server import radius_server
from tests.support.servers import free_port
from tests.support.slapd import slapd_server

pytestmark = pytest.mark.suite("import")
AUTHORITY = issue("CN=Hosts", None, CA)
HOST, REKEYED, REVOKED, FETCHED = (
    issue("CN=web.example,OU=shop", AUTHORITY, x509.SubjectKeyIdentifier(bytes([number]) * 20)) for number in range(4)
)
LISTENER = """
listener "tcp" {{
  address         = "127.0.0.1:{port}"
  cluster_address = "127.0.0.1:{cluster_port}"
  tls_cert_file   = "{file}"
  tls_key_file    = "{file}"
}}
"""
CALLBACK = "http://localhost:8250/oidc/callback"
GRANT = {"token_policies": ["app"], "token_ttl": "1h"}
PIPELINE = {"role_type": "jwt", "user_claim": "sub", "bound_audiences": ["app"]}
CLAIMS = {"branch": "main", "run": 7, "is_protected": True, "org": {"unit": "b"}}
POD = {"bound_service_account_names": ["ca*"], "bound_service_account_namespaces": ["shop"]}
DIRECTORY_METHODS = ("ldap", "cased", "radius")
"""The mounts that only Vault has; OpenBao needs plugins for them."""


def settings(world):
    """Return the fields to write, by path below `auth/`."""
    address = world.provider.address
    found = {
        "userpass/users/ada": {"password": "ada-0", **GRANT},
        "approle/role/web": {"role_id": "web", **GRANT},
        "cert/config": {"enable_identity_alias_metadata": True, "ocsp_cache_size": 50},
        "cert/certs/hosts": {
            "certificate": AUTHORITY.pem,
            "allowed_common_names": ["*.example", *(f"host-{number}" for number in range(300))],
            "allowed_organizational_units": ["shop"],
            "policies": ["app"],
            "ttl": "1h",
        },
        "cert/crls/pasted": {"crl": AUTHORITY.revocation_list(REVOKED).decode()},
        "cert/crls/fetched": {"url": world.list_address},
        "jwt/config": {"jwt_validation_pubkeys": [pem(RSA).strip()], "bound_issuer": address, "default_role": "ci"},
        "jwt/role/ci": {
            **PIPELINE,
            **GRANT,
            "bound_claims": {"branch": ["main", "next"], "run": 7, "is_protected": True, "/org/unit": "b"},
            "claim_mappings": {"branch": "ref"},
            "clock_skew_leeway": -1,
        },
        "jwt/role/older": {**PIPELINE, "policies": ["app"], "num_uses": 5, "period": 60, "bound_cidrs": ["127.0.0.1"]},
        "oidc/config": {"oidc_discovery_url": address, "oidc_client_id": "app", "oidc_client_secret": "app-secret"},
        "oidc/role/staff": {
            **GRANT,
            "user_claim": "email",
            "allowed_redirect_uris": [CALLBACK, *(f"{CALLBACK}/{number}" for number in range(300))],
            "bound_claims_type": "glob",
            "bound_claims": {"email": "*@corp.example"},
            "oidc_scopes": ["email"],
        },
        "kubernetes/config": {
            "kubernetes_host": world.cluster_address,
            "kubernetes_ca_cert": AUTHORITY.pem,
            "token_reviewer_jwt": "reviewer",
            "disable_local_ca_jwt": True,
        },
        "kubernetes/role/shop": {**POD, **GRANT, "alias_name_source": "serviceaccount_name"},
        "kubernetes/role/labelled": {
            **GRANT,
            "bound_service_account_names": ["cart"],
            "bound_service_account_namespace_selector": json.dumps({"matchLabels": {"tier": "back"}}),
        },
    }
    if world.product == "vault":
        found |= {
            "ldap/config": {**world.slapd.login_config, **GRANT},
            "ldap/groups/Ops": {"policies": ["ops"]},
            "ldap/groups/night/east": {"policies": ["night"]},
            "ldap/users/Alice": {"policies": ["own"], "groups": ["night/east"]},
            "cased/config": {**world.slapd.login_config, "case_sensitive_names": True, "username_as_alias": True},
            "cased/groups/Ops": {"policies": ["ops"]},
            "cased/groups/ops": {"policies": ["other"]},
            "radius/config": {**world.radius.config, **GRANT, "unregistered_user_policies": "guest"},
            "radius/users/Alice": {"policies": ["own"]},
        }
    return found


def log_in(world, server, mount):
    """Return the response to a login with the credentials that the client has had from the beginning."""

    def post(path="login", **body):
        return as_host(server, HOST, f"auth/{mount.partition('/')[0]}/{path}", body)

    if mount == "oidc":
        page = post("oidc/auth_url", role="staff", redirect_uri=CALLBACK).json()["data"]["auth_url"]
        return server.http.get("auth/oidc/oidc/callback", params=world.provider.visit(page))
    times = {"iat": int(time.time()) - 5, "exp": int(time.time()) + 3600}
    return {
        "userpass": lambda: post("login/Ada", password="ada-0"),
        "approle": lambda: post(role_id="web", secret_id="secret"),
        "cert": post,
        "jwt": lambda: post(jwt=world.provider.token(**CLAIMS)),
        "kubernetes": lambda: post(role="shop", jwt=world.cluster.token(**times)),
        "kubernetes/labelled": lambda: post(role="labelled", jwt=world.cluster.token("bank/cart", **times)),
        **dict.fromkeys(DIRECTORY_METHODS, lambda: post("login/Alice", password="alice-0")),
    }[mount]()


def as_host(server, holder, path, body, token=""):
    """Send a request to a server's TLS listener, with a client certificate."""
    context = ssl.create_default_context(cadata=AUTHORITY.pem)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain(holder.save(server.node.directory / "client.pem"))
    url = f"https://127.0.0.1:{server.tls_port}/v1/{path}"
    return httpx.post(url, json=body, headers={"X-Vault-Token": token}, verify=context, trust_env=False, timeout=60)


def renew(world, mount, holder=HOST):
    return as_host(world.target, holder, "auth/token/renew-self", {}, world.logins[mount]["client_token"])


def start_servers(stack, directory, product):
    move = Move(directory, product, "raw_storage_endpoint = true\n")
    file = issue("CN=server", AUTHORITY, LOOPBACK).save(directory / "server.pem")
    for server in (move.source, move.target):
        server.tls_port = free_port()
        listener = LISTENER.format(port=server.tls_port, cluster_port=free_port(), file=file)
        server.node.configure(more_config=server.node.more_config + listener)
        stack.enter_context(closing(server.http))
        stack.callback(server.stop)
        server.start()
    world = SimpleNamespace(move=move, source=move.source, target=move.target, product=product)
    world.provider, world.cluster = IdentityProvider(int(time.time())), Cluster()
    world.provider.address = stack.enter_context(outside_server(world.provider.respond)).address
    world.provider.discovered = {"id_token_signing_alg_values_supported": ["RS256"]}
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(file)
    cluster = stack.enter_context(outside_server(lambda asked: as_json(world.cluster.respond(asked)), tls))
    world.cluster_address = cluster.address
    world.list_address = stack.enter_context(
        outside_server(lambda _: (200, AUTHORITY.revocation_list(FETCHED)))
    ).address
    if product == "vault":
        world.slapd, world.radius = stack.enter_context(slapd_server()), stack.enter_context(radius_server())
        world.slapd.add_group("Ops", world.slapd.add_person("alice"))
        world.radius.checks_requests = False
    return world


def as_json(response):
    return *response, {"Content-Type": "application/json"}


def fill_odd_mounts(world):
    """Write what Conclave cannot follow, and records of early versions, to mounts below `odd/`."""
    source = world.source
    for kind in ("jwt", "cert", "approle", "userpass"):
        source.write(f"sys/auth/odd/{kind}", type=kind)
    source.write("auth/odd/jwt/config", jwt_validation_pubkeys=[pem(RSA)])
    source.write("auth/odd/jwt/role/object", **PIPELINE, bound_claims={"org": {"unit": "b"}})
    source.write("auth/odd/cert/certs/hosts", certificate=AUTHORITY.pem)
    source.write("auth/odd/approle/role/root", token_policies=["root"])
    mounts = source.read("sys/auth")
    for mount, path, record in (
        ("cert", "crls/corrupt", {"serials": {"no number": {}}}),
        (
            "jwt",
            "role/early",
            {"user_claim": "sub", "bound_audiences": ["app"], "policies": ["app"], "ttl": 60 * 10**9},
        ),
        ("userpass", "user/clear", {"Password": "in clear"}),
    ):
        source.write(f"sys/raw/auth/{mounts[f'odd/{mount}/']['uuid']}/{path}", value=json.dumps(record))
    if world.product == "bao":
        templated = {"token_policies": ["{{.branch}}"], "token_policies_template_claims": True}
        source.write("auth/odd/jwt/role/templated", **PIPELINE, **templated)
        source.write(
            "auth/odd/jwt/role/direct", user_claim="sub", callback_mode="direct", allowed_redirect_uris=CALLBACK
        )
        source.write("auth/odd/jwt/cel/role/cel", cel_program={"expression": "false"})


@pytest.fixture(scope="module", params=PRODUCTS)
def world(request, tmp_path_factory):
    with ExitStack() as stack:
        world = start_servers(stack, tmp_path_factory.mktemp("move"), request.param)
        world.settings = settings(world)
        mounts = list(dict.fromkeys(path.partition("/")[0] for path in world.settings))
        for mount in mounts:
            world.source.write(f"sys/auth/{mount}", type="ldap" if mount == "cased" else mount)
        for path, fields in world.settings.items():
            world.source.write(f"auth/{path}", **fields)
        world.source.write("auth/approle/role/web/custom-secret-id", secret_id="secret")
        world.logins = {
            mount: auth_of(log_in(world, world.source, mount)) for mount in (*mounts, "kubernetes/labelled")
        }
        fill_odd_mounts(world)
        world.move.run()
        yield world


def auth_of(response):
    assert response.is_success, (response.url, response.text)
    return response.json()["auth"]


def granted(auth):
    return {name: auth[name] for name in ("entity_id", "token_policies", "metadata", "lease_duration", "renewable")}


def test_ordinary_mounts_have_no_findings(world):
    assert [path for path in world.move.findings("auth/") if not path.startswith("auth/odd/")] == []


def test_settings_are_read_as_before(world):
    only_there = {"callback_mode"}
    for path in world.settings:
        before, after = (server.read(f"auth/{path}") for server in (world.source, world.target))
        wanted = {name: value for name, value in before.items() if value and name not in only_there}
        assert {name: after.get(name) for name in wanted} == wanted, path


def test_old_credentials_give_the_same_entity_and_rights(world):
    for mount, before in world.logins.items():
        lowered = {"metadata": {"username": "alice"}} if mount == "ldap" else {}  # Vault keeps it as it was typed.
        assert granted(auth_of(log_in(world, world.target, mount))) == granted(before) | lowered, mount


def test_old_tokens_are_renewed(world):
    for mount, before in world.logins.items():
        assert auth_of(renew(world, mount))["token_policies"] == before["token_policies"], mount


def test_revoked_certificates_stay_revoked(world):
    assert [as_host(world.target, each, "auth/cert/login", {}).is_success for each in (REKEYED, REVOKED, FETCHED)] == [
        True,
        False,
        False,
    ]


def test_an_old_token_is_renewed_only_with_the_key_of_its_login(world):
    assert "client identity during renewal not matching" in renew(world, "cert", REKEYED).text


@pytest.mark.parametrize("other", [{"branch": "x"}, {"run": 8}, {"is_protected": False}, {"org": {"unit": "c"}}])
def test_bound_claims_of_every_type_hold(world, other):
    response = world.target.send("POST", "auth/jwt/login", {"jwt": world.provider.token(**CLAIMS | other)}, token="")
    assert "does not match" in response.text


def test_the_report_names_what_conclave_cannot_follow(world):
    expected = {"approle/role/root", "cert/certs/hosts", "cert/crls/corrupt", "jwt/role/object", "userpass/users/clear"}
    if world.product == "bao":
        expected |= {"jwt/role/templated", "jwt/role/direct", "jwt/cel/role/cel"}
    assert {path.removeprefix("auth/odd/") for path in world.move.findings("auth/odd/")} == expected
    assert "in clear" not in json.dumps(world.move.report)


def test_roles_that_conclave_cannot_follow_admit_nobody(world):
    def admits(role):
        body = {"role": role, "jwt": world.provider.token(**CLAIMS)}
        return world.target.send("POST", "auth/odd/jwt/login", body, token="").is_success

    assert [admits(role) for role in ("early", "object", "templated", "cel")] == [True, False, False, False]
    assert not as_host(world.target, HOST, "auth/odd/cert/login", {}).is_success


def test_old_tokens_are_not_renewed_once_they_are_no_longer_admitted(world):
    """It changes the target, so it comes last. Without the user, userpass responds with 204, as Vault does."""
    for path in ("userpass/users/ada", "approle/role/web", "cert/certs/hosts", "jwt/role/ci", "oidc/role/staff"):
        world.target.call("DELETE", f"auth/{path}")
    world.target.write("auth/kubernetes/role/shop", bound_service_account_names=["mail"])
    world.cluster.labels["bank"] = {"tier": "front"}
    if world.product == "vault":
        world.slapd.delete(f"cn=alice,{world.slapd.login_config['userdn']}")
        world.radius.passwords["alice"] = "another"

    assert [mount for mount in world.logins if renew(world, mount).status_code == 200] == []
