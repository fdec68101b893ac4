"""The table's name, its creation, and the tables that the driver leaves alone."""

import asyncio
import re
from pathlib import Path

import pytest

from conclave.cluster.external.stores.postgresql.table import DEFINITION, own_name
from conclave.cluster.external.stores.store import Change, StoreMisconfigured
from tests.cluster.external.stores.postgresql.calls import FIRST, SECOND, failure_of, in_real_time, opened_as
from tests.support.stores.postgresql import connection_url

pytestmark = pytest.mark.servers
GUIDE = Path(__file__).parents[5] / "docs/guides/operate/postgresql.md"
OF_VAULT = (
    '(parent_path text COLLATE "C", path text COLLATE "C", key text COLLATE "C", value bytea, PRIMARY KEY (path, key))'
)


def tables_of(server, login):
    return server.execute(f"SELECT tablename FROM pg_tables WHERE schemaname = '{login[0]}' ORDER BY 1").split("\n")


@pytest.mark.parametrize(
    ("configured", "name"), [("", "conclave_store"), ("vault_kv_store", "conclave_store"), ("Prod", "Prod_conclave")]
)
def test_the_name_follows_from_the_key(configured, name):
    assert own_name(configured) == name


@pytest.mark.parametrize("configured", ["x" * 55, "é" * 28, "a\0b", "a\nb"])
def test_a_name_that_postgresql_would_change_is_rejected(configured):
    with pytest.raises(StoreMisconfigured, match="at most 54 bytes"):
        own_name(configured)


@in_real_time
async def test_a_name_is_text_and_never_sql(server, login):
    name = """My "a.b" {table}'; $1 --"""
    async with opened_as(server, login, table=name) as store:
        await store.swap(FIRST)

        assert await store.everything() == {"head": b"1"}
    assert tables_of(server, login) == [f"{name}_conclave"]


@in_real_time
async def test_three_nodes_create_the_table_at_once(server, login):
    async def start(table):
        async with opened_as(server, login, table=table) as store:
            return await store.swap(FIRST)

    for table in "abc":
        assert sorted(await asyncio.gather(*(start(table) for _ in range(3)))) == [False, False, True]


@in_real_time
async def test_the_table_of_a_vault_is_left_alone_and_reported_once(server, login, caplog):
    table = f"{login[0]}.secrets"
    server.execute(
        f"CREATE TABLE {table} {OF_VAULT}; INSERT INTO {table} VALUES ('', '/', 'head', 'x'); GRANT ALL ON {table} TO PUBLIC"
    )

    async with opened_as(server, login, table="secrets") as store:
        await asyncio.gather(store.swap(FIRST), store.everything())
        await store.close()
        await store.swap(Change("head", b"1", None, deleted=("", "~")))

    assert server.execute(f"TABLE {table}") == r"|/|head|\x78"
    assert tables_of(server, login) == ["secrets", "secrets_conclave"]
    assert [record.vault_table for record in caplog.records if "operator import" in record.message] == ["secrets"]


@in_real_time
async def test_a_table_of_another_shape_is_refused(server, login):
    ours = '(key text COLLATE "C" PRIMARY KEY, value bytea)'
    definitions = {
        f"TABLE {{}} {OF_VAULT}": "is not Conclave's",
        "TABLE {} (key text PRIMARY KEY, value bytea)": "is not Conclave's",
        'TABLE {} (key text COLLATE "C", value bytea)': "is not Conclave's",
        'TABLE {} (key text COLLATE "C" PRIMARY KEY, value text)': "is not Conclave's",
        """VIEW {} AS SELECT '' COLLATE "C" AS key, ''::bytea AS value""": "is not Conclave's",
        f"TABLE {{0}} {ours}; ALTER TABLE {{0}} ENABLE ROW LEVEL SECURITY": "is not Conclave's",
        f"UNLOGGED TABLE {{}} {ours}": "a crash would empty it",
    }
    server.execute(";".join(f"CREATE {each.format(f't{at}_conclave')}" for at, each in enumerate(definitions)), login)

    for at, reason in enumerate(definitions.values()):
        error = await failure_of(connection_url(server.port, login=login), table=f"t{at}")

        assert isinstance(error, StoreMisconfigured)
        assert reason in str(error)


@in_real_time
async def test_a_user_who_may_not_create_tables_uses_that_of_the_guide(server, login):
    url, user = connection_url(server.port, login=login), login[0]
    statements = re.findall(r"```sql\n(CREATE TABLE.*?)```", GUIDE.read_text(), re.DOTALL)[0]
    definition, grant = statements.split("GRANT")
    server.execute(f"DROP SCHEMA {user}; CREATE SCHEMA {user}; GRANT USAGE ON SCHEMA {user} TO {user}")

    assert "the user may not create it" in str(await failure_of(url))
    server.execute(f"SET search_path = {user}; {definition}")
    assert "needs SELECT, INSERT, UPDATE and DELETE" in str(await failure_of(url))
    server.execute(f"SET search_path = {user}; GRANT {grant.replace('TO conclave', f'TO {user}')}")

    async with opened_as(server, login, may_create_table=False) as store:
        assert await store.swap(FIRST)
    assert definition == DEFINITION.format(table="conclave_store")


@in_real_time
async def test_skip_create_table_creates_none(server, login):
    error = await failure_of(connection_url(server.port, login=login), may_create_table=False)

    assert (type(error), tables_of(server, login)) == (StoreMisconfigured, [""])
    assert "skip_create_table" in str(error)


@in_real_time
async def test_a_table_that_a_restore_has_dropped_is_not_created_again(server, login):
    async with opened_as(server, login) as store:
        await store.swap(FIRST)
        server.execute("DROP TABLE conclave_store", login)

        for _ in range(2):
            with pytest.raises(StoreMisconfigured, match="the table is gone"):
                await store.swap(SECOND)

    assert tables_of(server, login) == [""]


@in_real_time
async def test_values_are_not_compressed(server, login):
    async with opened_as(server, login) as store:
        await store.swap(Change("zeros", None, bytes(100_000)))

    assert server.execute("SELECT pg_column_size(value) FROM conclave_store", login) == "100000"
