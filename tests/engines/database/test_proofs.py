"""The login that proves a static role's new password, at real databases."""

import pytest

from conclave.sdk.rotation import UNCHECKED, UNVERIFIED
from tests.engines.database.world import database_world
from tests.support.database_servers import MariaDbServer, PgBouncer, running
from tests.support.servers import PostgresServer

pytestmark = pytest.mark.servers
ROTATE, CREDS = "database/rotate-role/web", "database/static-creds/web"
PROVEN, UNTRIED, WRONG = ((),) * 3, ((UNCHECKED,), (UNCHECKED,), ()), ((UNVERIFIED,),) * 3


@pytest.fixture(scope="module")
def postgres():
    with running(PostgresServer()) as server:
        rules = (server.directory / "data/pg_hba.conf").read_text()
        server.write("data/pg_hba.conf", f"host all remote 127.0.0.1/32 reject\n{rules}")
        server.ask("SELECT pg_reload_conf()")
        server.ask("CREATE ROLE keeper SUPERUSER LOGIN PASSWORD 'keeper-0'")
        server.ask("CREATE DATABASE closed")
        server.ask("CREATE DATABASE keeper")
        server.ask("REVOKE CONNECT ON DATABASE closed FROM PUBLIC")
        yield server


@pytest.fixture(scope="module")
def mariadb():
    with running(MariaDbServer()) as server:
        server.ask(
            "CREATE DATABASE shop; CREATE USER keeper IDENTIFIED BY 'keeper-0'; GRANT CREATE USER ON *.* TO keeper;"
            "GRANT SELECT ON shop.* TO keeper"
        )
        yield server


def create(world, name, statements=""):
    fields = {"db_name": "db", "username": name, "rotation_period": 3600, "rotation_statements": statements}
    return world.vault.write("database/static-roles/web", fields)


def warnings_of(world, name, statements=""):
    """Return the warnings of a role's creation, rotation and read, without their reasons."""
    writes = create(world, name, statements), world.vault.write(ROTATE)
    assert all(each.has_only_advice or not each.warnings for each in writes), "the status is 204"
    responses = (*writes, world.vault.read(CREDS))
    return tuple(tuple(UNCHECKED if UNCHECKED in text else text for text in each.warnings) for each in responses)


@pytest.mark.parametrize(
    ("name", "options", "database", "statements", "expected"),
    [
        ("plain", "", "/postgres", "", PROVEN),
        ("unconnected", "", "/closed", "", PROVEN),
        ("homeless", "", "", "", PROVEN),
        ("busy", "CONNECTION LIMIT 0", "/postgres", "", PROVEN),
        ("remote", "", "/postgres", "", UNTRIED),
        ("unchanged", "PASSWORD 'old'", "/closed", "SELECT 1", WRONG),
    ],
)
def test_postgresql_tells_a_wrong_password_from_an_untried_one(postgres, name, options, database, statements, expected):
    postgres.ask(f"CREATE ROLE {name} LOGIN {options}")
    url = postgres.url().replace("/postgres?", f"{database}?")
    with database_world(postgres, "postgresql", url, "SELECT 1") as world:
        assert warnings_of(world, name, statements) == expected


def test_a_pooler_denies_a_wrong_password(postgres):
    postgres.ask("CREATE ROLE pooled LOGIN")
    with running(PgBouncer(postgres, ("keeper", "keeper-0"))) as pooler:
        url = postgres.url().replace(str(postgres.port), str(pooler.port))
        with database_world(postgres, "postgresql", url, "SELECT 1") as world:
            assert warnings_of(world, "pooled") == WRONG


@pytest.mark.parametrize("may_list", [False, True])
@pytest.mark.parametrize(
    ("host", "options", "database", "is_changed", "expected"),
    [
        ("%", "", "", True, PROVEN),
        ("%", "", "shop", True, PROVEN),
        ("%", "WITH MAX_USER_CONNECTIONS -1", "", True, PROVEN),
        ("%", "ACCOUNT LOCK", "", True, UNTRIED),
        ("10.%", "", "", True, UNTRIED),
        ("%", "", "shop", False, WRONG),
        ("127.0.0.%", "", "", False, WRONG),
    ],
)
def test_mariadb_tells_a_wrong_password_from_an_untried_one(
    mariadb, may_list, host, options, database, is_changed, expected
):
    mariadb.ask("GRANT SELECT ON mysql.* TO keeper" if may_list else "REVOKE SELECT ON mysql.* FROM keeper")
    mariadb.ask(f"CREATE USER app@'{host}' IDENTIFIED BY 'old' {options}")
    change = f"ALTER USER '{{{{name}}}}'@'{host}' IDENTIFIED BY '{{{{password}}}}'" if is_changed else "SELECT 1"
    try:
        with database_world(mariadb, "mysql", mariadb.url(database), "SELECT 1") as world:
            assert warnings_of(world, "app", change) == expected
    finally:
        mariadb.ask(f"DROP USER app@'{host}'")


@pytest.mark.parametrize(
    ("name", "accounts"), [("strict", "strict REQUIRE X509"), ("twice", "twice, twice@'127.0.0.1'")]
)
def test_a_mariadb_account_that_this_connection_cannot_reach_is_untried(mariadb, name, accounts):
    mariadb.ask(f"GRANT SELECT ON mysql.* TO keeper; CREATE USER {accounts}")
    with database_world(mariadb, "mysql", mariadb.url(), "SELECT 1") as world:
        assert warnings_of(world, name) == UNTRIED


def test_a_rotation_after_an_untried_password_finds_a_wrong_one(mariadb):
    mariadb.ask("CREATE USER later ACCOUNT LOCK")
    with database_world(mariadb, "mysql", mariadb.url(), "SELECT 1") as world:
        assert UNCHECKED in create(world, "later").warnings[0]
        mariadb.ask("ALTER USER later ACCOUNT UNLOCK")
        assert not world.vault.write(ROTATE).warnings

        create(world, "later", "SELECT 1")
        world.vault.write(ROTATE)

        assert list(world.vault.read(CREDS).warnings) == [UNVERIFIED]
