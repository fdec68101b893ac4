"""A secret leaves a leaver's list only if its replacement is certain, or the client says so."""

import pytest

from conclave.testing.server import Server
from tests.support.approval_team import SECRET, Team, held
from tests.system.access.test_leaving import add_user, log_in, revoke

pytestmark = pytest.mark.threads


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


def details(vault, **fields):
    return {each["path"]: each["detail"].partition("; ")[2] for each in revoke(vault, **fields)["remaining"]}


@pytest.fixture(params=["secret/data/", "old/"])
def folder(request, vault):
    vault.mount("kv", "old")
    return request.param


def store(vault, folder, data):
    vault.advance(1)
    vault.write(f"{folder}db", {"data": data} if "data" in folder else data)
    vault.advance(1)


@pytest.mark.parametrize(
    ("before", "after", "detail"),
    [
        ({"url": "https://TOKEN:x@a"}, {"url": "https://TOKEN:y@b"}, "changed keys: url"),
        ({"auth": "Bearer TOKEN"}, {"auth": "TOKEN"}, "changed keys: auth"),
        ({"password": "a"}, {"password": "b"}, "changed keys: password"),
        ({"a": {"b": ["c", 1]}}, {"a": {"b": ["c", 2]}}, "changed keys: a"),
        ({"password": "a"}, {"password": "a"}, "unchanged"),
        (
            {"host": "db", "port": 5432, "password": "a"},
            {"host": "db", "port": 5432, "password": "b"},
            "changed keys: password; unchanged keys: host, port",
        ),
    ],
)
def test_a_secret_is_listed_with_its_changed_keys_until_it_is_named(vault, dave, folder, before, after, detail):
    store(vault, folder, before)
    dave.read(f"{folder}db")
    store(vault, folder, after)

    assert details(vault) == {f"{folder}db": detail}
    assert details(vault, replaced=[f"{folder}db"]) == {}


def test_a_removed_key_is_named(vault, dave):
    put(vault, vault, "db", host="db1", password="first")
    dave.read("secret/data/db")
    put(vault, vault, "db", host="db2")

    assert details(vault) == {"secret/data/db": "changed keys: host; removed keys: password"}


def test_a_rollback_to_any_version_that_they_saw_is_no_change(vault, dave):
    for name in "read", "written":
        for password in "abc":
            put(vault, dave if name == "written" else vault, name, password=password)
            dave.read(f"secret/data/{name}")
        put(vault, vault, name, password="a")

    assert left(vault) == {"read": "unchanged", "written": "unchanged"}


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

    assert left(vault) == dict.fromkeys(names, "not checked") | {"pruned": "changed keys"}
    assert details(vault)["secret/data/pruned"] == "changed keys: other; unchanged keys: password"


def test_an_unchanged_secret_that_is_named_as_replaced_gets_a_warning(vault, dave):
    for name in "same", "new":
        put(vault, dave, name, password="pw")
    put(vault, vault, "new", password="other")

    answer = revoke(vault, replaced=["secret/*"])

    assert (answer["remaining"], answer["incomplete"]) == ([], ["Named as replaced, but unchanged: secret/data/same."])


def test_the_users_whose_password_they_set_are_listed_until_they_are_deleted(vault, dave):
    users = "auth/userpass/users/"
    for name in "reset", "edited":
        vault.write(users + name, {"password": "first"})
    for name in "created", "deleted", "reset/password", "dave/password":
        dave.write(users + name, {"password": "known"})
    dave.write(users + "edited", {"token_ttl": "1h"})
    vault.delete(users + "deleted")

    assert left(vault).keys() == {users + "created", users + "reset/password"}
    assert left(vault, replaced=[users + "*"]) == {}


def test_the_credentials_that_they_entered_for_a_mount_are_listed_even_after_its_removal(vault, dave):
    for engine in "database", "rabbitmq":
        vault.mount(engine, engine)
    vault.enable_auth("radius")
    account = {"username": "admin", "password": "known", "verify_connection": False}
    url = "postgresql://{{username}}:{{password}}@127.0.0.1:1/db"
    database = {"plugin_name": "postgresql-database-plugin", "connection_url": url, **account}
    entered = {
        "database/config/a": database,
        "rabbitmq/config/connection": {"connection_uri": "http://127.0.0.1:1", **account},
        "auth/radius/config": {"host": "127.0.0.1", "secret": "known"},
    }
    for path, body in entered.items():
        dave.write(path, body)
    vault.write("database/config/b", database)
    dave.write("database/config/b", {"allowed_roles": "r", "verify_connection": False})
    dave.read("database/config/b")
    vault.delete("sys/mounts/rabbitmq")

    assert left(vault) == dict.fromkeys(entered, "not checked")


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


def test_a_role_id_that_they_set_is_listed_while_it_alone_logs_in(vault, dave):
    vault.enable_auth("approle")
    is_open = {"bind_secret_id": False, "secret_id_bound_cidrs": "10.0.0.0/8"}
    roles = {"chosen": is_open | {"role_id": "a"}, "random": is_open, "closed": {"role_id": "b"}, "later": is_open}
    for name, fields in roles.items():
        dave.write(f"auth/approle/role/{name}", fields)
    dave.write("auth/approle/role/chosen", {"token_ttl": 60})
    dave.write("auth/approle/role/later/role-id", {"role_id": "c"})
    dave.read("auth/approle/role/random")

    assert left(vault).keys() == {"auth/approle/role/chosen", "auth/approle/role/later/role-id"}

    vault.write("auth/approle/role/chosen/role-id", {"role_id": "new"})
    vault.write("auth/approle/role/closed", is_open)
    assert left(vault).keys() == {"auth/approle/role/closed", "auth/approle/role/later/role-id"}


def test_a_role_id_that_they_set_stays_listed_when_its_mount_moves(vault, dave):
    vault.enable_auth("approle")
    dave.write("auth/approle/role/chosen", {"role_id": "a"})
    dave.write("auth/approle/role/random", {"token_ttl": 60})

    vault.write("sys/remount", {"from": "auth/approle", "to": "auth/moved"})

    assert left(vault).keys() == {"auth/approle/role/chosen"}


def test_an_orphan_that_outlives_a_deleted_user_is_listed(vault, dave):
    accessor = dave.write("auth/token/create-orphan").auth.accessor

    vault.delete("auth/userpass/users/dave")

    assert [accessor in each["command"] for each in revoke(vault)["remaining"]] == [True]


def test_a_new_mount_at_the_path_of_a_moved_one_proves_nothing(vault, dave):
    vault.mount("kv", "old")
    vault.write("old/a", {"password": "first"})
    dave.read("old/a")
    vault.write("sys/remount", {"from": "old", "to": "moved"})
    vault.mount("kv", "old")
    vault.write("old/a", {"password": "second"})

    assert left(vault) == {"old/a": "not checked"}


@pytest.mark.parametrize(
    ("mount", "name"), [("old", "config"), ("old", "shop/metadata/x"), ("team/rotate", "db"), ("old", "delete/x")]
)
def test_a_secret_of_a_removed_mount_stays_with_a_name_that_version_2_has_too(vault, dave, mount, name):
    vault.mount("kv", mount)
    vault.write(f"{mount}/{name}", {"password": "pw"})
    dave.read(f"{mount}/{name}")
    vault.delete(f"sys/mounts/{mount}")

    assert left(vault) == {f"{mount}/{name}": "not checked"}
    assert left(vault, replaced=[f"{mount}/{name}"]) == {}
