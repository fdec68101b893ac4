"""`operator import -from` with fake servers: each gets only its own token, and the source is only read."""

import json

import pytest

from conclave.engines import REGISTRY as ENGINES
from conclave.methods import REGISTRY as METHODS
from conclave.migration.live.special import kinds_of
from tests.support.fake_api import FakeServer

APPROLE = {"type": "approle", "accessor": "auth_approle_00000001"}


@pytest.fixture
def source(shell, server):
    fake = FakeServer()
    shell.set(CONCLAVE_FROM_TOKEN="hvs.old")
    for each in (fake, server):
        each.respond("GET /v1/sys/mounts", body={"data": {}})
    yield fake
    fake.close()


@pytest.fixture
def with_role(source, server):
    source.respond("GET /v1/sys/auth", body={"data": {"approle/": APPROLE, "kerberos/": {"type": "kerberos"}}})
    source.respond("GET /v1/sys/policies/acl/?list=true", body={"data": {"keys": ["root"]}})
    source.respond("GET /v1/auth/approle/role/?list=true", body={"data": {"keys": ["app"]}})
    source.respond("GET /v1/auth/approle/role/app", body={"data": {"token_num_uses": 3}})
    server.respond("GET /v1/sys/auth/approle", body={"data": APPROLE})
    for method in ("POST", "DELETE"):
        server.respond(f"{method} /v1/auth/approle/role/app", 204)
    return source


def test_each_server_gets_only_its_own_token_and_the_source_only_reads(shell, server, with_role, tmp_path):
    (tmp_path / "token").write_text("hvs.file\r\n", "utf-16")

    shell("operator", "import", f"-from={with_role.address}", f"-from-token-file={tmp_path}/token", "-header=X-Key=a")

    assert {each.headers.get("X-Vault-Token") for each in with_role.seen} == {None, "hvs.file"}
    assert {each.headers.get("X-Vault-Token") for each in server.seen} == {None, "hvs.test"}
    assert {(each.method, each.headers.get("X-Key")) for each in with_role.seen} == {("GET", None)}


def test_a_role_that_reads_back_differently_is_removed_and_reported(shell, server, with_role):
    server.respond("GET /v1/auth/approle/role/app", 404, {"errors": []})
    server.respond("GET /v1/auth/approle/role/app", body={"data": {"token_num_uses": 0}})

    run = shell("operator", "import", "-format=json", f"-from={with_role.address}")

    reasons = {each["path"]: each["reason"] for each in json.loads(run.out)["skipped"]}
    assert run.code == 2
    assert "token_num_uses" in reasons["auth/approle/role/app"]
    assert "type kerberos" in reasons["auth/kerberos/"]
    assert [each.method for each in server.seen if each.method != "GET"] == ["POST", "DELETE"]


def test_a_redirect_does_not_take_the_token_to_the_other_server(shell, server, source):
    source.respond("GET /v1/sys/auth", 307, Location=f"{server.address}/v1/sys/auth")

    run = shell("operator", "import", f"-from={source.address}")

    assert "redirects to another server" in run.err
    assert "hvs.old" not in str(server.seen)


def test_the_same_cluster_gets_no_token_at_all(shell, server, source):
    for each in (source, server):
        each.respond("GET /v1/sys/seal-status", body={"cluster_id": "one"})

    run = shell("operator", "import", f"-from={source.address}")

    assert "-from names the target itself" in run.err
    assert "hvs." not in str(source.seen + server.seen)


def test_the_token_of_the_target_does_not_replace_a_missing_one(shell, source):
    shell.set(CONCLAVE_FROM_TOKEN="")

    assert "token is missing" in shell("operator", "import", f"-from={source.address}").err


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ((), "Name a snapshot"),
        (("-from=vault",), "must be an address"),
        (("-from=x", "vault.snap"), "a snapshot"),
        (("-from=x", "-skip-namespace=a"), "-skip-namespace"),
        (("-from-namespace=a", "vault.snap"), "-from-namespace needs -from"),
    ],
)
def test_the_flags_of_the_two_sources_do_not_mix(shell, words, message):
    run = shell("operator", "import", *words)

    assert (run.code, message in run.err) == (1, True), run.err


def test_no_key_and_no_account_is_among_the_derived_kinds():
    """A new collection is copied by default, so its author must decide here whether a read has all of it."""
    engines = {**ENGINES, **{f"auth/{n}": m for n, m in METHODS.items()}}
    collections = {
        f"{name}/{path}"
        for name, engine in engines.items()
        for path, kind in kinds_of(engine).items()
        if kind.is_collection and name not in ("identity", "kv-v2") and path not in ("role", "roles")
    }

    assert collections == {
        "auth/aws/config/sts",
        "auth/cert/certs",
        "auth/github/map/teams",
        "auth/github/map/users",
        "auth/ldap/groups",
        "auth/ldap/users",
        "auth/okta/groups",
        "auth/okta/users",
        "auth/radius/users",
        "auth/userpass/users",
        "database/config",
        "kubernetes-signer/rules",
    }
