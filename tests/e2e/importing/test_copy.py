"""`operator import -from`: what the API of a real server gives arrives, works, and stays as the target changes it."""

import re

import pytest

from tests.e2e.importing.copy_source import copy_from, fill, fill_directories

SAME = [
    "auth/approle/role/app/role-id",
    "auth/cert/certs/web",
    "auth/jwt/role/ci",
    "auth/kubernetes/role/web",
    "auth/token/roles/ci",
    "database/roles/app",
    "identity/oidc/role/app",
    "kv/config",
    "pki/config/urls",
    "pki/roles/web",
    "ssh/config/zeroaddress",
    "ssh/roles/ops",
    "sys/auth/userpass/tune",
    "sys/mounts/pki/tune",
    "sys/policies/password/pin",
    "sys/quotas/rate-limit/logins",
]
LEFT = {
    "auth/approle/role/app",
    "auth/token/",
    "auth/userpass/users/ada",
    "auth/userpass/users/bob",
    "database/config/main",
    "identity/mfa/method/ID",
    "identity/oidc/key/",
    "pki/issuers/ID",
    "rabbitmq/config/connection",
    "ssh/config/ca",
    "sys/leases/",
    "totp/keys/ada",
    "transit/keys/orders",
}
DIRECTORIES_LEFT = {"auth/ldap/config", "auth/radius/config", "ldap/config"}


@pytest.fixture(scope="module")
def copied(move):
    fill(move.source)
    if move.product == "vault":
        fill_directories(move.source)
    code, move.report = copy_from(move)
    assert code == 0, move.report
    return move


def log_in(server, name):
    server.write(f"auth/userpass/users/{name}/password", password="new")
    return server.call("POST", f"auth/userpass/login/{name}", {"password": "new"}, token="")["auth"]


@pytest.mark.parametrize("path", SAME)
def test_an_object_has_the_same_settings(copied, path):
    old, new = copied.source.read(path), copied.target.read(path)

    assert {name: new[name] for name in old if old[name] and name in new} == {
        name: value for name, value in old.items() if value and name != "callback_mode"
    }


def test_exactly_what_the_api_hides_stays_behind(copied):
    skipped = {re.sub("[0-9a-f-]{36}", "ID", each["path"]): each for each in copied.report["skipped"]}

    assert set(skipped) == LEFT | (DIRECTORIES_LEFT if copied.product == "vault" else set()), skipped
    assert [each["path"] for each in copied.report["changed"]] == ["identity/oidc/client/wiki"]
    assert all(each["remedy"] for each in skipped.values())
    assert "hunter2" not in str(copied.report)


def test_a_user_reads_a_secret_through_an_alias_nested_groups_and_a_template(copied):
    token = log_in(copied.target, "ada")["client_token"]

    assert copied.target.read("kv/data/home/ada/note?version=1", token)["data"] == {"n": 0}
    assert copied.target.read("kv/data/home/ada/note", token)["metadata"]["version"] == 12


def test_a_login_still_needs_its_second_factor(copied):
    login = log_in(copied.target, "bob")

    assert (login["client_token"], bool(login["mfa_requirement"])) == ("", True)


def test_another_run_keeps_later_changes_and_names_what_it_creates_again(copied):
    copied.target.write("pki/config/crl", expiry="1h")
    copied.target.write("auth/kubernetes/role/web", token_ttl="1m")
    copied.target.write("kv/data/home/ada/note", data={"later": True})
    copied.target.call("DELETE", "rabbitmq/roles/app")

    code, report = copy_from(copied)

    conflicts = {each["path"] for each in report["skipped"] if each["reason"].startswith("The target has")}
    assert (code, conflicts) == (2, {"pki/config/crl", "auth/kubernetes/role/web", "kv/home/ada/note"})
    assert [kind for kind in report["counts"] if not kind.endswith("_unchanged")] == ["rabbitmq_roles_created"]
    assert "rabbitmq/roles/" in [each["path"] for each in report["changed"]]
    assert copied.target.read("auth/kubernetes/role/web")["token_ttl"] == 60
