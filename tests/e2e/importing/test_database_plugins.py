"""The database engine's other plugins, with a real MariaDB and Redis. Only Vault has both built in."""

import pytest

from tests.e2e.importing.accounts import differences, revoke
from tests.e2e.importing.moves import started_move
from tests.support.certificates import issue
from tests.support.database_servers import MariaDbServer, RedisServer, running

pytestmark = pytest.mark.suite("import")
CREATE = "CREATE USER '{{name}}'@'127.0.0.1' IDENTIFIED BY '{{password}}'"


def fill(source, name, server, statements, **fields):
    login = {"username": server.ADMIN[0], "password": server.ADMIN[1]}
    source.write(f"db/config/{name}", plugin_name=f"{name}-database-plugin", allowed_roles="*", **login, **fields)
    source.write(f"db/roles/{name}", db_name=name, creation_statements=statements)
    return source.call("GET", f"db/creds/{name}")


@pytest.fixture(scope="module")
def moved(tmp_path_factory):
    with (
        running(MariaDbServer()) as mariadb,
        running(RedisServer(issue("CN=redis", None))) as redis,
        started_move(tmp_path_factory.mktemp("move"), "vault") as move,
    ):
        move.source.write("sys/mounts/db", type="database")
        move.leases = {
            "mysql": fill(move.source, "mysql", mariadb, CREATE, connection_url=mariadb.url()),
            "redis": fill(move.source, "redis", redis, '["+@all"]', host="127.0.0.1", port=redis.port, tls=False),
        }
        move.accepts = {
            "mysql": lambda data: mariadb.ask("SELECT 1", (data["username"], data["password"])) == "1",
            "redis": lambda data: redis.ask("PING", login=(data["username"], data["password"])) == "PONG",
        }
        move.run()
        yield move


@pytest.mark.parametrize("name", ["mysql", "redis"])
def test_a_connection_is_the_same_and_creates_accounts(moved, name):
    assert differences(moved, f"db/config/{name}") == {}
    assert moved.findings("db/") == {}
    assert moved.accepts[name](moved.target.read(f"db/creds/{name}"))


@pytest.mark.parametrize("name", ["mysql", "redis"])
def test_a_revocation_deletes_the_account_after_its_role_is_deleted(moved, name):
    leased = moved.leases[name]
    assert moved.accepts[name](leased["data"])
    moved.target.call("DELETE", f"db/roles/{name}")

    revoke(moved.target, leased)

    assert not moved.accepts[name](leased["data"])
