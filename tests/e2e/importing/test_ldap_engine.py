"""The ldap engine, with a real slapd. Only Vault has it built in."""

from types import SimpleNamespace

import pytest

from conclave.sdk.connectors.ldap_client import DirectoryRejection, connected
from tests.e2e.importing.accounts import differences, renew, revoke
from tests.e2e.importing.moves import started_move
from tests.support.harness import wait_until
from tests.support.slapd import ADMIN, PEOPLE, slapd_server

pytestmark = pytest.mark.suite("import")
DN = f"dn: cn={{{{.Username}}}},{PEOPLE}\n"
LDIF = {
    "creation_ldif": DN + "objectClass: person\ncn: {{.Username}}\nsn: x\nuserPassword: {{.Password}}",
    "deletion_ldif": DN + "changetype: delete",
}
STATIC = ("team/batch", "untouched", "changed")


def fill_roles(w):
    source = w.source
    for name in ("batch", "untouched", "changed", "pending"):
        w.slapd.add_person(name)
    source.write("ldap/static-role/team/batch", username="batch", dn=f"cn=batch,{PEOPLE}", rotation_period="24h")
    source.write("ldap/rotate-role/team/batch")
    source.write("ldap/static-role/untouched", username="untouched", rotation_period="5h", skip_import_rotation=True)
    source.write("ldap/static-role/changed", username="changed", rotation_period="5h")
    source.write("ldap/static-role/changed", username="changed", rotation_period="9h")
    source.write("ldap/role/app", **LDIF, default_ttl="1h", max_ttl="9h", username_template="u{{random 9}}")
    source.write("ldap/role/Unusable", **LDIF)
    source.write("ldap/role/gone", **LDIF)
    # Vault takes the comma as a part of the DN, so this entry is below `ou=staff`.
    w.slapd.add(f"ou=staff,{PEOPLE}", {"objectClass": ["organizationalUnit"], "ou": ["staff"]})
    source.write("ldap/role/nested", **LDIF, username_template="u{{random 9}},ou=staff")
    w.leases = {name: source.call("GET", f"ldap/creds/{name}") for name in ("app", "gone", "nested")}
    source.call("DELETE", "ldap/role/gone")


def fill_libraries(w):
    source = w.source
    source.write("sys/policies/acl/borrow", policy='path "ldap/library/*" { capabilities = ["update"] }')
    w.borrower, w.other = (
        source.write("auth/token/create", policies=["borrow"])["auth"]["client_token"] for _ in range(2)
    )
    for name in ("returned", "revoked", "again", "free"):
        w.slapd.add_person(name)
        source.write(f"ldap/library/{name}", service_account_names=[name], ttl="1h", max_ttl="9h")
    w.leases["earlier"] = source.write("ldap/library/again/check-out")
    source.write("ldap/library/again/check-in")
    for name in ("returned", "revoked", "again"):
        w.leases[name] = source.call("POST", f"ldap/library/{name}/check-out", token=w.borrower)


def interrupt_rotation(w):
    w.source.write("ldap/static-role/pending", username="pending", rotation_period="5h")
    w.slapd.delete(f"cn=pending,{PEOPLE}")
    assert w.source.send("POST", "ldap/rotate-role/pending").status_code == 500


@pytest.fixture(scope="module")
def w(tmp_path_factory):
    with slapd_server() as slapd, started_move(tmp_path_factory.mktemp("move"), "vault") as move:
        w = SimpleNamespace(slapd=slapd, move=move, source=move.source, target=move.target)
        login = {"url": slapd.url, "binddn": ADMIN[0], "bindpass": ADMIN[1], "userdn": PEOPLE}
        w.source.write("sys/mounts/ldap", type="ldap")
        w.source.write("ldap/config", **login, length=30, request_timeout=7, groupattr="ou")
        w.source.write("sys/mounts/older", type="openldap")
        w.source.write("older/config", **login, schema="racf", credential_type="phrase")
        fill_roles(w)
        fill_libraries(w)
        interrupt_rotation(w)
        move.run()
        yield w


def accepts(w, name, password):
    try:
        with connected(w.slapd.settings(f"cn={name},{PEOPLE}", password)):
            return True
    except DirectoryRejection:
        return False


@pytest.mark.parametrize(
    "path",
    [
        *("ldap/config", "older/config", "ldap/role/app", "ldap/library/free", "ldap/library/again/status"),
        *(f"ldap/static-{kind}/{name}" for kind in ("role", "cred") for name in STATIC),
    ],
)
def test_settings_passwords_and_times_are_the_same(w, path):
    assert differences(w.move, path, *(["ttl"] if "static-cred" in path else [])) == {}


@pytest.mark.parametrize("name", STATIC)
def test_a_static_password_works_until_the_same_time(w, name):
    old, new = (server.read(f"ldap/static-cred/{name}") for server in (w.source, w.target))

    assert accepts(w, old["username"], old["password"] or "untouched-0")
    assert new["ttl"] == pytest.approx(old["ttl"], abs=60)


def test_an_unfinished_rotation_is_finished(w):
    w.source.call("DELETE", "ldap/static-role/pending")
    w.slapd.add_person("pending")

    wait_until(lambda: w.target.send("GET", "ldap/static-cred/pending").status_code != 503, "it is confirmed")
    wait_until(lambda: accepts(w, "pending", w.target.read("ldap/static-cred/pending")["password"]), "it is finished")


@pytest.mark.parametrize("role", ["app", "gone", "nested"])
def test_a_revocation_deletes_the_entry(w, role):
    login = w.leases[role]["data"]["username"], w.leases[role]["data"]["password"]
    assert accepts(w, *login)

    revoke(w.target, w.leases[role])

    assert not accepts(w, *login)


def test_a_role_creates_entries(w):
    made = w.target.read("ldap/creds/app")
    assert accepts(w, made["username"], made["password"])


def test_only_the_borrower_checks_in(w):
    path, body = "ldap/library/returned/check-in", {"service_account_names": ["returned"]}

    assert w.target.send("POST", path, body, w.other).status_code == 400
    assert w.target.call("POST", path, body, w.borrower)["data"] == {"check_ins": ["returned"]}
    assert not accepts(w, "returned", w.leases["returned"]["data"]["password"])


def test_a_check_out_is_renewed_and_ends_with_its_lease(w):
    assert renew(w.target, w.leases["revoked"], 7200) == 7200

    revoke(w.target, w.leases["revoked"])

    assert w.target.read("ldap/library/revoked/status") == {"revoked": {"available": True}}
    assert not accepts(w, "revoked", w.leases["revoked"]["data"]["password"])


def test_the_lease_of_an_earlier_check_out_does_not_end_the_present_one(w):
    revoke(w.target, w.leases["earlier"])

    assert accepts(w, "again", w.leases["again"]["data"]["password"])


def test_an_available_account_is_lent_with_its_password(w):
    assert accepts(w, "free", w.target.write("ldap/library/free/check-out")["data"]["password"])


def test_the_report_names_only_the_role_that_never_worked(w):
    assert list(w.move.findings("ldap/") | w.move.findings("older/")) == ["ldap/role/Unusable"]
