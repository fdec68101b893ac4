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


def findings_of(shell, source, *flags):
    report = json.loads(shell("operator", "import", "-format=json", f"-from={source.address}", *flags).out)
    return {each["path"]: each["reason"] for each in report["skipped"] + report["changed"]}


def test_no_role_is_copied_while_enforcements_of_mfa_cannot_be_listed(shell, server, with_role):
    with_role.respond("GET /v1/identity/mfa/login-enforcement/?list=true", 403, {"errors": ["permission denied"]})

    assert "MFA enforcement" in findings_of(shell, with_role)["auth/approle/role/app"]
    assert {each.method for each in server.seen} == {"GET"}


@pytest.mark.parametrize(
    ("status", "body"),
    [
        (403, {"errors": ["denied"]}),
        (404, {"warnings": ["wrong path"]}),
        (404, {"errors": ["route entry found, but backend is nil"]}),
    ],
)
def test_a_failed_listing_is_not_an_empty_one(shell, source, status, body):
    source.respond("GET /v1/identity/entity/id/?list=true", status, body)

    assert "a disabled entity can log in again" in findings_of(shell, source)["identity/entity/id/"]


@pytest.mark.parametrize(
    "folder", ["identity/entity/id/", "identity/group/id/", "sys/policies/acl/", "sys/quotas/rate-limit/"]
)
def test_a_listed_object_that_cannot_be_read_is_named(shell, source, folder):
    source.respond(f"GET /v1/{folder}?list=true", body={"data": {"keys": ["a"]}})

    assert f"{folder}a" in findings_of(shell, source, "-dry-run")


def test_objects_of_an_unknown_feature_are_named_and_nothing_else_is_read(shell, with_role):
    listing, both = {"get": {"parameters": [{"name": "list"}]}}, {"get": {}, "post": {}}
    paths = {"/bans/": listing, "/unused/": listing, "/roles/": listing, "/config/hours": both, "/creds": both}
    with_role.respond("GET /v1/auth/approle/?help=1", body={"openapi": {"paths": paths}})
    with_role.respond("GET /v1/auth/approle/role/app/role-id", body={"data": {"role_id": "app"}})
    with_role.respond("GET /v1/auth/approle/bans/?list=true", body={"data": {"keys": ["hunter2"]}})
    with_role.respond("GET /v1/auth/approle/config/hours", body={"data": {"until": "hunter2"}})

    findings = findings_of(shell, with_role, "-dry-run")

    assert [path for path in findings if "approle" in path] == ["auth/approle/bans/", "auth/approle/config/hours"]
    assert "hunter2" not in str(findings)
    assert "creds" not in str(with_role.seen)


def test_a_rejected_restriction_is_neither_omitted_nor_quoted(shell, server, source):
    path = "identity/oidc/assignment/ops"
    source.respond("GET /v1/identity/oidc/assignment/?list=true", body={"data": {"keys": ["ops"]}})
    source.respond(f"GET /v1/{path}", body={"data": {"group_ids": ["hunter2"]}})
    server.respond(f"POST /v1/{path}", 400, {"errors": ['invalid group_ids: "hunter2"']})

    assert 'group_ids: "…". Clients that need it fail' in findings_of(shell, source)[path]
    assert all(each.body == {"group_ids": ["hunter2"]} for each in server.seen if each.method == "POST")


def test_a_redirect_does_not_take_the_token_to_the_other_server(shell, server, source):
    source.respond("GET /v1/sys/auth", 307, Location=f"{server.address}/v1/sys/auth")

    run = shell("operator", "import", f"-from={source.address}")

    assert f"redirects to {server.address};" in run.err
    assert "hvs.old" not in str(server.seen)


def test_the_same_cluster_gets_no_token_at_all(shell, server, source):
    for each in (source, server):
        each.respond("GET /v1/sys/seal-status", body={"sealed": False, "cluster_id": "one"})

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
