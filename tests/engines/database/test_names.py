"""The names of connections and roles, in paths and in `db_name`. Nothing is contacted."""

import pytest

from conclave.sdk.engine import Operation
from conclave.sdk.errors import NotFound
from tests.clients import is_done, rejection
from tests.engines.database.test_unfilled import URLS, mounted
from tests.engines.database.world import as_an_earlier_release

STATIC = {"db_name": "db", "username": "app", "rotation_period": 3600, "skip_import_rotation": True}


@pytest.fixture
def vault():
    with mounted("postgresql") as vault:
        yield vault


@pytest.mark.parametrize("name", ["NOT REAL", "a@b", "a-"])
def test_an_unknown_name_that_vault_does_not_route_is_not_found(vault, name):
    areas = {
        Operation.DELETE: ("config", "roles", "static-roles"),
        Operation.READ: ("config", "roles", "static-roles", "creds", "static-creds"),
        Operation.UPDATE: ("reset", "rotate-root", "rotate-role"),
    }

    outcomes = [vault.ask(operation, f"database/{area}/{name}") for operation in areas for area in areas[operation]]

    assert {type(each) for each in outcomes} == {NotFound}


@pytest.mark.parametrize("area", ["config", "roles", "static-roles"])
def test_no_new_name_has_a_space(vault, area):
    assert isinstance(vault.write(f"database/{area}/a b", {"db_name": "db"}), NotFound)


def test_other_unusual_names_can_be_created(vault):
    assert is_done(vault.write("database/roles/a@b", {"db_name": "db"}))


def test_a_stored_name_with_a_space_keeps_working(vault):
    with as_an_earlier_release():
        vault.write("database/static-roles/a b", STATIC)

    assert is_done(vault.write("database/static-roles/a b", {"rotation_period": 7200}))
    assert vault.data("database/static-creds/a b")["rotation_period"] == 7200
    assert is_done(vault.delete("database/static-roles/a b"))


@pytest.mark.parametrize(("db_name", "message"), [("bd", "failed to find entry"), ("closed", "not an allowed role")])
def test_a_static_role_keeps_its_connection_if_it_cannot_use_the_new_one(vault, db_name, message):
    fields = {"plugin_name": "mysql-database-plugin", "connection_url": URLS["mysql"], "verify_connection": False}
    vault.write("database/config/closed", fields)
    vault.write("database/static-roles/a", STATIC)

    assert message in rejection(vault.write("database/static-roles/a", {"db_name": db_name}))
    assert vault.data("database/static-roles/a")["db_name"] == "db"
