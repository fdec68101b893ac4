"""The database engine's plugin for MongoDB, with a real server. Only Vault has it built in."""

import pytest

from tests.e2e.importing.accounts import differences, renew, revoke
from tests.e2e.importing.moves import started_move
from tests.support.database_servers import running
from tests.support.providers.services import MongoDbServer

pytestmark = pytest.mark.suite("import")
CREATION = '{"db": "shop", "roles": [{"role": "read"}]}'


@pytest.fixture(scope="module")
def mongodb():
    with running(MongoDbServer()) as server:
        server.ask({"createUser": "keeper", "pwd": "first", "roles": ["userAdminAnyDatabase"]})
        server.ask({"createUser": "app", "pwd": "first", "roles": []})
        yield server


@pytest.fixture(scope="module")
def moved(tmp_path_factory, mongodb):
    with started_move(tmp_path_factory.mktemp("move"), "vault") as move:
        source, login = move.source, {"connection_url": mongodb.url(), "username": "keeper", "password": "first"}
        more = {"write_concern": '{"wmode": "majority"}', "socket_timeout": 9 * 10**9}
        source.write("sys/mounts/db", type="database")
        source.write("db/config/main", plugin_name="mongodb-database-plugin", allowed_roles="*", **login, **more)
        source.write("db/rotate-root/main")
        source.write("db/roles/reader", db_name="main", creation_statements=CREATION, default_ttl="1h")
        source.write("db/static-roles/app", db_name="main", username="app", rotation_period="1h")
        move.leased = source.call("GET", "db/creds/reader")
        move.run()
        yield move


def login_of(data):
    return data["username"], data["password"]


@pytest.mark.parametrize("path", ["db/config/main", "db/roles/reader", "db/static-creds/app"])
def test_settings_are_the_same(moved, path):
    assert differences(moved, path, "ttl", "last_vault_rotation") == {}
    assert moved.findings("db/") == {}


def test_the_rotated_root_password_creates_users_and_rotates_passwords(moved, mongodb):
    moved.target.write("db/rotate-role/app")

    assert mongodb.roles(login_of(moved.target.read("db/static-creds/app"))) == []
    assert mongodb.roles(login_of(moved.target.read("db/creds/reader")), "shop") == ["read@shop"]


def test_a_lease_is_renewed_and_its_revocation_drops_the_user(moved, mongodb):
    login = login_of(moved.leased["data"])
    assert renew(moved.target, moved.leased, 7200) == 7200
    assert mongodb.roles(login, "shop") == ["read@shop"]

    revoke(moved.target, moved.leased)

    assert mongodb.roles(login, "shop") is None
