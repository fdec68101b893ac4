import sqlite3
from contextlib import closing
from hashlib import sha256

import pytest

from conclave.sdk import InvalidRequest

pytestmark = pytest.mark.conclave(plugins=["conclave-example"])


def run(file, statement):
    with closing(sqlite3.connect(file)) as database, database:
        return database.execute(statement).fetchall()


def accounts(file):
    return dict(run(file, "SELECT name, password_sha256 FROM accounts"))


def as_stored(credentials):
    return {credentials["username"]: sha256(credentials["password"].encode()).hexdigest()}


@pytest.fixture
def file(vault, tmp_path):
    file = tmp_path / "app.db"
    run(file, "CREATE TABLE accounts (name TEXT PRIMARY KEY, password_sha256 TEXT, expires TEXT)")
    vault.mount("database")
    connection = {"plugin_name": "sqlite-database-plugin", "connection_url": str(file), "allowed_roles": "*"}
    vault.write("database/config/app", connection)
    vault.write("database/roles/user", {"db_name": "app", "default_ttl": "1h"})
    return file


def test_an_account_lives_as_long_as_its_lease(vault, file):
    created = vault.read("database/creds/user")
    vault.advance(3000)
    vault.write("sys/leases/renew", {"lease_id": created.lease.lease_id})

    vault.advance(3000)
    assert accounts(file) == as_stored(created.data)

    vault.advance(601)
    assert accounts(file) == {}


def test_the_next_leader_removes_an_account_once_the_database_is_back(vault, file):
    vault.read("database/creds/user")
    away = file.rename(file.with_suffix(".away"))
    vault.advance(3601)
    vault.fail_over()
    away.rename(file)
    assert len(accounts(file)) == 1

    vault.advance(10)

    assert accounts(file) == {}


def test_an_existing_account_survives_a_name_collision(vault, file):
    run(file, "INSERT INTO accounts VALUES ('ada', 'hers', '')")
    vault.write("database/config/app", {"username_template": "ada"})

    with pytest.raises(InvalidRequest, match="exists"):
        vault.read("database/creds/user")
    vault.advance(60)

    assert accounts(file) == {"ada": "hers"}


def test_a_static_role_rotates_its_password(vault, file):
    run(file, "INSERT INTO accounts VALUES ('ada', 'hers', '')")
    vault.write("database/static-roles/ada", {"db_name": "app", "username": "ada", "rotation_period": "1h"})
    first = vault.read("database/static-creds/ada").data

    vault.advance(3601)

    assert accounts(file) == as_stored(vault.read("database/static-creds/ada").data) != as_stored(first)


def test_a_namespace_cannot_open_files(vault, file):
    vault.write("sys/namespaces/team")
    team = vault.in_namespace("team")
    team.mount("database")

    with pytest.raises(InvalidRequest, match="cannot use the files of a node"):
        team.write("database/config/app", {"plugin_name": "sqlite-database-plugin", "connection_url": str(file)})
