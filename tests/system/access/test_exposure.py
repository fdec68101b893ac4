"""A secret leaves a leaver's list only if its replacement is certain."""

import pytest

from conclave.testing.server import Server
from tests.support.approval_team import SECRET, Team, held
from tests.system.access.test_leaving import add_user, log_in, revoke

pytestmark = pytest.mark.slow


@pytest.fixture
def vault(tmp_path):
    with Server() as server:
        server.write("sys/audit/file", {"type": "file", "options": {"file_path": str(tmp_path / "audit.log")}})
        yield server


@pytest.fixture
def dave(vault):
    add_user(vault)
    vault.mount("kv-v2", "secret")
    return log_in(vault)


def put(vault, client, name, **data):
    vault.advance(1)
    client.write(f"secret/data/{name}", {"data": data})
    vault.advance(1)


def left(vault, name="dave", **fields):
    rows = revoke(vault, name, **fields)["remaining"]
    return {each["path"].removeprefix("secret/data/"): each["detail"].split("; ")[1].split(":")[0] for each in rows}


def test_a_rollback_to_any_version_that_they_saw_is_listed(vault, dave):
    for name in "read", "written", "wrapped", "unseen":
        for password in "abc":
            put(vault, dave if name == "written" else vault, name, password=password)
            if name == "read":
                dave.read("secret/data/read")
    request = dave._new_request(b"GET", "secret/data/wrapped", {"version": 1}, None)
    request.wrap_ttl_seconds = 60
    assert dave._send(request).wrap_info
    dave.read("secret/data/unseen")
    for name in "read", "written", "wrapped", "unseen":
        put(vault, vault, name, password="a")

    assert left(vault) == dict.fromkeys(("read", "written", "wrapped"), "unchanged keys")

    for name in "read", "written", "wrapped":
        put(vault, vault, name, password="new")
    answer = revoke(vault)
    assert answer["remaining"] == answer["incomplete"] == []
    assert "Checked in the audit logs from" in str(answer["checked"])
    assert "copies" in str(answer["checked"])


def test_a_password_is_found_inside_a_changed_value(vault, dave):
    changes = {
        "url": ("pg://app:pw@a", "pg://app:pw@b"),
        "nested": ({"host": "a", "password": "pw"}, {"host": "b", "password": "pw"}),
        "rotated": ("pg://app:pw@a", "pg://app:new@a"),
    }
    for name, (before, after) in changes.items():
        put(vault, vault, name, one=before)
        dave.read(f"secret/data/{name}")
        put(vault, vault, name, one="new", other=after)

    assert left(vault) == {"url": "not checked", "nested": "unchanged keys"}


def test_a_secret_stays_if_the_version_that_they_saw_is_gone(vault, dave):
    names = "pruned", "removed", "again", "destroyed"
    for name in names:
        put(vault, vault, name, password="pw")
        dave.read(f"secret/data/{name}")
    for number in range(10):
        vault.patch("secret/data/pruned", {"data": {"other": number}})
    vault.delete("secret/metadata/removed")
    vault.delete("secret/metadata/again")
    put(vault, vault, "again", password="new")
    dave.read("secret/data/again")
    put(vault, vault, "again", password="newer")
    vault.write("secret/destroy/destroyed", {"versions": [1]})

    assert left(vault) == dict.fromkeys(names, "not checked") | {"pruned": "unchanged keys"}

    vault.patch("secret/data/pruned", {"data": {"password": "new", "other": None}})
    assert "pruned" not in left(vault)


def test_only_a_row_that_is_not_checked_can_be_named_as_replaced(vault, dave):
    for name in "same", "one", "other":
        put(vault, dave, name, password="pw")
    vault.delete("secret/metadata/one")
    vault.delete("secret/metadata/other")

    assert left(vault, replaced=["secret/data/one"]).keys() == {"same", "other"}
    assert left(vault, replaced=["secret/*"]).keys() == {"same"}


def test_a_write_of_the_same_password_to_version_1_replaces_nothing(vault, dave):
    vault.mount("kv", "old")
    vault.write("old/a", {"password": "pw"})
    dave.read("old/a")
    vault.advance(1)
    vault.write("old/a", {"password": "pw", "host": "b"})
    assert left(vault) == {"old/a": "unchanged keys"}

    vault.write("old/a", {"password": "new"})
    assert left(vault) == {}


def test_hashes_under_an_earlier_key_prove_nothing(vault, dave, tmp_path):
    vault.mount("kv", "old")
    dave.write("old/a", {"password": "pw"})
    vault.advance(1)
    vault.delete("sys/audit/file")
    vault.write("sys/audit/file", {"type": "file", "options": {"file_path": str(tmp_path / "audit.log")}})
    assert left(vault) == {"old/a": "not checked"}


@pytest.mark.parametrize("successor", [None, "kv-v2", "transit"])
def test_the_secrets_of_a_moved_mount_stay(vault, dave, successor):
    put(vault, dave, "a", password="pw")
    dave.read("secret/data/a")
    vault.write("sys/remount", {"from": "secret", "to": "moved"})
    vault.advance(5)
    if successor:
        vault.mount(successor, "secret")
    assert left(vault) == {"a": "not checked"}


def test_requests_that_show_no_value_are_not_listed(vault, dave):
    put(vault, vault, "a", password="pw")
    for path in "subkeys/a", "metadata/a", "config":
        dave.read(f"secret/{path}")
    dave.write("secret/undelete/a", {"versions": [1]})
    dave.write("secret/metadata/b", {"max_versions": 3})
    assert left(vault) == {}


def test_an_approved_read_is_listed(vault):
    team = Team(vault)
    response = team.carol.read(SECRET)
    team.approved(response)
    team.carol.write("sys/wrapping/unwrap", {"token": held(response).token})
    assert left(vault, team.ids["carol"]) == {"a": "unchanged"}


def test_lasting_keys_and_seeds_are_listed(vault, dave):
    for engine in "pki", "totp", "transit":
        vault.mount(engine, engine)
    vault.enable_auth("approle")
    vault.write("transit/keys/k")
    vault.write("auth/approle/role/open", {"bind_secret_id": False, "secret_id_bound_cidrs": "10.0.0.0/8"})
    vault.write("auth/approle/role/closed")
    got = {
        "pki/root/generate/exported": {"common_name": "a", "key_type": "ec"},
        "pki/keys/generate/exported": {"key_type": "ec"},
        "totp/keys/a": {"generate": True, "issuer": "a", "account_name": "a", "qr_size": 0},
        "transit/datakey/plaintext/k": {},
    }
    harmless = {"pki/keys/generate/internal": {"key_type": "ec"}, "transit/datakey/wrapped/k": {}}
    for path, body in (got | harmless).items():
        dave.write(path, body)
    for role in "open", "closed":
        dave.read(f"auth/approle/role/{role}/role-id")

    assert left(vault).keys() == {*got, "auth/approle/role/open/role-id"}

    vault.write("auth/approle/role/open/role-id", {"role_id": "new"})
    assert left(vault).keys() == got.keys()


def test_a_removed_key_is_no_replaced_one(vault, dave):
    put(vault, vault, "db", host="db1", password="first")
    dave.read("secret/data/db")
    put(vault, vault, "db", host="db2")

    assert left(vault) == {"db": "not checked"}


def test_a_new_mount_at_the_path_of_a_moved_one_proves_nothing(vault, dave):
    vault.mount("kv", "old")
    vault.write("old/a", {"password": "first"})
    dave.read("old/a")
    vault.write("sys/remount", {"from": "old", "to": "moved"})
    vault.mount("kv", "old")
    vault.write("old/a", {"password": "second"})

    assert left(vault) == {"old/a": "not checked"}


@pytest.mark.parametrize("folder", ["secret/data/", "old/"])
@pytest.mark.parametrize("after", [{"url": "postgres://app:Tr0ub4dor@db2"}, {}])
def test_an_unchanged_user_name_does_not_hide_a_doubt_about_the_password(vault, dave, folder, after):
    def write(data):
        vault.advance(1)
        vault.write(f"{folder}db", {"data": data} if "data" in folder else data)
        vault.advance(1)

    vault.mount("kv", "old")
    write({"username": "app", "url": "postgres://app:Tr0ub4dor@db1"})
    dave.read(f"{folder}db")
    write({"username": "app", **after})

    (row,) = revoke(vault, replaced=[f"{folder}db"])["remaining"]

    assert "username; not checked" in row["detail"]


def test_the_removal_of_a_user_name_needs_no_replacement(vault, dave):
    put(vault, vault, "db", username="app", password="first")
    dave.read("secret/data/db")
    put(vault, vault, "db", password="second")

    assert left(vault) == {}


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"db": "postgres://app:Tr0ub4dor@db1/shop"}, {"host": "db1", "db": "shop", "password": "Tr0ub4dor"}),
        ({"db": "postgres://app:Tr0ub4dor@db1/shop", "api": "old"}, {"api": "new"}),
        ({"password": "Tr0ub4dor\n"}, {"password": "Tr0ub4dor"}),
        ({"auth": "app:Tr0ub4dor"}, {"auth": "Tr0ub4dor", "user": "app"}),
    ],
)
def test_a_password_stays_listed_if_an_unversioned_secret_only_gets_another_form(vault, dave, before, after):
    vault.mount("kv", "old")
    vault.write("old/a", before)
    dave.read("old/a")
    vault.write("old/a", after)

    assert left(vault).keys() == {"old/a"}
