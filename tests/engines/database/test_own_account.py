"""A static role that is older than a connection with its account."""

from unittest.mock import Mock

import pytest

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.testing import Server
from conclave.storage.barrier.sorted_names import LARGE_NAMES

CONNECTION = {
    "plugin_name": "postgresql-database-plugin",
    "connection_url": "postgresql://{{username}}:{{password}}@127.0.0.1:1/a",
    "password": "secret",
    "allowed_roles": "*",
    "verify_connection": False,
}
ROLE = {"db_name": "own", "username": "web", "rotation_period": 3600, "skip_import_rotation": True}


@pytest.mark.parametrize("count", [1, LARGE_NAMES])
def test_a_read_compares_with_other_connections(count, monkeypatch):
    monkeypatch.setattr("conclave.engines.database.rotation.open_plugin", Mock(side_effect=OSError))
    with Server() as vault:
        vault.mount("database")
        vault.write("database/config/own", CONNECTION | {"username": "keeper"})
        vault.write("database/static-roles/web", ROLE)
        with monkeypatch.context() as older:  # The writes neither cache the names nor check the account.
            older.setattr("conclave.storage.barrier.tree.LARGE_NAMES", 2 * LARGE_NAMES)
            older.setattr("conclave.engines.database.rotation.has_same_user", Mock(return_value=False))
            for number in range(count):
                vault.write(f"database/config/c{number}", CONNECTION | {"username": "web"})

        with pytest.raises(InvalidRequest, match="own account"):
            vault.read("database/static-creds/web")
